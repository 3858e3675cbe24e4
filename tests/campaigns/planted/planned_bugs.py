"""Bugs in planned work, which the checks of ``planned`` must find."""

from __future__ import annotations

from typing import Any

from campaigns.planted.swarms import Swarm, scenario
from campaigns.planted.table import Patch, planted
from pyswarm._base.machine import Reason
from pyswarm._core.orchestrator import restart
from pyswarm._core.orchestrator.rollout import Rollout, SlotPhase
from pyswarm._core.orchestrator.slot import Slot
from pyswarm._core.store import Reader, Transaction
from pyswarm.model import Task, replace
from pyswarm.model.settings.draining import DRAIN_PACE, GRACEFUL
from pyswarm.scheduler.tracking.state import ClusterState


@scenario("planned")
def an_update_is_wider_than_the_budget(swarm: Swarm) -> None:
    swarm.create("web", replicas=6, max_unavailable=1, update_parallelism=3)
    swarm.update("web", env={"VERSION": "2"})  # after a pull, the budget is asked again


@planted(an_update_is_wider_than_the_budget, finds=r"budgets: .* \(update-old-task\)")
def updates_without_asking_the_budget(patch: Patch) -> None:
    """An update looks only at its own parallelism."""
    patch.setattr(Rollout, "budget", lambda self, reader: None)


@scenario("planned", workers=1)
def a_node_with_all_replicas_is_drained(swarm: Swarm) -> None:
    swarm.update_node(1, "pause")
    swarm.create("web", replicas=3, max_unavailable=1)
    swarm.update_node(1, "active")
    swarm.update_node(2, "drain", labels={DRAIN_PACE: GRACEFUL})


@planted(a_node_with_all_replicas_is_drained, finds=r"budgets: .* \(node-lost\)")
def drains_without_asking_the_budget(patch: Patch) -> None:
    """A paced drain stops all tasks at once."""
    patch.setattr("pyswarm._core.orchestrator.moves.is_paced", lambda task, service, node: False)


@scenario("planned")
def an_update_takes_one_slot_at_a_time(swarm: Swarm) -> None:
    swarm.create("web", replicas=3, update_parallelism=1)
    swarm.update("web", image="newer")


@planted(an_update_takes_one_slot_at_a_time, finds="update parallelism: .* has emptied the slots")
def updates_one_slot_too_many(patch: Patch) -> None:
    """An update treats its parallelism as one higher than it is."""
    next_slot = Rollout.next_slot

    def hasty(self: Rollout, *args: object) -> object:
        settings = self.settings
        self.settings = replace(settings, parallelism=settings.parallelism + 1)
        try:
            return next_slot(self, *args)
        finally:
            self.settings = settings

    patch.setattr(Rollout, "next_slot", hasty)


@planted(an_update_takes_one_slot_at_a_time, finds="completed updates: .* has an earlier spec")
def completes_an_update_that_has_left_a_slot_out(patch: Patch) -> None:
    """An update takes the second slot for one that already has the new spec."""
    phase = Rollout.phase

    def forgetful(self: Rollout, tasks: list[Task], reader: Reader) -> tuple[SlotPhase, float]:
        is_left_out = any(task.slot == 2 for task in tasks)
        return (SlotPhase.SETTLED, 0.0) if is_left_out else phase(self, tasks, reader)

    patch.setattr(Rollout, "phase", forgetful)


@scenario("planned")
def a_service_outgrows_its_zone(swarm: Swarm) -> None:
    swarm.update_node(1, labels={"zone": "a"})
    swarm.create("web", replicas=3, max_replicas_per={"zone": 1})
    swarm.kill_tasks()


@planted(a_service_outgrows_its_zone, finds="limits per label")
def ignores_the_limit_per_zone(patch: Patch) -> None:
    """No value of a label is ever full."""
    patch.setattr(ClusterState, "note_full_labels", lambda *_: None)


@scenario("planned", workers=1)
def a_gang_without_restarts_loses_a_node(swarm: Swarm) -> None:
    swarm.create("planned-gang", replicas=2, gang=True, restart_condition="none")
    swarm.update_node(2, "drain")


@planted(a_gang_without_restarts_loses_a_node, finds="whole gangs")
def keeps_a_gang_whose_member_is_not_replaced(patch: Patch) -> None:
    """The other members run on after a drain."""
    patch.setattr("pyswarm._core.orchestrator.restart.stop_rest_of_gang", lambda *_: None)


@scenario("planned")
def a_start_first_update_has_a_missing_image(swarm: Swarm) -> None:
    swarm.create("planned-web", update_order="start-first", restart_delay=2)
    swarm.update("planned-web", image="missing")
    swarm.world.run(4.0)


@planted(a_start_first_update_has_a_missing_image, finds="restart delay")
def retries_a_failed_task_at_once(patch: Patch) -> None:
    """A successor starts without the restart delay."""
    patch.setattr(restart, "restart_delay", lambda policy, failures: 0.0)


@planted(a_start_first_update_has_a_missing_image, finds="two live tasks")
def gives_a_failed_candidate_two_successors(patch: Patch) -> None:
    """A failed candidate is replaced a second time, by code that bypasses ``change_slot``."""
    change_slot = restart.change_slot

    def twice(tx: Transaction, reason: Reason, **changes: Any) -> bool:
        result = change_slot(tx, reason, **changes)
        if (task := changes.get("create")) is not None:
            tx.create(replace(task, id=task.id[::-1]), reason)
        return result

    patch.setattr(restart, "change_slot", twice)
    patch.setattr(Slot, "surplus", [])
