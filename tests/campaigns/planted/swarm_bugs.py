"""Known mistakes of orchestrators, each as one small change of the product."""

from __future__ import annotations

from collections.abc import Callable
from itertools import filterfalse
from typing import Any

import attrs

from campaigns.planted.swarms import Swarm, platform, scenario, search
from campaigns.planted.table import Patch, planted
from pyswarm._core.agent.files import Dependencies
from pyswarm._core.agent.worker import Worker
from pyswarm._core.dispatch.network_table import NetworkTable
from pyswarm._core.dispatch.traffic import TrafficTable
from pyswarm._core.node.base.clock import ClusterClock
from pyswarm._core.node.coordination.object_watch import ObjectMirror
from pyswarm._core.node.handlers import control, nodes
from pyswarm._core.node.leadership import Leadership
from pyswarm._core.node.machine import NodeMachine
from pyswarm._core.node.turns import supervisor, turn
from pyswarm._core.orchestrator.address_usage import NetworkLeases
from pyswarm._core.orchestrator.allocate import Allocator
from pyswarm._core.orchestrator.place import Placer
from pyswarm._core.orchestrator.restart import Restarts
from pyswarm._core.orchestrator.rollout import Rollout, SlotPhase
from pyswarm._core.store import Reader, Store, Transaction, transaction
from pyswarm.ipam import PortAllocator
from pyswarm.ipam.ports import DYNAMIC_LOW
from pyswarm.model import (
    IPAMConfig,
    IPAMOptions,
    NetworkSpec,
    NodeState,
    PortConfig,
    Role,
    Sealed,
    SecretReference,
    SecretSpec,
    Service,
    Task,
    TaskState,
    replace,
)
from pyswarm.model.encoding import formats
from pyswarm.model.requests import CreateNetwork, CreateSecret, ObjectRead, RemoveService
from pyswarm.model.settings.policies import TAINT_PREFIX
from pyswarm.scheduler.matching.shape import Shape
from pyswarm.scheduler.placing.gangs import Gangs
from pyswarm.scheduler.placing.preemption import Preemption
from pyswarm.scheduler.tracking.state import ClusterState
from simulator.workloads import large


@planted(search("mixed", workers=5, seconds=30), finds="tasks start once")
def starts_a_task_twice(patch: Patch) -> None:
    """A node that gets all its assignments anew takes its running tasks for new ones."""
    assign = Worker.assign

    def careless(self: Worker, now: float, message: Any) -> Any:
        if message.full and self._tasks:
            self._tasks.clear()
        return assign(self, now, message)

    patch.setattr(Worker, "assign", careless)


@scenario("mixed", workers=1)
def a_service_on_a_network_shrinks(swarm: Swarm) -> None:
    swarm.request(CreateNetwork(NetworkSpec("inner")))
    swarm.create("web", replicas=4, networks=["inner"], ports=[PortConfig(80)])
    swarm.update("web", replicas=2)


@planted(a_service_on_a_network_shrinks, finds="leases: ")
def leaks_an_address(patch: Patch) -> None:
    """The address of a task that has ended is never free again."""

    def careless(self: NetworkLeases, holder: str) -> bool:
        return bool(self._addresses.pop(holder, ()))

    patch.setattr(NetworkLeases, "release", careless)


@scenario("mixed")
def two_services_publish_a_port(swarm: Swarm) -> None:
    for name in "ab":
        swarm.create(name, ports=[PortConfig(80)])


@planted(two_services_publish_a_port, finds="ports: ")
def publishes_a_port_twice(patch: Patch) -> None:
    """A port that one service publishes is given to a second one."""
    allocate = PortAllocator.allocate

    def careless(self: PortAllocator, protocol: str, port: int = 0, **options: Any) -> int:
        return allocate(self, protocol, port, **options) if port else DYNAMIC_LOW

    patch.setattr(PortAllocator, "allocate", careless)


@scenario("capacity")
def a_service_outgrows_its_node(swarm: Swarm) -> None:
    swarm.create("web", replicas=2, reserve_cpu=3)


@planted(a_service_outgrows_its_node, finds="reservations: .* over-committed")
def reserves_more_than_there_is(patch: Patch) -> None:
    """The scheduler does not look at what a node has left."""
    patch.setattr(Shape, "fits", lambda *_: True)


