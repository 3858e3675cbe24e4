"""A harness for reconcilers, with the real store, virtual time and simulated agents.

``turn`` runs a request and then the reconcilers to a fixed point, as a leader does. Freshly rebuilt
reconcilers (*twins*) decide each turn too, and must write the same changes. ``run`` lets virtual
time pass, while the agents move their tasks through their states as their ``Program`` describes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import attrs

from pyswarm._base.env import Rng
from pyswarm._base.machine import Reason
from pyswarm._core.node.base.context import Context
from pyswarm._core.node.handlers.control import HANDLERS
from pyswarm._core.orchestrator.leases import Leases
from pyswarm._core.orchestrator.order import RECONCILERS
from pyswarm._core.store import Commit, Store, Transaction
from pyswarm.model.encoding.formats import FORMAT
from pyswarm.model.objects import (
    JobStatus,
    Network,
    Node,
    NodeDescription,
    Service,
    Swarm,
    Task,
    UpdateStatus,
)
from pyswarm.model.replace import replace
from pyswarm.model.requests import ResumeUpdate, ScaleService, ServiceChange
from pyswarm.model.settings.label_settings import pause_after
from pyswarm.model.specs import (
    ContainerSpec,
    EndpointSpec,
    Global,
    GlobalJob,
    NetworkSpec,
    NodeSpec,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    ServiceSpec,
    SwarmSpec,
    TaskSpec,
)
from pyswarm.model.states import Availability, NodeState, TaskState, UpdateState

WHY = Reason("test")
ROUNDS_MAX = 32


@attrs.define
class Program:
    """The behaviour of an image: the seconds to prepare, start and stop it, and when and how it
    ends."""

    prepare: float = 0.2
    start: float = 0.1
    stop: float = 1.0
    ends_after: float | None = None
    exit_code: int = 0
    rejected: bool = False
    is_process: bool = False


class ReconcilerHarness:
    """A swarm with the nodes n1, n2 and so on. ``programs`` has the behaviour of each image."""

    def __init__(
        self,
        nodes: int = 3,
        *,
        reconcilers: Sequence[type] | None = None,
        seed: int = 1,
        twins: bool = True,
        history: int = 5,
        changes_max: int | None = None,
        ingress: bool = True,
        pools: tuple[str, ...] = ("10.0.0.0/8",),
        subnet_size: int = 24,
    ) -> None:
        self.store = Store()
        self.now = 1000.0
        self.seed = seed
        self.twins = twins
        self.changes_max = changes_max
        self.classes = tuple(RECONCILERS if reconcilers is None else reconcilers)
        self.programs: dict[str, Program] = {}
        self.turns = 0
        self._made = 0
        self._twins_idle_at: tuple[int, float] | None = None
        self._ids: dict[str, None] = {}
        self.log: list[str] = []
        self._agents: dict[str, tuple[float, TaskState, str, str]] = {}  # task -> next report
        self._running: list[Any] = [cls(self.store, self.now) for cls in self.classes]

        def begin(tx: Transaction) -> None:
            tx.create(
                Swarm(
                    id="swarm",
                    spec=SwarmSpec(task_history_retention_limit=history),
                    format=FORMAT,
                    default_addr_pools=pools,
                    subnet_size=subnet_size,
                ),
                WHY,
            )
            for number in range(1, nodes + 1):
                tx.create(make_node(f"n{number}"), WHY)
            if ingress:
                spec = NetworkSpec(name="ingress", ingress=True)
                tx.create(Leases.rebuild(tx).allocate(tx, Network(id="ingress", spec=spec)), WHY)

        self.turn(begin)

    # -- turns

    def turn(self, work: Callable[[Transaction], Any] | None = None) -> Any:
        """Run one turn, which may be empty, and return the result of ``work``."""
        version = self.store.version + 1
        theirs = self._changes_of_twins(version, work) if self.twins else None
        tx = self._begin(version)
        answer = self._decide(tx, self._running, work)
        if self.twins:
            mine = net(tx)
            assert mine == theirs, difference(mine, theirs)
        if tx.is_empty:
            return answer
        self.turns += 1
        for change in tx.changes():
            self._remember(change)
        self._installed(self.store.install(tx))
        return answer

    def _changes_of_twins(self, version: int, work: Any) -> list[tuple[str, str, Any]]:
        """Return what rebuilt reconcilers write. Without a request, that depends only on the store
        and the time, so an idle turn is not decided again."""
        if work is None and self._twins_idle_at == (version, self.now):
            return []
        twins = [cls(self.store, self.now) for cls in self.classes]
        tx = self._begin(version)
        self._decide(tx, twins, work)
        if work is None and tx.is_empty:
            self._twins_idle_at = (version, self.now)
        return net(tx)

    def _installed(self, commit: Commit) -> None:
        """Called after each commit, for subclasses."""

    def _begin(self, version: int) -> Transaction:
        tx = self.store.begin(version, self.now)
        if self.changes_max is not None:
            tx.changes_max = self.changes_max
        return tx

    def _decide(self, tx: Transaction, reconcilers: list[Any], work: Any) -> Any:
        answer = work(tx) if work is not None else None
        seen = [0] * len(reconcilers)
        turn_rng = Rng(self.seed).child(tx.version)
        for round_ in range(ROUNDS_MAX):
            before = tx.mark()
            for place, reconciler in enumerate(reconcilers):
                start, seen[place] = seen[place], tx.mark()
                wake = reconciler.wake_at()
                due = round_ == 0 and wake is not None and wake <= self.now
                if seen[place] == start and not due:
                    continue
                rng = turn_rng.child(place).child(round_)
                reconciler.reconcile(tx, tx.changes_since(start), self.now, rng)
            if tx.mark() == before and all(mark == before for mark in seen):
                return answer
        raise AssertionError("no fixed point")

    def _remember(self, change: Any) -> None:
        if change.kind != "task":
            return
        old, new = change.old, change.new
        stamp = f"{self.now - 1000:.2f}"
        if new is None:
            self.log.append(f"{stamp} {old.service_name}.{old.slot or old.node_id} deleted")
        elif old is None or (old.state, old.desired_state) != (new.state, new.desired_state):
            where = f"{new.service_name}.{new.slot or new.node_id}"
            self.log.append(f"{stamp} {where} {new.state}/{new.desired_state}")

    def rebuild(self) -> None:
        """Rebuild every reconciler from the store, as a new leader does."""
        self._running = [cls(self.store, self.now) for cls in self.classes]

    # -- time and agents

    def run(self, seconds: float) -> None:
        """Let time pass. Agents report and reconcilers wake in order of time."""
        end = self.now + seconds
        self._settle()
        while (at := self._next()) is not None and at <= end:
            self.now = max(self.now, at)
            self.turn(self._report)
            self._settle()
        self.now = end
        self.turn()

    def run_to_next_event(self, end: float) -> None:
        """Let time pass until something happens, but not beyond ``end``."""
        self._settle()
        at = self._next()
        self.run(max(min(end, end if at is None else at) - self.now, 1e-6))

    def _settle(self) -> None:
        """Take turns until nothing is due now."""
        for _ in range(200):
            self.turn()
            if not any(
                at is not None and at <= self.now
                for at in (reconciler.wake_at() for reconciler in self._running)
            ):
                break
        else:
            raise AssertionError("reconcilers stay due without end")
        self._plan()

    def _next(self) -> float | None:
        times = [report[0] for report in self._agents.values()]
        times += [at for r in self._running if (at := r.wake_at()) is not None]
        return min(times, default=None)

    def _plan(self) -> None:
        """Determine what every agent will report next, and when."""
        for task in self.store.tasks():
            step = self._step(task)
            known = self._agents.get(task.id)
            if step is None:
                self._agents.pop(task.id, None)
            elif known is None or known[1] is not step[1]:
                self._agents[task.id] = (self.now + step[0], *step[1:])
        for task_id in list(self._agents):
            if self.store.task(task_id) is None:
                del self._agents[task_id]

    def _step(self, task: Task) -> tuple[float, TaskState, str, str] | None:
        node = self.store.node(task.node_id) if task.node_id else None
        if node is None or node.state is NodeState.DOWN or task.state < TaskState.ASSIGNED:
            return None
        if task.state > TaskState.RUNNING:
            return None
        container = task.spec.container
        program = self.programs.get(container.image if container else "", Program())
        if task.desired_state >= TaskState.SHUTDOWN:
            return (program.stop, TaskState.SHUTDOWN, "shutdown", "")
        if task.state < TaskState.READY:
            if program.rejected:
                return (program.prepare, TaskState.REJECTED, "preparing", "No such image")
            return (program.prepare, TaskState.READY, "prepared", "")
        if task.desired_state is TaskState.READY:
            return None
        if task.state < TaskState.RUNNING:
            return (program.start, TaskState.RUNNING, "started", "")
        if program.ends_after is None:
            return None
        if program.exit_code:
            err = f"task: non-zero exit ({program.exit_code})"
            return (program.ends_after, TaskState.FAILED, "started", err)
        return (program.ends_after, TaskState.COMPLETE, "finished", "")

    def _report(self, tx: Transaction) -> None:
        for task_id, (at, state, message, err) in sorted(self._agents.items()):
            task = tx.task(task_id)
            if at > self.now or task is None or task.state >= state:
                continue
            container = task.spec.container
            if self.programs.get(container.image if container else "", Program()).is_process:
                task = replace(task, container_id=task.id, pid=100)
            tx.update(reported(task, state, tx.now, message, err), WHY)
        # A twin decides the same turn first, so reports are forgotten by the next plan only.

    def report(self, task: Task, state: TaskState, err: str = "") -> None:
        """Record an agent's report of this state at once."""

        def work(tx: Transaction) -> None:
            current = tx.task(task.id)
            assert current is not None
            tx.update(reported(current, state, tx.now, str(state), err), WHY)

        self.turn(work)

    # -- user requests

    def create(self, spec: ServiceSpec, after: tuple[tuple[str, str], ...] = ()) -> str:
        self._made += 1
        service_id = f"service-{spec.name}"
        if service_id in self._ids:  # ids are never used again
            service_id += f"-{self._made}"
        self._ids[service_id] = None
        job = isinstance(spec.mode, (ReplicatedJob, GlobalJob))

        def work(tx: Transaction) -> None:
            tx.create(
                Service(
                    id=service_id,
                    spec=spec,
                    spec_version=tx.version,
                    job_status=JobStatus(0, tx.now) if job else None,
                    after=after,
                ),
                WHY,
            )

        self.turn(work)
        return service_id

    def update(self, service_id: str, spec: ServiceSpec) -> None:
        def work(tx: Transaction) -> None:
            old = tx.service(service_id)
            assert old is not None
            job = old.job_status
            waits = pause_after(spec) and spec.task != old.spec.task
            pending = UpdateStatus(UpdateState.UPDATING, "", tx.now) if waits else None
            tx.update(
                replace(
                    old,
                    spec=spec,
                    spec_version=tx.version,
                    previous_spec=old.spec,
                    previous_spec_version=old.spec_version,
                    update_status=pending,
                    job_status=JobStatus(job.iteration + 1, tx.now) if job else None,
                ),
                WHY,
            )

        self.turn(work)

    def change(self, service_id: str, **changes: Any) -> None:
        """Update fields of the service's spec. ``image`` and ``force`` apply to its task spec."""
        spec = self.service(service_id).spec
        task = spec.task
        if "image" in changes:
            task = attrs.evolve(task, container=ContainerSpec(image=changes.pop("image")))
        if "restart" in changes:
            task = attrs.evolve(task, restart=changes.pop("restart"))
        if "placement" in changes:
            task = attrs.evolve(task, placement=changes.pop("placement"))
        if changes.pop("force", False):
            task = attrs.evolve(task, force_update=task.force_update + 1)
        if "replicas" in changes:
            changes["mode"] = Replicated(changes.pop("replicas"))
        self.update(service_id, attrs.evolve(spec, task=task, **changes))

    def rollback(self, service_id: str) -> None:
        def work(tx: Transaction) -> None:
            old = tx.service(service_id)
            assert old is not None and old.previous_spec is not None
            status = UpdateStatus(
                UpdateState.ROLLBACK_STARTED, "manually requested rollback", tx.now
            )
            job = old.job_status
            tx.update(
                replace(
                    old,
                    spec=old.previous_spec,
                    spec_version=old.previous_spec_version,
                    previous_spec=old.spec,
                    previous_spec_version=old.spec_version,
                    update_status=None if job else status,
                    job_status=JobStatus(job.iteration + 1, tx.now) if job else None,
                ),
                WHY,
            )

        self.turn(work)

    def resume(self, service_id: str) -> None:
        self._request(ResumeUpdate(service_id, self.service(service_id).version))

    def scale_for_a_reason(
        self, service_id: str, replicas: int, *, seen: Service | None = None
    ) -> None:
        seen = seen or self.service(service_id)
        spec = attrs.evolve(seen.spec, mode=Replicated(replicas))
        self._request(ScaleService(service_id, seen.version, spec, reason="load"))

    def _request(self, body: ServiceChange) -> None:
        self.turn(lambda tx: HANDLERS[type(body)](tx, body, Context(Rng(1), Leases())))

    def remove(self, service_id: str) -> None:
        self.turn(lambda tx: tx.delete("service", service_id, WHY))

    def node(self, node_id: str, **changes: Any) -> None:
        """Change a node: ``state``, ``availability``, ``labels``; a new id joins, perhaps with
        ``engine`` labels."""

        def work(tx: Transaction) -> None:
            old = tx.node(node_id)
            if old is None:
                tx.create(make_node(node_id, **changes), WHY)
                return
            spec = old.spec
            for name in ("availability", "labels"):
                if name in changes:
                    spec = attrs.evolve(spec, **{name: changes[name]})
            state = changes.get("state", old.state)
            down_at = old.down_at
            if state is not old.state:
                down_at = tx.now if state is NodeState.DOWN else 0.0
            tx.update(replace(old, spec=spec, state=state, down_at=down_at), WHY)

        self.turn(work)

    def network(self, name: str, **fields: Any) -> Network:
        """Create a network, its subnet allocated as the control API does."""

        def work(tx: Transaction) -> Network:
            network = Network(id=f"net-{name}", spec=NetworkSpec(name=name, **fields))
            return tx.create(Leases.rebuild(tx).allocate(tx, network), WHY)

        created: Network = self.turn(work)
        return created

    def forget_node(self, node_id: str) -> None:
        self.turn(lambda tx: tx.delete("node", node_id, WHY))

    # -- inspection

    def service(self, service_id: str) -> Service:
        found = self.store.service(service_id)
        assert found is not None
        return found

    def tasks(self, service_id: str = "", slot: int | None = None) -> list[Task]:
        every = self.store.tasks_of_service(service_id) if service_id else self.store.tasks()
        return [task for task in every if slot is None or task.slot == slot]

    def live(self, service_id: str, state: TaskState = TaskState.RUNNING) -> list[Task]:
        """Return the tasks that are in ``state`` and should keep running."""
        return [
            task
            for task in self.tasks(service_id)
            if task.state is state and task.desired_state <= TaskState.COMPLETE
        ]

    def status(self, service_id: str) -> UpdateStatus | None:
        return self.service(service_id).update_status


