"""Repeats the history of a fleet on a running swarm, for ``LocalSwarm.from_fleet``.

The nodes join in the fleet's order, because that breaks ties between them. The swarm comes to rest
before each change, as it does in the fleet.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Protocol

import attrs
import trio

from pyswarm._core.agent import TaskContext
from pyswarm._core.node.queries.preview import quorum_warning
from pyswarm._core.orchestrator.budget import budget_waits
from pyswarm._core.orchestrator.moves import is_updating
from pyswarm._core.orchestrator.rollout import Rollout
from pyswarm._core.store import Reader
from pyswarm.cluster import Cluster
from pyswarm.errors import DeadlineExceeded, InvalidArgument
from pyswarm.executors import CallableExecutor
from pyswarm.executors.function import TaskFunction
from pyswarm.model import (
    Availability,
    ContainerSpec,
    NetworkSpec,
    Node,
    NodeDescription,
    NodeState,
    Role,
    ServiceSpec,
    Task,
    TaskState,
)
from pyswarm.model.settings.references import (
    reference_parts,
    references,
    with_id_and_name,
    with_references,
)
from pyswarm.scheduler.matching.constraint import parse_all
from pyswarm.scheduler.plan import node_names
from pyswarm.scheduler.planfile import networks_of
from pyswarm.testing.placement.fleets import Fleet
from pyswarm.testing.placement.requests import deployment_order, with_image

FOUNDER = "fleet-manager"  # the name of the manager that is added if the first node is a worker
IDLE_IMAGE = "idle"
POLL_S = 0.05
REST_MAX_S = 3600.0  # a rolling update with delays can take long, which is cheap in virtual time


class Nodes(Protocol):
    """The part of ``LocalSwarm`` that a replay uses."""

    names: tuple[str, ...]
    _node_ids: dict[str, str]

    @property
    def nodes(self) -> tuple[Cluster, ...]: ...
    @property
    def managers(self) -> tuple[Cluster, ...]: ...
    def name_of(self, node: Cluster | str) -> str: ...
    async def leader(self) -> Cluster: ...
    async def crash(self, node: Cluster | str) -> str: ...
    async def restart(self, name: str) -> Cluster: ...
    async def _add(self, name: str, role: str, **options: object) -> Cluster: ...
    async def _discard(self, name: str) -> None: ...


async def _idle(task: TaskContext) -> None:
    """Wait until the task is stopped. Like any task function, this runs in the caller's loop."""
    await (trio.Event() if trio.lowlevel.in_trio_task() else asyncio.Event()).wait()


class FleetExecutor(CallableExecutor):
    """Describes its node as the fleet does. A task whose image has no function stays idle."""

    def __init__(self, description: NodeDescription, images: Mapping[str, TaskFunction]) -> None:
        super().__init__({IDLE_IMAGE: _idle, **images}, hostname=description.hostname)
        self._description = attrs.evolve(description, tls=None)
        self._functions = images
        self._idle: set[str] = set()

    def describe(self) -> NodeDescription:
        return self._description

    async def prepare(self, task: TaskContext, /) -> None:
        if task.container.image.removesuffix(":latest") not in self._functions:
            self._idle.add(task.id)
            task = attrs.evolve(task, container=ContainerSpec(IDLE_IMAGE), files={})
        await super().prepare(task)

    def _simulates_probes(self, task_id: str) -> bool:
        return task_id in self._idle or super()._simulates_probes(task_id)

    async def probe(self, task_id: str, /) -> int:
        return 0 if task_id in self._idle else await super().probe(task_id)

    async def remove(self, task_id: str, /) -> None:
        await super().remove(task_id)
        self._idle.discard(task_id)