@planted(search("life", managers=1, workers=0, seconds=60), finds="no lost updates")
def swaps_without_comparing(patch: Patch) -> None:
    """An update replaces what somebody else has changed since it was read."""
    update = Transaction.update

    def careless(self: Transaction, obj: Any, because: Any, *, expect: int | None = None) -> Any:
        return update(self, obj, because)

    patch.setattr(Transaction, "update", careless)


@scenario("life")
def a_service_with_a_secret_is_removed(swarm: Swarm) -> None:
    secret = swarm.request(CreateSecret(SecretSpec("key"), Sealed(1, b"", b"simulated", 9, b"")))
    swarm.create("web", secrets=[SecretReference(secret.id, "key", "key")])
    swarm.request(RemoveService(swarm.service("web").id))


@planted(a_service_with_a_secret_is_removed, finds="secrets: ")
def leaves_secrets_on_a_node(patch: Patch) -> None:
    """A node keeps the secrets of tasks that it does not have any more."""

    def careless(self: Dependencies, message: Any) -> None:
        for dependency in message.dependencies:
            self._by_key[dependency.kind, dependency.id] = dependency

    patch.setattr(Dependencies, "update", careless)


@planted(search("life", managers=1), finds="update parallelism")
def replaces_one_task_too_many(patch: Patch) -> None:
    """The window of an update is one slot too wide."""
    next_slot = Rollout.next_slot

    def careless(self: Rollout, *args: Any) -> Any:
        settings = self.settings
        if settings.parallelism:
            self.settings = attrs.evolve(settings, parallelism=settings.parallelism + 1)
        try:
            return next_slot(self, *args)
        finally:
            self.settings = settings

    patch.setattr(Rollout, "next_slot", careless)


@scenario("mixed", managers=3)
def a_leader_with_a_fast_clock_crashes(swarm: Swarm) -> None:
    world, leader = swarm.world, swarm.world.leader()
    for host in world.hosts.values():
        if host is not leader:
            host.clock_skew_s = -60.0
    swarm.create("before")
    world.crash(leader)
    world.run(5.0)
    swarm.create("after")


@planted(a_leader_with_a_fast_clock_crashes, finds="time: ")
def sets_the_clock_back(patch: Patch) -> None:
    """A new leader believes its own wall clock, though the last entry has a later time."""

    def careless(self: ClusterClock, *_: Any) -> None:
        self._offset, self.is_set = self.wall_ahead, True

    patch.setattr(ClusterClock, "lead", careless)
    patch.setattr(ClusterClock, "follow", lambda *_: None)


@scenario("members", workers=1)
def a_worker_forwards_a_request(swarm: Swarm) -> None:
    swarm.workload._forge(swarm.store)


@planted(a_worker_forwards_a_request, finds="only managers ask")
def takes_workers_for_managers(patch: Patch) -> None:
    """The role in a peer's certificate is not checked, nor whether the store agrees with it."""
    serve = NodeMachine._serve_forwarded

    def careless(self: NodeMachine, identity: Any, addr: str, requests: Any) -> None:
        serve(self, attrs.evolve(identity, role=Role.MANAGER), addr, requests)

    patch.setattr(NodeMachine, "_serve_forwarded", careless)
    patch.setattr(Leadership, "is_manager", lambda *_: True)


@scenario("members", managers=3)
def a_demoted_manager_forwards_a_request(swarm: Swarm) -> None:
    swarm.workload._forge(swarm.store)  # this notes the managers' certificates
    swarm.update_node(3, desired_role=Role.WORKER)
    swarm.world.run(2.0)
    swarm.workload._forge(swarm.store)


@planted(a_demoted_manager_forwards_a_request, finds="only managers ask")
def obeys_a_former_manager(patch: Patch) -> None:
    """A manager that was demoted or removed still has its old certificate, and is believed."""
    patch.setattr(Leadership, "is_manager", lambda *_: True)


@planted(platform("scale_up", managers=1, parts=["calls"]), finds="calls apply once")
def applies_a_request_twice(patch: Patch) -> None:
    """A request that comes again under its id is carried out again."""

    def careless(store: Any, tx: Any, work: Any, *position: Any) -> Any:
        answer = yield from run(store, tx, attrs.evolve(work, request_id=""), *position)
        return attrs.evolve(answer, work=work)

    run = turn._run
    patch.setattr(turn, "_run", careless)