def net(tx: Transaction) -> list[tuple[str, str, Any]]:
    return sorted(
        ((change.kind, change.id, change.new) for change in tx.changes()),
        key=lambda entry: entry[:2],
    )


def difference(mine: Any, theirs: Any) -> str:
    left = [entry for entry in mine if entry not in theirs]
    right = [entry for entry in theirs if entry not in mine]
    return f"the rebuilt twin writes something else:\nonly here: {left}\nonly twin: {right}"


def reported(task: Task, state: TaskState, now: float, message: str = "", err: str = "") -> Task:
    """Return the task as it is after the leader has recorded an agent's report."""
    running_at = task.running_at
    if state is TaskState.RUNNING and not running_at:
        running_at = now
    return replace(
        task,
        state=state,
        message=message,
        err=err,
        status_at=now,
        applied_at=now,
        running_at=running_at,
    )


def make_node(node_id: str, **changes: Any) -> Node:
    return Node(
        id=node_id,
        spec=NodeSpec(
            labels=changes.get("labels", {}),
            availability=changes.get("availability", Availability.ACTIVE),
        ),
        state=changes.get("state", NodeState.READY),
        description=NodeDescription(hostname=node_id, engine_labels=changes.get("engine", {})),
    )


def make_spec(name: str = "web", image: str = "app:1", **fields: Any) -> ServiceSpec:
    """Return a service spec. ``replicas``, ``restart``, ``placement`` and ``ports`` are
    shortcuts."""
    task = TaskSpec(container=ContainerSpec(image=image))
    for field in ("restart", "placement", "networks"):
        if field in fields:
            task = attrs.evolve(task, **{field: fields.pop(field)})
    if "replicas" in fields:
        fields["mode"] = Replicated(fields.pop("replicas"))
    if "ports" in fields:
        fields["endpoint"] = EndpointSpec(ports=tuple(fields.pop("ports")))
    return ServiceSpec(name=name, task=task, **fields)


__all__ = [
    "Global",
    "GlobalJob",
    "Program",
    "ReconcilerHarness",
    "Replicated",
    "ReplicatedJob",
    "RestartPolicy",
    "make_node",
    "make_spec",
    "net",
    "reported",
]