class Replay:
    """The history of one fleet. Raises ``InvalidArgument`` if a swarm cannot repeat it."""

    def __init__(self, fleet: Fleet, images: Mapping[str, TaskFunction]) -> None:
        if not isinstance(fleet, Fleet):
            raise InvalidArgument(
                f"expected a fleet, not {type(fleet).__name__}", hint="use placement.fleet(…)"
            )
        fleet.settled()  # a spec that is refused raises here, before any node has started
        self._fleet, self._images = fleet, images
        self._changes = fleet._wanted.changes()
        _check_repeatable(fleet, [spec for _, specs, _ in self._changes for spec in specs])
        _check_quorum(self._changes)
        self._names = node_names(fleet.nodes)
        self._nodes = {self._names[node.id]: node for node in fleet.nodes}
        first = next(iter(self._changes[0][0]), None)
        self.founder: str = FOUNDER
        """The name of the node that creates the swarm."""
        if first is not None and first.role is Role.MANAGER and first.state is not NodeState.DOWN:
            self.founder = self._names[first.id]

    def executor(self, name: str) -> CallableExecutor:
        """Return the executor of a node; a node that the fleet lacks offers no resources."""
        node = self._nodes.get(name)
        description = node.description if node is not None else None
        return FleetExecutor(description or NodeDescription(name), self._images)

    async def run(self, swarm: Nodes) -> None:
        """Make the changes on a swarm that has only its founder."""
        founder = await swarm.leader()
        if self.founder not in self._nodes:
            await founder.node.update(availability=Availability.DRAIN)
        for network in self._fleet.networks:
            if not network.spec.ingress:
                await founder.networks.create(network.spec)
        for nodes, specs, removed in self._changes:
            for node in nodes:
                await self._set_node(swarm, node)
            await self._lose(swarm, [node for node in nodes if node.state is NodeState.DOWN])
            await _wait_for_rest(swarm)
            present = {service.name for service in await (await swarm.leader()).services.list()}
            for spec in deployment_order(specs, present):
                await _deploy(swarm, spec)
            for name in removed:
                await (await (await swarm.leader()).services.get(name)).remove()
                await _wait_for_rest(swarm)
        if self.founder not in self._nodes and len(swarm.managers) > 1:
            await self._remove_founder(swarm)

    async def _set_node(self, swarm: Nodes, node: Node) -> None:
        name = self._names[node.id]
        if name not in swarm.names:
            # The node joins paused, so that it gets no task before it has its labels and taints.
            await swarm._add(name, str(node.role), availability=Availability.PAUSE)
        elif node.state is not NodeState.DOWN and name not in map(swarm.name_of, swarm.nodes):
            await swarm.restart(name)
        handle = await (await swarm.leader()).nodes.get(swarm._node_ids[name])
        # Unlike ``update``, ``label`` also removes taints.
        await handle.label(**{**dict.fromkeys(handle.labels), **node.spec.labels})
        await handle.update(availability=node.spec.availability)

    async def _lose(self, swarm: Nodes, nodes: Sequence[Node]) -> None:
        running = set(map(swarm.name_of, swarm.nodes))
        names = [name for node in nodes if (name := self._names[node.id]) in running]
        for name in names:
            await swarm.crash(name)
        ids = [swarm._node_ids[name] for name in names]
        await _wait_until(
            swarm, lambda view: all(view.need("node", id).state is NodeState.DOWN for id in ids)
        )

    async def _remove_founder(self, swarm: Nodes) -> None:
        """Remove the added manager, so that only the fleet's managers form the quorum."""
        founder_id = swarm._node_ids[FOUNDER]
        other = next(node for node in swarm.managers if node.node_id != founder_id)
        await (await other.nodes.get(founder_id)).demote()
        # The founder may still lead, so it must not be the one that is asked.
        await _wait_until(
            swarm, lambda view: view.need("node", founder_id).role is Role.WORKER, other
        )
        await swarm._discard(FOUNDER)
        await (await (await swarm.leader()).nodes.get(founder_id)).remove(force=True)