@planted(search("life", managers=1), finds="states only grow")
def reports_an_older_state(patch: Patch) -> None:
    """A task that has ended is recorded as starting."""
    record = nodes.record_status

    def careless(tx: Any, task: Any, status: Any, applied_by: str) -> None:
        if task.state is TaskState.RUNNING and status.state > TaskState.RUNNING:
            tx.update(replace(task, state=TaskState.STARTING), nodes.Reason("status"))
        else:
            record(tx, task, status, applied_by)

    patch.setattr(nodes, "record_status", careless)


@planted(search("mixed"), finds="equal digests")
def applies_something_else_on_followers(patch: Patch) -> None:
    """A follower's store drifts from the leader's."""
    apply = Store.apply

    def careless(self: Store, version: int, data: bytes) -> Any:
        commit = apply(self, version, data)
        node = next(self.nodes(), None)
        if node is not None and version > 30:
            rows = self._tables["node"].rows
            rows[node.id] = replace(node, state=NodeState.DISCONNECTED)
        return commit

    patch.setattr(Store, "apply", careless)


@planted(search("mixed", managers=1), finds="twins")
def forgets_what_a_new_leader_finds(patch: Patch) -> None:
    """The long-lived scheduler misses every third task; one that is rebuilt finds them."""
    reconcile = Placer.reconcile

    def careless(self: Placer, tx: Any, changed: Any, now: float, rng: Any) -> None:
        kept = [
            one
            for one in changed
            if not (one.kind == "task" and one.new is not None and one.new.slot % 3 == 1)
        ]
        reconcile(self, tx, kept, now, rng)

    patch.setattr(Placer, "reconcile", careless)


@planted(search("mixed", managers=1), finds="turns: .*on purpose")
def raises_in_a_reconciler(patch: Patch) -> None:
    """A reconciler fails as soon as a task runs."""

    def careless(self: Restarts, tx: Any, changed: Any, now: float, rng: Any) -> None:
        if any(c.kind == "task" and c.new and c.new.state is TaskState.RUNNING for c in changed):
            raise ZeroDivisionError("on purpose")

    patch.setattr(Restarts, "reconcile", careless)


@planted(a_service_on_a_network_shrinks, finds="published ports")
def leads_connections_to_ended_tasks(patch: Patch) -> None:
    """Nodes are not told of the tasks that take no more connections."""
    update = TrafficTable._update
    patch.setattr(
        TrafficTable, "_update", lambda *rows: attrs.evolve(update(*rows), removed_backends=())
    )


@planted(a_service_on_a_network_shrinks, finds="networks: ")
def forgets_who_moved_on_a_network(patch: Patch) -> None:
    """Nodes hear of new tasks on their networks, and never of those that have left."""
    between = NetworkTable._update

    def careless(self: NetworkTable, *about: Any) -> Any:
        return attrs.evolve(between(self, *about), removed_members=())

    patch.setattr(NetworkTable, "_update", careless)


@scenario("mixed", format=formats.OLDEST_FORMAT)
def a_swarm_of_the_previous_release_updates_a_service(swarm: Swarm) -> None:
    swarm.create("web", reserve_cpu=1)
    swarm.update("web", image="newer")


@planted(a_swarm_of_the_previous_release_updates_a_service, finds="old versions")
def writes_what_old_managers_cannot_read(patch: Patch) -> None:
    """New fields are written at once, not when all managers know them."""
    # The previous release may know every field, so this declares one as new.
    newer = {Service: (("spec_version", 0),)}
    patch.setattr(formats, "_newer_fields", lambda cls, format: newer.get(cls, ()))
    patch.setattr(formats, "_nested_fields", lambda cls, format: ())
    patch.setattr(transaction, "within", lambda value, format: value)


@scenario("capacity", workers=1)
def a_service_with_a_waiting_slot_is_updated(swarm: Swarm) -> None:
    """The first slot, with which the update begins, loses its node and fits nowhere else."""
    swarm.update_node(1, "pause")
    swarm.create("web", replicas=2, reserve_cpu=3)
    swarm.update_node(1, "active")
    swarm.update_node(2, "drain")
    swarm.update("web", image="newer")


