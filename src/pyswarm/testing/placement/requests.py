"""Writes a fleet's nodes and services to the store of a preview.

Services go through the swarm's own requests, so they are validated as in production. The details
that a test may omit are filled in: an image, and the networks, secrets and configs that a spec
names.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence

import attrs

from pyswarm._base.machine import Reason
from pyswarm._core.node.base.context import Context
from pyswarm._core.node.base.plugins import FILTER, plugin_name
from pyswarm._core.node.handlers import control
from pyswarm._core.node.handlers.networks import INGRESS
from pyswarm._core.node.handlers.stacks import with_chosen_versions
from pyswarm._core.node.queries.preview import TURN_S
from pyswarm._core.orchestrator.ports import is_ingress
from pyswarm._core.orchestrator.replicated import Replicated
from pyswarm._core.orchestrator.task import is_pinned
from pyswarm._core.store import Reader, Store, Transaction
from pyswarm.errors import InvalidArgument
from pyswarm.model import (
    Config,
    ConfigSpec,
    ContainerSpec,
    Global,
    GlobalJob,
    JobStatus,
    Network,
    NetworkSpec,
    Node,
    NodeState,
    Secret,
    SecretSpec,
    Service,
    ServiceSpec,
    Swarm,
    Task,
    TaskState,
    replace,
)
from pyswarm.model.encoding.formats import FORMAT
from pyswarm.model.images import is_image_reference
from pyswarm.model.requests import (
    CreateNetwork,
    CreateService,
    RemoveService,
    ResumeUpdate,
    UpdateService,
)
from pyswarm.model.settings.label_settings import schedule_of
from pyswarm.model.settings.policies import policy_of
from pyswarm.model.settings.references import reference_parts, references, with_container
from pyswarm.scheduler.planfile import networks_of

START = 1_700_000_000.0  # the cluster time at which every fleet begins
IMAGE = "placeholder"
UNOWNED = "unowned/"  # the prefix of the ids of tasks whose service does not exist yet
GIVEN = Reason("fleet")


def initial_store(
    nodes: Iterable[Node],
    tasks: Iterable[Task],
    networks: Iterable[Network],
    filters: Iterable[object],
) -> Store:
    """Return a store without services. The tasks belong to no service until :func:`deploy` creates
    a service with their service name. Until then they hold their resources, but no reconciler
    replaces or removes them."""
    store = Store()
    plugins = tuple(FILTER + plugin_name(one) for one in filters)
    store.add_restored("swarm", [Swarm("fleet", format=FORMAT, plugins=plugins)])
    store.add_restored("network", networks)
    store.add_restored("node", nodes)
    store.add_restored("task", map(_unowned, tasks))
    store.restored(1, START)
    return store


def check_unique(kind: str, names: Iterable[str]) -> None:
    """Raise ``InvalidArgument`` if a name occurs twice."""
    seen = set()
    for name in names:
        if name in seen:
            raise InvalidArgument(f"{kind} {name} is defined twice", details={kind: name})
        seen.add(name)


def set_nodes(nodes: Iterable[Node], tx: Transaction, context: Context) -> None:
    """Add the nodes that are new, and update the state and spec of existing nodes."""
    for node in nodes:
        if (old := tx.node(node.id)) is None:
            tx.create(node, GIVEN)
        elif (old.state, old.spec) != (node.state, node.spec):
            down_at = tx.now if node.state is NodeState.DOWN else 0.0
            tx.update(replace(old, state=node.state, spec=node.spec, down_at=down_at), GIVEN)


def add_nodes(nodes: Iterable[Node], tx: Transaction, context: Context) -> None:
    """Add nodes. Raises ``InvalidArgument`` if a node exists already."""
    for node in nodes:
        if tx.node(node.id) is not None:
            raise InvalidArgument(f"node {node.id} is defined twice", details={"node": node.id})
        tx.create(node, GIVEN)


def deploy(
    spec: ServiceSpec, tx: Transaction, context: Context, *, existing: Iterable[Task] = ()
) -> None:
    """Create or update a service. As in :func:`pyswarm.plan`, its id is its name. A new service
    adopts the ``existing`` tasks, which were given to :func:`initial_store`."""
    spec = _completed(spec, tx, context)
    if (old := tx.service(spec.name)) is not None:
        new = control.run(tx, UpdateService(old.id, old.version, spec), context)
        if old.job_status is not None and schedule_of(spec) is None:
            # A run that continued would say nothing about the room that the new spec needs.
            tx.change(new, GIVEN, job_status=JobStatus(old.job_status.iteration + 1, tx.now))
        return
    savepoint = tx.savepoint()
    created = control.run(tx, CreateService(spec), context)
    tx.rollback(savepoint)
    service = tx.create(replace(created, id=spec.name), GIVEN)
    for task in filter(None, (tx.task(UNOWNED + given.id) for given in existing)):
        tx.delete("task", task.id, GIVEN)  # a stored task cannot change its service
        tx.create(_adopted(task, service), GIVEN)


def is_global(spec: ServiceSpec) -> bool:
    """Return whether a spec is that of a global service or a global job."""
    return isinstance(spec.mode, Global | GlobalJob)


def deployment_order(
    specs: Iterable[ServiceSpec], existing: Container[str] = ()
) -> list[ServiceSpec]:
    """Return the specs of one change in the order in which they are deployed.

    New global services come first, by priority, because their tasks have only one possible node and
    cannot be preempted. ``plan`` gives them their room in the same order.
    """

    def rank(spec: ServiceSpec) -> tuple[bool, int]:
        is_first = is_global(spec) and spec.name not in existing
        return not is_first, -policy_of(spec).priority if is_first else 0

    return sorted(specs, key=rank)


def create_in_order(specs: Sequence[ServiceSpec], tx: Transaction, context: Context) -> None:
    """Create replicated services in one turn, with their tasks. Each service gets a distinct
    creation time before the next turn, so the scheduler places them in this order."""
    replicated = Replicated(Store(), tx.now)  # it must leave the existing services alone
    for spec in specs:
        mark = tx.mark()
        deploy(spec, tx, context)
        replicated.reconcile(tx, tx.changes_since(mark), tx.now, context.rng)
        tx.now += TURN_S / (2 * len(specs))


def remove(name: str, tx: Transaction, context: Context) -> None:
    """Remove a service, unless it is a job that was removed when it ended."""
    if tx.service(name) is not None:
        control.run(tx, RemoveService(name), context)


def awaiting_approval(store: Reader, service_ids: Iterable[str]) -> list[Service]:
    """Return the services among these whose update has paused for a person's approval."""
    return [
        service
        for service in filter(None, map(store.service, service_ids))
        if (status := service.update_status) and status.state.is_paused and status.held_at
    ]