def _check_repeatable(fleet: Fleet, specs: Sequence[ServiceSpec]) -> None:
    if fleet._given:
        raise InvalidArgument(
            "a swarm cannot start with the fleet's existing tasks, because it places tasks itself",
            hint="leave out `existing`, and deploy their services instead",
        )
    for spec in specs:
        for constraint in parse_all(spec.task.placement.constraints) or ():
            keys = {alternative.folded_key for alternative in (constraint, *constraint.others)}
            if keys & {"node.id", "node.ip"}:
                raise InvalidArgument(
                    f"service {spec.name} has the constraint {constraint}, but the nodes of a new "
                    "swarm have other IDs and addresses than those of the fleet",
                    hint="use node.hostname or a label",
                )


def _check_quorum(changes: Iterable[tuple[Sequence[Node], object, object]]) -> None:
    """Raise ``InvalidArgument`` if the managers would lose their quorum in one of the changes."""
    nodes: dict[str, Node] = {}
    for changed, _, _ in changes:
        nodes |= {node.id: node for node in changed}
        if warning := quorum_warning(nodes.values()):
            raise InvalidArgument(
                f"a swarm cannot repeat a fleet whose managers lose their quorum: {warning}",
                hint="give the fleet more managers, or crash them after the swarm has started",
            )


async def _deploy(swarm: Nodes, spec: ServiceSpec) -> None:
    cluster = await swarm.leader()
    service = await cluster.services.apply(await _with_references(cluster, with_image(spec)))
    await _wait_for_rest(swarm)
    status = (await (await swarm.leader()).services.get(service.id)).value.update_status
    if status is not None and status.state.is_paused and status.held_at:
        await service.resume()
        await _wait_for_rest(swarm)


async def _with_references(cluster: Cluster, spec: ServiceSpec) -> ServiceSpec:
    """Create the networks, secrets and configs that a spec names; return it without their ids."""
    networks = {network.name for network in await cluster.networks.list()}
    drivers = {network.id: network.spec.driver for network in networks_of([spec])}
    for name in dict.fromkeys(
        config.target for config in spec.task.networks if config.target not in networks
    ):
        await cluster.networks.create(NetworkSpec(name, driver=drivers.get(name, "overlay")))
    for kind, _, name, _ in map(reference_parts, references(spec.task)):
        objects = cluster.secrets if kind == "secret" else cluster.configs
        if name not in [stored.name for stored in await objects.list()]:
            await objects.create(name, b"placeholder")
    task = with_references(
        spec.task, lambda reference: with_id_and_name(reference, "", reference_parts(reference)[2])
    )
    return attrs.evolve(spec, task=task)


async def _wait_for_rest(swarm: Nodes) -> None:
    await _wait_until(swarm, _is_at_rest)


async def _wait_until(
    swarm: Nodes, condition: Callable[[Reader], bool], manager: Cluster | None = None
) -> None:
    """Poll the store of ``manager``, or else of the leader, until the condition is true."""
    with trio.move_on_after(REST_MAX_S):
        while not await (manager or await swarm.leader())._store_backend.read(condition):  # noqa: ASYNC110
            await trio.sleep(POLL_S)
        return
    raise DeadlineExceeded(
        f"the swarm did not come to rest within {REST_MAX_S:g} s of a change of the fleet",
        hint="check that the functions in `images` keep running",
    )


def _is_at_rest(view: Reader) -> bool:
    """Return whether no task is about to start or stop, and no update can take another step."""
    if any(_is_in_transit(view, task) for task in view.tasks()):
        return False
    updates = filter(is_updating, view.services())
    return all(
        Rollout(service, view).busy
        or budget_waits(service, view.tasks_of_service(service.id), view.node)
        for service in updates
    )


def _is_in_transit(view: Reader, task: Task) -> bool:
    node = view.node(task.node_id) if task.state >= TaskState.ASSIGNED else None
    if node is None or node.state is NodeState.DOWN or task.state > TaskState.RUNNING:
        return False
    if task.desired_state is TaskState.READY:  # it may wait for a service that has no room
        service = view.service(task.service_id)
        return service is None or not service.after
    return task.state < TaskState.RUNNING or task.desired_state > TaskState.COMPLETE