@planted(a_service_with_a_waiting_slot_is_updated, finds="stuck update")
def waits_for_a_slot_without_a_place(patch: Patch) -> None:
    """A slot that cannot be placed takes its turn in an update, and never ends it."""
    phase = Rollout.phase

    def careless(self: Rollout, tasks: Any, reader: Any) -> Any:
        found, since = phase(self, tasks, reader)
        is_old = not any(self.owns(task, reader) for task in tasks)
        return SlotPhase.DIRTY if found is SlotPhase.UNPLACED and is_old else found, since

    patch.setattr(Rollout, "phase", careless)
    patch.setattr("pyswarm._core.orchestrator.rollout._order_of", lambda key, *_: (False, "", key))


@scenario("capacity")
def an_update_needs_more_than_a_node_has(swarm: Swarm) -> None:
    swarm.create("web", replicas=2, reserve_cpu=1)
    swarm.update("web", reserve_cpu=100)


@planted(an_update_needs_more_than_a_node_has, finds="silent wait")
def takes_a_stalled_update_for_progress(patch: Patch) -> None:
    """Slots that an update will never reach count as being on their way."""
    patch.setattr(Rollout, "is_waiting_for_tasks", False)


@scenario("capacity")
def a_service_outgrows_its_subnet(swarm: Swarm) -> None:
    ipam = IPAMOptions(configs=(IPAMConfig("192.168.0.0/29"),))
    swarm.request(CreateNetwork(NetworkSpec("small", ipam=ipam)))
    swarm.create("web", replicas=8, networks=["small"])


@planted(a_service_outgrows_its_subnet, finds="silent wait")
def gives_no_reason_for_a_full_subnet(patch: Patch) -> None:
    """A task waits for an address, and nobody can say why."""
    patch.setattr(Allocator, "allocation_error", lambda *_: None)


@scenario("large")
def large_services_roll_back_together(swarm: Swarm) -> None:
    """Five specs exceed an entry, and the first task's end is reported in a turn of its own."""
    for name in "abcdefg":
        swarm.create(name, env=large.ENV, update_failure_action="rollback", update_monitor=10.0)
    for name in "abcdefg":
        swarm.update(name, image="newer")
    swarm.kill_tasks()


@planted(large_services_roll_back_together, finds="turns: .*is above the limit")
def rolls_back_more_than_an_entry_holds(patch: Patch) -> None:
    """The reconcilers' writes are limited by their number only, not by their size."""
    patch.setattr(supervisor, "reserve_for_reconcilers", lambda tx: None)


@scenario("policies")
def the_only_node_is_tainted(swarm: Swarm) -> None:
    swarm.update_node(1, labels={f"{TAINT_PREFIX}gpu": "true"})
    swarm.create("web")
    swarm.kill_tasks()


@planted(the_only_node_is_tainted, finds="taints: ")
def ignores_taints(patch: Patch) -> None:
    """Every task tolerates every taint."""
    patch.setattr("pyswarm.scheduler.matching.shape.untolerated", lambda labels, tolerations: [])


@scenario("policies")
def a_gang_is_too_large(swarm: Swarm) -> None:
    swarm.create("first", reserve_cpu=4)
    swarm.create("gang", replicas=3, gang=True, reserve_cpu=2)
    swarm.request(RemoveService(swarm.service("first").id))


@planted(a_gang_is_too_large, finds="gangs: ")
def places_part_of_a_gang(patch: Patch) -> None:
    """The tasks of a gang are placed like any others."""

    def place_some(self: Gangs, groups: Any, decisions: Any) -> Any:
        for group in groups:
            yield from self._placement.place(group, list(group.tasks.values()), decisions)
        return True

    patch.setattr(Gangs, "_try_gang", place_some)


@scenario("policies", workers=1)
def equals_compete_beside_a_lower_priority(swarm: Swarm) -> None:
    swarm.update_node(2, "pause")
    swarm.create("low", reserve_cpu=1)
    swarm.create("settled", reserve_cpu=3, priority=1)
    swarm.update_node(2, "active")
    swarm.create("displaced", reserve_cpu=3, priority=1)
    swarm.update_node(2, "drain")