def resume_updates(tx: Transaction, context: Context) -> None:
    """Resume the updates that wait for approval."""
    for service in awaiting_approval(tx, [service.id for service in tx.services()]):
        control.run(tx, ResumeUpdate(service.id, service.version), context)


def as_given(task: Task) -> Task:
    """Return a task with the ids that the caller knows, even if it belongs to no service."""
    return replace(task, id=task.id.removeprefix(UNOWNED), service_id=task.service_name)


def _unowned(task: Task) -> Task:
    name = task.service_name or task.service_id
    return replace(task, id=UNOWNED + task.id, service_id="", service_name=name)


def _adopted(task: Task, service: Service) -> Task:
    job = service.job_status
    is_running_job = job is not None and task.desired_state is TaskState.RUNNING
    return replace(
        as_given(task),
        spec_version=service.spec_version,
        slot=0 if is_pinned(service) else task.slot,
        job_iteration=None if job is None else job.iteration,
        desired_state=TaskState.COMPLETE if is_running_job else task.desired_state,
    )


def with_image(spec: ServiceSpec) -> ServiceSpec:
    """Return ``spec`` with a placeholder for its image, unless the image is valid."""
    if spec.task.container is None:
        return attrs.evolve(spec, task=attrs.evolve(spec.task, container=ContainerSpec(IMAGE)))
    is_valid = is_image_reference(spec.task.container.image)
    return spec if is_valid else with_container(spec, image=IMAGE)


def _completed(spec: ServiceSpec, tx: Transaction, context: Context) -> ServiceSpec:
    """Create the objects that ``spec`` needs, and return it with their ids and with an image."""
    spec = with_image(spec)
    if spec.endpoint and any(map(is_ingress, spec.endpoint.ports)):  # noqa: SIM102
        if not context.leases.ingress(tx):
            control.run(tx, CreateNetwork(NetworkSpec(INGRESS, ingress=True)), context)
    if not spec.task.networks and not any(references(spec.task)):
        return spec
    drivers = {network.id: network.spec.driver for network in networks_of([spec])}
    for name in (config.target for config in spec.task.networks):
        if tx.network(name) is None and tx.by_name("network", name) is None:
            # The size of an unknown network is unknown too, so it gets a driver without addresses.
            tx.create(Network(name, NetworkSpec(name, driver=drivers.get(name, "bridge"))), GIVEN)
    for kind, _, name, _ in map(reference_parts, references(spec.task)):
        if tx.by_name(kind, name) is None:
            is_secret = kind == "secret"
            placeholder = (
                Secret(name, SecretSpec(name)) if is_secret else Config(name, ConfigSpec(name))
            )
            tx.create(placeholder, GIVEN)
    return with_chosen_versions(tx, spec, {})
