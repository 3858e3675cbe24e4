"""Plan files: the nodes, services and tasks for a placement plan, in JSON or YAML.

:func:`parse_plan` takes plain data or a document from :func:`pyswarm._base.document.read_document`.
It raises :class:`~pyswarm.errors.InvalidArgument` for unknown fields, wrong units and duplicate
names, and the message gives the location (``plan.yaml:7: services[0].ports[1]: …``). Services are
built by :func:`~pyswarm.model.keywords.build.service_spec`, so each value means the same as
elsewhere. All keys but names are optional::

    {"nodes": [{"name", "id", "labels", "engine_labels", "cpus", "memory", "availability", "state",
                "role", "os", "arch", "addr", "plugins": ["Volume/NAME"], "generic": {"gpu": 2},
                "taints": [NAME], "graceful"}],
     "existing": [{"service", "node", "count", reservations, "generic", "ports"}],
     "services": [{"name", "replicas", "mode", "constraints", "preferences": ["spread=LABEL"],
                   "reserve_cpu", "reserve_memory", "generic", "max_replicas_per_node",
                   "ports": ["8500:80/tcp@host"], "platforms": ["linux/amd64"], "log_driver",
                   "volume_drivers": [NAME], "network_drivers": [NAME], "labels", "priority",
                   "gang", "sticky", "tolerations", "affinities": {CONSTRAINT: WEIGHT},
                   "max_replicas_per": {LABEL: N}, "max_unavailable", "update_order",
                   "update_parallelism"}],
     "strategy": "spread"}

A node offers only what the file lists: without ``cpus``, no task that reserves CPUs fits on it. A
generic resource of a node is a number or a list of names, and a generic resource of a task is a
number of units or a share of one unit, such as 0.25. An existing task has the reservations and
ports of its service, unless its entry overrides them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import Enum
from functools import partial
from typing import Any, TypedDict, TypeVar, Unpack

import attrs

from pyswarm._base.document import Place
from pyswarm.errors import InvalidArgument
from pyswarm.model.encoding.serializable import Json, to_json
from pyswarm.model.keywords.build import service_spec
from pyswarm.model.objects import Endpoint, Network, Node, NodeDescription, Plugin, Task
from pyswarm.model.parse import (
    parse_bytes,
    parse_cpus,
    parse_platform,
    parse_ports,
    parse_preference,
)
from pyswarm.model.resources import GenericResource, Platform, Resources
from pyswarm.model.settings.draining import GRACEFUL, drained, is_graceful
from pyswarm.model.settings.policies import TAINT_PREFIX, taint_name
from pyswarm.model.settings.shares import parse_reservation
from pyswarm.model.specs import (
    MODE_WORDS,
    Mount,
    NetworkSpec,
    NodeSpec,
    Preference,
    ServiceSpec,
    VolumeOptions,
)
from pyswarm.model.states import Availability, NodeState, Role, TaskState, UpdateOrder
from pyswarm.model.value import INT_MAX
from pyswarm.scheduler.matching.constraint import Constraint, parse_ip
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.shape import level_of
from pyswarm.scheduler.plan import Plan, plan
from pyswarm.scheduler.policy import check_policy
from pyswarm.scheduler.ranking.strategy import STRATEGIES

T = TypeVar("T")
E = TypeVar("E", bound=Enum)

# Tasks in one entry; far more than any swarm has, and half a gigabyte of memory.
COUNT_MAX = 1_000_000
DRIVER_NETWORK = "driver/"  # id prefix of the networks that stand for a driver
PLUGIN_KINDS = {"volume": "Volume", "network": "Network", "log": "Log"}


# -- readers of single values


def _count(place: Place) -> int:
    return place.number(COUNT_MAX)


def _parsed(place: Place, parse: Callable[[Any], T]) -> T:
    """Convert a value by a parser of the model, which rejects values of other types itself."""
    return place.parse(parse)


def _amount(parse: Callable[[Any], int]) -> Callable[[Place], int]:
    def read(place: Place) -> int:
        amount = place.parse(parse)
        if not 0 <= amount <= INT_MAX:
            raise place.wrong("a non-negative amount that fits in 64 bits")
        return amount

    return read


def _checked(read: Callable[[Place], Any]) -> Callable[[Place], Any]:
    """Return a reader that checks a value with ``read`` and returns it unchanged."""

    def check(place: Place) -> Any:
        read(place)
        return place.plain

    return check


def _each(read: Callable[[Place], T]) -> Callable[[Place], tuple[T, ...]]:
    return lambda place: tuple(read(item) for item in place.items())


def _word(*words: str) -> Callable[[Place], str]:
    return lambda place: place.word(*words)


def _member(cls: type[E]) -> Callable[[Place], E]:
    members = {str(member): member for member in cls}
    return lambda place: members[place.word(*members)]


def _offer(place: Place) -> tuple[GenericResource, ...]:
    """Return the generic resources of a node: numbers, or lists of names."""
    resources = []
    for kind, amount in sorted(place.pairs().items()):
        if not isinstance(amount.value, list | tuple):
            resources.append(GenericResource(kind, _count(amount)))
            continue
        names = amount.texts()
        if not names or len(dict.fromkeys(names)) != len(names):
            raise amount.wrong("a number or a list of different names")
        resources.append(GenericResource(kind, names=names))
    return tuple(resources)


def _reservation(place: Place) -> tuple[GenericResource, ...]:
    """Return the generic resources that a task reserves: whole units, or a share of one."""
    resources = []
    for kind, amount in sorted(place.pairs().items()):
        if isinstance(amount.plain, float | str) and "." in str(amount.plain):
            need = amount.parse(partial(parse_reservation, kind))
        else:
            need = GenericResource(kind, _count(amount))
        if not need.thousandths and not 0 < need.count <= COUNT_MAX:
            raise amount.wrong("a number of units from 1 on, or a share such as 0.25")
        resources.append(need)
    return tuple(resources)


def _constraint(place: Place) -> str:
    text = place.text()
    place.parse(lambda _: Constraint.parse(text))
    return text


def _preference(place: Place) -> Preference:
    preference = _parsed(place, parse_preference)
    if level_of(preference) is None:
        raise place.wrong("spread=node.labels.KEY or spread=engine.labels.KEY")
    return preference


def _plugin(place: Place) -> Plugin:
    kind, _, name = place.text().partition("/")
    if kind.lower() not in PLUGIN_KINDS or not name:
        raise place.wrong("a plugin: Volume/NAME, Network/NAME or Log/NAME")
    return Plugin(PLUGIN_KINDS[kind.lower()], name)


def _address(place: Place) -> str:
    """Parse an address; a port or prefix length, which some tools print, is dropped."""
    text = place.text().strip()
    if parse_ip(text) is None:
        for host in (text.rpartition("/")[0], text.rpartition(":")[0].strip("[]")):
            if parse_ip(host) is not None:
                return host
    return text


TASK_KEYS: dict[str, Callable[[Place], Any]] = {
    "reserve_cpu": _checked(_amount(parse_cpus)),
    "reserve_memory": _checked(_amount(parse_bytes)),
    "generic": _reservation,
    "ports": lambda place: [port for item in place.items() for port in _parsed(item, parse_ports)],
}
EXISTING_KEYS: dict[str, Callable[[Place], Any]] = {
    "service": Place.text,
    "node": Place.text,
    "count": _count,
    **TASK_KEYS,
}
SERVICE_KEYS: dict[str, Callable[[Place], Any]] = {
    "name": Place.text,
    "replicas": _count,
    "mode": _word(*MODE_WORDS.values()),
    "constraints": _each(_constraint),
    "preferences": _each(_preference),
    "max_replicas_per_node": _count,
    "platforms": _each(lambda place: _parsed(place, parse_platform)),
    "log_driver": Place.text,
    "volume_drivers": Place.texts,
    "network_drivers": Place.texts,
    "labels": Place.labels,
    "priority": Place.text,
    "gang": Place.flag,
    "sticky": Place.flag,
    "tolerations": Place.texts,
    "affinities": Place.labels,
    "max_replicas_per": Place.labels,
    "max_unavailable": Place.text,
    "update_order": _member(UpdateOrder),
    "update_parallelism": _count,
    **TASK_KEYS,
}
NODE_KEYS: dict[str, Callable[[Place], Any]] = {
    "name": Place.text,
    "id": Place.text,
    "labels": Place.labels,
    "engine_labels": Place.labels,
    "cpus": _amount(parse_cpus),
    "memory": _amount(parse_bytes),
    "availability": _member(Availability),
    "graceful": Place.flag,
    "state": _member(NodeState),
    "role": _member(Role),
    "os": Place.text,
    "arch": Place.text,
    "addr": _address,
    "plugins": _each(_plugin),
    "taints": _each(lambda place: TAINT_PREFIX + _parsed(place, taint_name)),
    "generic": _offer,
}
TOP_KEYS: dict[str, Callable[[Place], Any]] = {
    "nodes": Place.items,
    "existing": Place.items,
    "services": Place.items,
    "strategy": _word(*STRATEGIES),
}


LabelValue = str | int | bool


class NodeKeys(TypedDict, total=False):
    """The keywords that describe a node: the keys of a node in a plan file."""

    id: str
    labels: Mapping[str, LabelValue]
    engine_labels: Mapping[str, LabelValue]
    cpus: float | str
    memory: int | str
    availability: str
    graceful: bool
    state: str
    role: str
    os: str
    arch: str
    addr: str
    plugins: Sequence[str]
    generic: Mapping[str, int | Sequence[str]]
    taints: Sequence[str]


# -- the file


@attrs.frozen
class PlanInput:
    """The contents of a plan file."""

    nodes: tuple[Node, ...]
    services: tuple[ServiceSpec, ...]
    existing: tuple[Task, ...] = ()
    networks: tuple[Network, ...] = ()
    strategy: str = "spread"

    @property
    def has_graceful_drain(self) -> bool:
        """Whether an existing task is on a node that is being drained gracefully."""
        graceful = {node.id: None for node in self.nodes if is_graceful(node)}
        return any(task.node_id in graceful for task in self.existing)

    def run(self, *, now: float = 0.0) -> Plan:
        """Place the services. Raises ``InvalidArgument`` if there is a graceful drain, which takes
        several steps that the scheduler cannot follow alone."""
        if self.has_graceful_drain:
            raise InvalidArgument(
                "the scheduler alone cannot plan a graceful drain",
                hint="load the file as a fleet, with pyswarm.testing.placement",
            )
        return plan(
            self.nodes,
            self.services,
            existing=self.existing,
            networks=self.networks,
            now=now,
            strategy=STRATEGIES[self.strategy],
        )


def plan_to_dict(plan: Plan) -> dict[str, Json]:
    """Convert a plan to plain data: ``counts`` by service and node, ``pending`` and ``lost``."""
    return {
        "counts": {service: to_json(plan.counts(service)) for service in plan.services},
        "pending": [
            {"service": service, "count": count, "reason": reason}
            for service, count, reason in plan.pending_counts()
        ],
        "lost": [
            {"service": service, "node": node, "count": count, "reason": reason}
            for service, node, count, reason in plan.lost_counts()
        ],
    }


def networks_of(services: Iterable[ServiceSpec]) -> tuple[Network, ...]:
    """Return one network for each of the ``network_drivers`` of services from a plan file."""
    networks: dict[str, Network] = {}
    for spec in services:
        for config in spec.task.networks:
            if config.target.startswith(DRIVER_NETWORK):
                driver = config.target.removeprefix(DRIVER_NETWORK)
                networks[config.target] = Network(config.target, NetworkSpec(driver, driver=driver))
    return tuple(networks.values())


def parse_plan(data: object, where: str = "plan") -> PlanInput:
    """Parse a plan document. ``where`` is its name in error messages."""
    top = Place(data, where).fields(TOP_KEYS)
    nodes: dict[str, Node] = {}
    infos: dict[str, NodeInfo] = {}  # by name and by id
    for place in top.get("nodes", ()):
        node = _node(place)
        if node.id in nodes or node.hostname in infos:
            raise place.refuse(f"node {node.hostname!r} is defined twice")
        nodes[node.id] = node
        infos[node.id] = infos[node.hostname] = NodeInfo(len(nodes), node, 0)
    services: dict[str, ServiceSpec] = {}
    for place in top.get("services", ()):
        spec = _service(place)
        if spec.name in services:
            raise place.refuse(f"service {spec.name!r} is defined twice")
        services[spec.name] = spec
    existing: list[Task] = []
    for place in top.get("existing", ()):
        existing += _existing(place, infos, services, len(existing))
    networks = networks_of(services.values())
    strategy = top.get("strategy", "spread")
    return PlanInput(
        tuple(nodes.values()), tuple(services.values()), tuple(existing), networks, strategy
    )


def ready_node(name: str, **keys: Unpack[NodeKeys]) -> Node:
    """Return a node that accepts tasks, as in ``ready_node("a", cpus=4, memory="8g")``."""
    (node,) = parse_plan({"nodes": [{"name": name, **keys}]}, f"node {name!r}").nodes
    return node


def _fields(
    place: Place, readers: Mapping[str, Callable[[Place], Any]], *needed: str
) -> dict[str, Any]:
    fields = place.fields(readers)
    for key in needed:
        if key not in fields:
            raise place.refuse(f"{key!r} is missing")
    return fields


def _node(place: Place) -> Node:
    given = _fields(place, NODE_KEYS, "name")
    role = given.get("role", Role.WORKER)
    offer = Resources(given.get("cpus", 0), given.get("memory", 0), given.get("generic", ()))
    spec = NodeSpec(
        labels={**given.get("labels", {}), **dict.fromkeys(given.get("taints", ()), "true")},
        desired_role=role,
        availability=given.get("availability", Availability.ACTIVE),
    )
    if given.get("graceful"):
        if spec.availability is not Availability.DRAIN:
            raise place.at("graceful").refuse("a graceful drain needs the availability drain")
        spec = drained(spec, GRACEFUL)
    return Node(
        id=given.get("id", given["name"]),
        spec=spec,
        role=role,
        state=given.get("state", NodeState.READY),
        addr=given.get("addr", ""),
        description=NodeDescription(
            hostname=given["name"],
            platform=Platform(given.get("os", "linux"), given.get("arch", "x86_64")),
            resources=offer,
            engine_labels=given.get("engine_labels", {}),
            plugins=given.get("plugins", ()),
        ),
    )


def _existing(
    place: Place, infos: Mapping[str, NodeInfo], services: Mapping[str, ServiceSpec], number: int
) -> list[Task]:
    """Return the running tasks of one entry."""
    given = _fields(place, EXISTING_KEYS, "service", "node")
    name, count = given.pop("service"), given.pop("count", 1)
    info = infos.get(node := given.pop("node"))
    if info is None:
        raise place.at("node").refuse(f"there is no node {node!r}")
    spec = _existing_spec(service_spec(name, **given), given, services.get(name))
    reserved = spec.task.resources.reservations.generic
    tasks = []
    for slot in range(number + 1, number + count + 1):
        if not info.has(reserved):
            raise place.refuse(f"node {info.name!r} does not have enough {reserved[0].kind!r}")
        task = Task(
            id=f"{name}.{slot}.existing",
            service_id=name,
            service_name=name,
            service_labels=spec.labels,
            spec=spec.task,
            spec_version=1,
            slot=slot,
            node_id=info.id,
            state=TaskState.RUNNING,
            assigned_generic=info.claim(reserved),
            endpoint=Endpoint(spec.endpoint, spec.endpoint.ports) if spec.endpoint else None,
        )
        if reserved:  # info.has() checks only generic resources
            info.add(task)
        tasks.append(task)
    return tasks


def _existing_spec(
    entry_spec: ServiceSpec, given: Mapping[str, object], service: ServiceSpec | None
) -> ServiceSpec:
    """Return the spec of existing tasks: the spec of their service, with the keys in ``given``
    taken from ``entry_spec``."""
    if service is None:
        return entry_spec
    fields = {"reserve_cpu": "nano_cpus", "reserve_memory": "memory_bytes", "generic": "generic"}
    reserved, resources = entry_spec.task.resources.reservations, service.task.resources
    stated = {field: getattr(reserved, field) for key, field in fields.items() if key in given}
    resources = attrs.evolve(resources, reservations=attrs.evolve(resources.reservations, **stated))
    task = attrs.evolve(service.task, resources=resources)
    return attrs.evolve(
        service, task=task, endpoint=(entry_spec if "ports" in given else service).endpoint
    )


def _service(place: Place) -> ServiceSpec:
    given = _fields(place, SERVICE_KEYS, "name")
    volumes = given.pop("volume_drivers", ())
    networks = given.pop("network_drivers", ())
    given["mounts"] = [
        Mount(f"/{driver}", volume=VolumeOptions(driver=driver)) for driver in volumes
    ]
    given["networks"] = [f"{DRIVER_NETWORK}{driver}" for driver in networks]
    try:
        spec = service_spec(image=given["name"], **given)
        check_policy(spec)
    except InvalidArgument as error:
        raise place.refuse(error.message, error.hint) from None
    return spec
