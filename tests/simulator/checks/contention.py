"""Checks the scheduling of contested resources: the order of the queue, kept and reserved
resources, and the victims of preemption.

These invariants hold after every commit. The rules are implemented a second time here, for services
whose tasks need nothing but CPUs. Nodes and services that a commit changed are skipped, since the
change may have come after the decision.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from pyswarm._core.invariants.sickness import takes_tasks, tried_nodes
from pyswarm._core.invariants.state import Violation
from pyswarm._core.store import Commit, Reader
from pyswarm.model import Availability, MountType, NodeState, Task, TaskOrigin, TaskState
from pyswarm.model.rules.sickness import sickness
from pyswarm.model.settings.local_volumes import named_local_volumes
from pyswarm.model.settings.policies import NO_POLICY, Policy, policy_of
from simulator.checks.policies import is_active

AWAITED_S = 600.0  # a reservation waits for a service's slot only while that is younger
FAILURES_AVOIDED = 5  # a service avoids a node after this many recent failures there
FAILURES_COUNT_S = 300.0  # how long a failure counts as recent


def check_contention(view: Reader, commit: Commit) -> Iterator[Violation]:
    """Check the decisions of ``commit``. ``view`` is the store after it."""
    kinds = {change.kind for change in commit.changes}
    if "task" in kinds and "swarm" not in kinds:
        yield from _Decisions(view, commit).check()


def _cpus(tasks: Iterable[Task]) -> int:
    return sum(task.spec.resources.reservations.nano_cpus for task in tasks)


def _is_waiting(task: Task) -> bool:
    return task.state is TaskState.PENDING and is_active(task)


def _occupies_node(task: Task) -> bool:
    return TaskState.ASSIGNED <= task.state <= TaskState.RUNNING


class _Decisions:
    """Checks the scheduling decisions of one commit against the store after that commit."""

    def __init__(self, view: Reader, commit: Commit) -> None:
        self._view, self._commit = view, commit
        self._changed = {c.id for c in commit.changes if c.kind in ("node", "service")}
        self._before: dict[str, Task | None] = {
            change.id: change.old for change in commit.changes if change.kind == "task"
        }
        self._waiting = list(filter(_is_waiting, view.tasks()))

    def check(self) -> Iterator[Violation]:
        moves = []
        for kind, old, new, because in self._commit.changes:
            if kind != "task" or new is None or new.node_id in self._changed:
                continue
            if _occupies_node(new) and (old is None or old.state < TaskState.ASSIGNED):
                yield from self._check_placement(new, old)
            elif old is not None and is_active(old) and not is_active(new) and old.node_id:
                yield from self._check_stop(new, because.code)
            elif _is_waiting(new) and _cpus([new]) > self._capacity(new.reserved_on, _cpus([new])):
                yield Violation("reservations", f"{new.name} reserves a node that is too small")
            if new.move_to and old is not None and not old.move_to:
                moves.append(new)
        yield from self._check_rebalance(moves)

    # Facts

    def _policy(self, task: Task) -> Policy:
        service = self._view.service(task.service_id)
        return NO_POLICY if service is None else policy_of(service.spec)

    def _queue_position(self, task: Task) -> tuple[int, float, str]:
        time = task.created_at if task.kept_room else task.queued_at or task.created_at
        return -self._policy(task).priority, time, task.service_name

    def _capacity(self, node_id: str, default: int = 0) -> int:
        node = self._view.node(node_id) if node_id else None
        return node.description.resources.nano_cpus if node and node.description else default

    def _tasks_on(self, node_id: str) -> list[Task]:
        return list(filter(_occupies_node, self._view.tasks_of_node(node_id)))

    def _previous(self, task: Task) -> Task | None:
        return self._before.get(task.id, task)

    def _kept_on(self, node_id: str) -> dict[str, int]:
        """Return, by task id, the CPUs that are kept on a node for waiting tasks whose predecessors
        have left it."""
        present = {task.id for task in self._tasks_on(node_id)}
        return {
            task.id: room.reservations.nano_cpus
            for task in self._waiting
            if (room := task.kept_room) and room.node_id == node_id and room.task_id not in present
        }

    def _ended_early_on(self, node_id: str) -> list[Task]:
        """Return the tasks that ended during their restart delay, and so still keep their room."""
        tasks = self._view.tasks_of_node(node_id)
        return [
            t for t in tasks if t.state > TaskState.RUNNING and t.desired_state is TaskState.READY
        ]

    # Placements

    def _check_placement(self, task: Task, old: Task | None) -> Iterator[Violation]:
        node_id, on_node = task.node_id, self._tasks_on(task.node_id)
        free = self._capacity(node_id) - _cpus(on_node)
        if _cpus([task]) and free < sum(self._kept_on(node_id).values()):
            yield Violation("kept room", f"{task.name} took the room that another slot keeps")
        if task.service_id in self._changed and old is not None:
            return
        yield from self._check_avoids_failures(task)
        may_have_kept_room = task.origin is not TaskOrigin.CREATED or task.queued_at
        is_returning = may_have_kept_room if old is None else old.kept_room is not None
        if is_returning or task.takes_over or not _cpus([task]):
            return
        turn = self._queue_position(task)
        # A gang is placed as a whole, at the queue position of its oldest slot.
        if self._policy(task).is_gang:
            for sibling in self._view.tasks_of_service(task.service_id):
                previous = self._previous(sibling)  # None if it joined the queue in this commit
                if _is_waiting(previous) if previous else is_active(sibling):
                    turn = min(turn, self._queue_position(previous or sibling))
        for other in self._waiting:
            previous = self._previous(other)
            if previous is None or not _is_waiting(previous) or other.service_id in self._changed:
                continue
            if other.service_id != task.service_id and self._queue_position(previous) < turn:
                yield from self._check_overtaking(task, other, previous, free)

    def _check_overtaking(
        self, task: Task, ahead: Task, previous: Task, free: int
    ) -> Iterator[Violation]:
        """Check a placement against a task that comes earlier in the queue and still waits."""
        need, node_id = _cpus([ahead]), task.node_id
        if any(t.preemptions and t.start_after > self._commit.stamp for t in self._peers(ahead)):
            return  # it backs off
        if node_id in tried_nodes(previous):
            return
        lifted = self._tentative_owners(task) if self._may_have_run(task) else []
        is_binding = all(owner.id != ahead.id for owner in lifted)
        has_kept_node = ahead.reserved_on == previous.reserved_on == node_id
        if has_kept_node and free < need and is_binding and not self._is_displaced_gang(ahead):
            yield Violation("reservations", f"{task.name} took the room of {ahead.name}")
        if self._policy(ahead).is_gang or ahead.node_id or self._policy(task).is_gang:
            return
        if need <= _cpus([task]):
            is_held_back = not self._has_run(ahead) and any(
                self._queue_position(owner) <= self._queue_position(previous) for owner in lifted
            )
            if not is_held_back and not self._passes_over(ahead, node_id):
                yield Violation("queue order", f"{task.name} was served before {ahead.name}")
        elif (
            need <= self._capacity(node_id)
            and all(other.job_iteration is not None for other in self._tasks_on(node_id))
            and not any(other.reserved_on or other.kept_room for other in self._waiting)
        ):
            yield Violation("starvation", f"{task.name} overtook {ahead.name}, which reserves none")

    def _is_displaced_gang(self, task: Task) -> bool:
        """Return whether an earlier task has taken a node that a waiting gang had reserved. A gang
        reserves for all its tasks or none, so it may have had no room for a part of the commit."""
        if not self._policy(task).is_gang:
            return False
        members = filter(None, map(self._previous, self._peers(task)))
        return any(
            self._queue_position(other) < self._queue_position(member)
            for member in members
            for other in self._tasks_on(member.reserved_on)
            if (before := self._previous(other)) is None or not _occupies_node(before)
        )

    def _is_healthy(self, node_id: str) -> bool:
        node = self._view.node(node_id)
        return node is not None and not sickness(node)

    def _passes_over(self, task: Task, node_id: str) -> bool:
        """Return whether a task waits for room elsewhere: beside its volume, which its predecessor
        still uses, or on a healthy node if this one is sick."""
        if task.volume_node not in ("", node_id):
            leaving = (task.replaces, task.kept_room.task_id if task.kept_room else "")
            if any(other.id in leaving for other in self._tasks_on(task.volume_node)):
                return True
        if self._is_healthy(node_id):
            return False
        awaited = [task.reserved_on, task.kept_room.node_id if task.kept_room else ""]
        for other in filter(_occupies_node, self._view.tasks()):
            will_end = other.job_iteration is not None or not is_active(other)
            if other.id == task.replaces or (will_end and task.job_iteration is not None):
                awaited.append(other.node_id)
        return any(map(self._is_healthy, awaited))

    def _peers(self, task: Task) -> list[Task]:
        """Return the waiting tasks of a task's gang, or else the task alone."""
        if not self._policy(task).is_gang:
            return [task]
        return [other for other in self._waiting if other.service_id == task.service_id]

    def _has_run(self, task: Task) -> bool:
        """Return whether a task belongs to a service that had a node before this commit."""
        siblings = map(self._previous, self._view.tasks_of_service(task.service_id))
        return task.job_iteration is None and any(t.node_id for t in filter(None, siblings))

    def _may_have_run(self, task: Task) -> bool:
        """Return whether a service may have had a node before one of its tasks was placed. The
        store forgets the tasks of a service that was scaled to zero."""
        service = self._view.service(task.service_id)
        is_first = service is not None and service.created_at == task.created_at
        placed = sum(bool(t.node_id) for t in self._view.tasks_of_service(task.service_id))
        is_new = is_first and (placed == 1 or self._policy(task).is_gang)
        return task.job_iteration is None and not is_new

    def _tentative_owners(self, placed: Task) -> list[Task]:
        """Return the tasks that have reserved the node of a placed task, before or after the
        commit, and cannot start until a later service has ended."""
        tasks = (*self._waiting, *filter(None, self._before.values()))
        owners = [task for task in tasks if task.reserved_on]
        tentative = [owner for owner in owners if self._awaits_service(owner, owners, placed)]
        gangs = {owner.service_id for owner in tentative if self._policy(owner).is_gang}
        return [
            owner
            for owner in owners
            if owner.reserved_on == placed.node_id
            and (owner in tentative or owner.service_id in gangs)
        ]

    def _awaits_service(self, owner: Task, owners: list[Task], placed: Task) -> bool:
        node_id = owner.reserved_on
        keepers = (t for t in self._waiting if t.kept_room and t.kept_room.node_id == node_id)
        services = [
            task
            for task in (*self._tasks_on(node_id), *self._ended_early_on(node_id), *keepers)
            if task.job_iteration is None and task.id != placed.id
        ]
        reserving = {task.id: task for task in owners if task.reserved_on == node_id}
        needed = _cpus([*services, *reserving.values()]) + sum(self._kept_on(node_id).values())
        created_at = min(task.created_at for task in (owner, *self._peers(owner)))
        since = max(created_at, self._commit.stamp - AWAITED_S)
        return needed > self._capacity(node_id) and any(
            (task.queued_at or task.created_at) > since and task.service_id != owner.service_id
            for task in services
        )

    def _check_avoids_failures(self, task: Task) -> Iterator[Violation]:
        """Check that a task did not return to a node where it keeps failing, if another had
        room."""
        has_data = task.volume_node == task.node_id and named_local_volumes(task.spec)
        if task.takes_over or has_data or self._policy(task).is_gang:
            return
        siblings = self._view.tasks_of_service(task.service_id)
        recorded = {failure for sibling in siblings for failure in sibling.failures}
        recent = [
            failure
            for failure in task.failures
            if failure.at + FAILURES_COUNT_S > self._commit.stamp
        ]
        if sum(failure.node_id == task.node_id for failure in recent) < FAILURES_AVOIDED:
            return
        suspects = {failure.node_id for failure in recorded} | {other.node_id for other in siblings}
        suspects.update(tried_nodes(task))
        if not sickness(self._view.need("node", task.node_id)):  # sickness ranks before failures
            suspects |= {node.id for node in self._view.nodes() if sickness(node)}
        for node in self._view.nodes():
            is_touched = any(t.id in self._before for t in self._view.tasks_of_node(node.id))
            is_set_aside = any(
                node.id in (task.reserved_on, task.kept_room and task.kept_room.node_id)
                for task in self._waiting
            )
            if takes_tasks(node) and not (node.id in suspects or is_touched or is_set_aside):
                holders = [*self._tasks_on(node.id), *self._ended_early_on(node.id), task]
                has_room = _cpus(holders) <= self._capacity(node.id)
                if has_room and node.id not in self._changed:
                    yield Violation("failing nodes", f"{task.name} returned to where it fails")
                    return

    # Tasks that are stopped

    def _check_stop(self, task: Task, code: str) -> Iterator[Violation]:
        policy = self._policy(task)
        successors = [
            other
            for other in self._waiting
            if (other.service_id, other.slot) == (task.service_id, task.slot)
        ]
        if code in ("task-ended", "update-old-task") and successors:
            yield from self._check_handover(task, successors[0], code)
        elif code == "evicted" and task.err.startswith("preempted by ") and not policy.is_gang:
            yield from self._check_victim(task)

    def _check_handover(self, task: Task, successor: Task, code: str) -> Iterator[Violation]:
        """Check a slot whose task was restarted or updated, and whose successor has to wait."""
        policy, node = self._policy(task), self._view.node(task.node_id)
        if node is None or node.state is NodeState.DOWN or not _cpus([task]):
            return
        if policy.is_gang:
            if code == "update-old-task" and _occupies_node(task) and not successor.reserved_on:
                yield Violation("gang updates", f"{task.name} stopped for a task without room")
            return
        if sickness(node) and self._is_healthy(successor.reserved_on):
            return  # it preempts there instead
        if task.job_iteration is not None and node.id in tried_nodes(successor):
            return  # it waits for another node
        is_outranked = any(
            policy_of(service.spec).priority > policy.priority for service in self._view.services()
        )
        written = [other for other in self._tasks_on(task.node_id) if other.id in self._before]
        is_shared = any(
            other.service_id == task.service_id and is_active(other) for other in written
        )
        is_drained = node.spec.availability is Availability.DRAIN
        if successor.kept_room is None and not (is_outranked or is_drained or is_shared):
            yield Violation("kept room", f"the slot of {task.name} has lost its room")

    def _check_victim(self, task: Task) -> Iterator[Violation]:
        """Check that a preempted task really had to make room."""
        evicted = [c.new for c in self._commit.changes if c.because.code == "evicted"]
        if any(other.err != task.err for other in evicted if other is not None):
            # The commit evicted tasks for several reasons. An earlier task in the queue chooses its
            # victims without knowing about later tasks, so a victim may look unnecessary.
            return
        kept = {task.kept_room.task_id for task in self._waiting if task.kept_room is not None}
        staying = [
            other for other in self._tasks_on(task.node_id) if is_active(other) or other.id in kept
        ]
        staying += self._ended_early_on(task.node_id)
        higher = (
            other
            for other in self._waiting
            if self._queue_position(other)[0] < self._queue_position(task)[0]
        )
        incoming = [other for other in higher if other.reserved_on == task.node_id]
        needed = _cpus([task, *staying, *incoming]) + sum(self._kept_on(task.node_id).values())
        if incoming and needed <= self._capacity(task.node_id):
            yield Violation("needless victim", f"{task.name} was {task.err}, which fits beside it")

    def _check_rebalance(self, moves: list[Task]) -> Iterator[Violation]:
        targets = Counter((task.service_id, task.move_to) for task in moves)
        for task in moves:
            mounts = task.spec.container.mounts if task.spec.container is not None else ()
            if any(mount.type is MountType.VOLUME for mount in mounts):
                yield Violation("local volumes", f"{task.name} is to move away from its volume")
            if targets[task.service_id, task.node_id]:
                yield Violation("needless move", f"{task.name} makes way for a task like itself")