@planted(equals_compete_beside_a_lower_priority, finds="priorities: ")
def preempts_its_equals(patch: Patch) -> None:
    """Every running task counts as being of the lowest priority."""
    patch.setattr(
        Preemption,
        "_may_preempt",
        lambda self, task: (
            isinstance(task, Task)
            and self._state.settings.can_evict(task)
            and task.state is TaskState.RUNNING
        ),
    )


@scenario("policies", workers=1)
def the_node_of_a_sticky_slot_is_drained(swarm: Swarm) -> None:
    swarm.create("database", replicas=2, sticky=True)
    swarm.update_node(2, "drain")


@planted(the_node_of_a_sticky_slot_is_drained, finds="sticky slots")
def forgets_where_slots_were(patch: Patch) -> None:
    """A sticky slot goes to any node."""
    set_policy = ClusterState.set_policy
    patch.setattr(
        ClusterState, "set_policy", lambda self, id, one, _: set_policy(self, id, one, ())
    )


@scenario("policies", workers=1)
def a_service_prefers_one_node(swarm: Swarm) -> None:
    swarm.update_node(2, labels={"disk": "ssd"})
    swarm.create("web", replicas=2, affinities={"node.labels.disk==ssd": 50})
    swarm.kill_tasks()


@planted(a_service_prefers_one_node, finds="affinities: ")
def ignores_affinities(patch: Patch) -> None:
    """All nodes have the same affinity."""
    patch.setattr("pyswarm.scheduler.tracking.fit.affinity", lambda info, group: 0)


WATCHED_OBJECTS = search("objects", managers=1, workers=0)


@planted(search("objects", workers=0), finds="applied once: ")
def forgets_requests_that_share_a_record(patch: Patch) -> None:
    """A retry is recognised only by a record of its own."""
    patch.setattr(Reader, "request", lambda self, id: self.get("request", id))


@planted(WATCHED_OBJECTS, finds="watches: ")
def misses_a_removal_during_a_gap(patch: Patch) -> None:
    """A watch that lists the objects again does not report those that were removed meanwhile."""
    apply = ObjectMirror.apply

    def careless(self: ObjectMirror, update: Any) -> Any:
        return [] if update[0] == "list" else apply(self, update)

    patch.setattr(ObjectMirror, "apply", careless)


@planted(WATCHED_OBJECTS, finds="watches: ")
def repeats_objects_after_a_gap(patch: Patch) -> None:
    """A watch that lists the objects again reports all of them as new."""
    apply = ObjectMirror.apply

    def careless(self: ObjectMirror, update: Any) -> Any:
        changes = apply(self, update)
        if update[0] == "list":
            self.objects.clear()
        return changes

    patch.setattr(ObjectMirror, "apply", careless)


def _skip_reads(patch: Patch, is_skipped: Callable[[ObjectRead], object]) -> None:
    check = control.check_reads
    patch.setattr(
        control,
        "check_reads",
        lambda tx, reads, now: check(tx, filterfalse(is_skipped, reads), now),
    )


@planted(WATCHED_OBJECTS, finds="whole transactions: ")
def trusts_a_read_of_an_object(patch: Patch) -> None:
    """A transaction commits although an object that it has read has changed."""
    _skip_reads(patch, lambda read: read.where.name and any(read.digest))


@planted(WATCHED_OBJECTS, finds="whole transactions: ")
def trusts_a_read_of_a_missing_object(patch: Patch) -> None:
    """A transaction commits although an object that it has not found was created."""
    _skip_reads(patch, lambda read: read.where.name and not any(read.digest))


@planted(WATCHED_OBJECTS, finds="whole transactions: ")
def trusts_a_list(patch: Patch) -> None:
    """A transaction commits although a list that it has read has changed."""
    _skip_reads(patch, lambda read: read.where.name is None)


@scenario("mixed", workers=1)
def a_node_reports_a_full_disk(swarm: Swarm) -> None:
    swarm.history._set_sick(next(iter(swarm.world.up())), True, reports=True)
    swarm.world.run(2)
    swarm.create("web", replicas=8)


@planted(a_node_reports_a_full_disk, finds="sick nodes")
def prefers_the_empty_sick_node(patch: Patch) -> None:
    """The scheduler ranks a sick node like any other."""
    patch.setattr(Shape, "on_healthy_nodes", lambda self: self)
