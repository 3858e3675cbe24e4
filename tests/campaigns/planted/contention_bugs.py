"""Bugs in the rules for contended capacity, which the checks of ``contention`` must find.

Two more are planted in ``tests/sim/test_contention_rules.py``.
"""

from __future__ import annotations

from typing import Any

from campaigns.planted.swarms import Swarm, scenario
from campaigns.planted.table import Patch, planted
from pyswarm.model import Mount
from pyswarm.model.requests import MoveTasks, RemoveService
from pyswarm.scheduler.matching import group
from pyswarm.scheduler.placing.backfill import Backfill
from pyswarm.scheduler.placing.reserving import Reserving
from pyswarm.scheduler.tracking.agenda import Agenda
from pyswarm.scheduler.tracking.reservations import Reservations, reservation_for
from simulator.moves import plan_moves


@scenario("contention")
def services_wait_in_a_queue(swarm: Swarm) -> None:
    for name in "abcde":
        swarm.create(name, reserve_cpu=4)
    for name in "abcd":
        swarm.request(RemoveService(swarm.service(name).id))


@planted(services_wait_in_a_queue, finds="queue order")
def serves_services_by_their_random_ids(patch: Patch) -> None:
    """The age of a waiting task counts for nothing."""
    enqueue = Agenda.enqueue

    def by_id(self: Agenda) -> None:
        for one in self.fresh:
            one.age, one._name = 0.0, ""
        enqueue(self)

    patch.setattr(Agenda, "enqueue", by_id)
    patch.setattr("pyswarm.scheduler.placing.contention.queue_time", lambda task: 0.0)
    patch.setattr(group, "queue_time", lambda task: 0.0)


@scenario("contention")
def a_service_is_updated_while_another_waits(swarm: Swarm) -> None:
    swarm.create("web", reserve_cpu=3)
    swarm.create("waiting", reserve_cpu=2)
    swarm.update("web", image="newer")
    swarm.update("web", reserve_cpu=100)


@planted(a_service_is_updated_while_another_waits, finds="kept room: .* has lost its room")
def frees_the_room_of_a_slot_that_is_updated(patch: Patch) -> None:
    """The successor that an update creates keeps no room."""
    patch.setattr("pyswarm._core.orchestrator.update.resources_to_keep", lambda view, tasks: None)


@planted(a_service_is_updated_while_another_waits, finds="kept room: .* another slot keeps")
def gives_kept_room_to_others(patch: Patch) -> None:
    """Kept room is recorded in the task, but not set aside on the node."""
    patch.setattr(Reservations, "restore_kept", lambda self, task_id: None)


@scenario("contention")
def a_large_task_waits_among_jobs(swarm: Swarm) -> None:
    swarm.create_job("long", 8, reserve_cpu=2)
    swarm.create_job("short", 4, reserve_cpu=2)
    swarm.create("large", reserve_cpu=4)
    swarm.create_job("later", 1, reserve_cpu=2)
    swarm.world.run(3.0)


@planted(a_large_task_waits_among_jobs, finds="starvation")
def lets_later_work_overtake_for_ever(patch: Patch) -> None:
    """No waiting task reserves the room of jobs."""
    patch.setattr(Reserving, "_may_backfill", lambda self, groups: False)


@planted(a_large_task_waits_among_jobs, finds="reservations: .* took the room of")
def ignores_reservations(patch: Patch) -> None:
    """A reservation is recorded in the task, but not set aside on the node."""

    def record(self: Reservations, reservation: Any) -> None:
        self.reserved[reservation.owner.id] = reservation.node_id

    patch.setattr(Reservations, "reserve", record)


@scenario("contention")
def an_oversized_task_waits_among_jobs(swarm: Swarm) -> None:
    swarm.create_job("first", 4, reserve_cpu=2)
    swarm.create("oversized", reserve_cpu=100)
    swarm.create_job("later", 1, reserve_cpu=2)


@planted(an_oversized_task_waits_among_jobs, finds="reservations: .* too small")
def reserves_for_a_task_that_never_fits(patch: Patch) -> None:
    """A waiting task reserves any node."""

    def first_node(self: Backfill, shared: object, waiting: Any, earlier: object = ()) -> Any:
        for _, task in waiting:
            self.reservations[task.id] = reservation_for(task, self._state.node_at(0))
            yield 1

    patch.setattr(Backfill, "search", first_node)


@scenario("contention")
def a_gang_outgrows_its_node(swarm: Swarm) -> None:
    swarm.create("gang", replicas=2, gang=True, reserve_cpu=2)
    swarm.update("gang", reserve_cpu=3)


@planted(a_gang_outgrows_its_node, finds="gang updates")
def stops_a_gangs_task_before_its_successor_has_room(patch: Patch) -> None:
    """A gang is updated like any other service."""
    patch.setattr("pyswarm._core.orchestrator.update._stops_only_with_room", lambda service: False)


@scenario("contention", workers=1)
def a_task_keeps_failing_on_the_emptier_node(swarm: Swarm) -> None:
    swarm.update_node(1, "pause")
    swarm.create("steady", replicas=3)
    swarm.update_node(1, "active")
    swarm.create("failing", command=("exit", "1", "0.1"))
    swarm.world.run(5.0)


@planted(a_task_keeps_failing_on_the_emptier_node, finds="failing nodes")
def returns_to_a_failing_node(patch: Patch) -> None:
    """Recent failures do not affect the ranking."""
    patch.setattr("pyswarm.scheduler.ranking.failures.Failures._update_penalty", lambda *_: None)


@scenario("contention", workers=1)
def tasks_with_volumes_are_rebalanced(swarm: Swarm) -> None:
    swarm.update_node(2, "pause")
    swarm.create("database", replicas=2, mounts=[Mount("/data", "data")], sticky=False)
    swarm.update_node(2, "active")
    if moves := plan_moves(swarm.store, now=swarm.store.stamp):
        swarm.request(MoveTasks(tuple((move.task_id, move.target_id) for move in moves)))


@planted(tasks_with_volumes_are_rebalanced, finds="local volumes")
def moves_a_task_away_from_its_volume(patch: Patch) -> None:
    """A rebalance does not look at mounts."""
    patch.setattr("pyswarm.scheduler.rebalance.has_local_data", lambda task: False)
