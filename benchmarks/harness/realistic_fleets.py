"""Seeded fleets that resemble a company's swarm, each with its next release.

A fleet has 6 to 60 nodes of up to three types in three zones. Its 5 to 30 services reserve 20 to
85 % of the CPUs or the memory, whichever is scarcer. Every task is placed.
"""

from __future__ import annotations

from random import Random
from typing import Any, NamedTuple

from pyswarm import ServiceSpec, service_spec
from pyswarm.scheduler import NodeInfo, TaskGroup, Weighted
from pyswarm.testing import placement

Keys = dict[str, Any]
Named = dict[str, Keys]  # the keywords of nodes or services, by name

MACHINES = {  # CPUs and gigabytes
    "general": [(4, 16), (8, 32), (8, 32), (16, 64)],
    "compute": [(8, 16), (16, 32)],
    "memory": [(8, 64), (16, 128)],
}
SIZES = [  # CPUs and megabytes
    *[(0.1, 128), (0.25, 256), (0.25, 512), (0.5, 512), (0.5, 1024), (0.5, 2048)],
    *[(1, 1024), (1, 2048), (1, 4096), (2, 4096)],
]
ZONES = ["spread=node.labels.zone"]
TASKS_MAX = 400


class Sample(NamedTuple):
    fleet: placement.Fleet
    release: list[ServiceSpec]
    load: float


class Cheapest:
    name = "cheapest"

    def score(self, node: NodeInfo, group: TaskGroup) -> float:
        return float(node.labels["price"])


def no_state_on_spot_nodes(node: NodeInfo, group: TaskGroup) -> bool:
    """A filter that reads only the node and the service."""
    return not (group.service_name.startswith("db") and node.labels.get("spot") == "yes")


def no_worker_beside_database(node: NodeInfo, group: TaskGroup) -> bool:
    """A filter that reads the tasks of the node."""
    return group.service_name != "app0" or all(
        task.service_name != "db0" for task in node.tasks.values()
    )


def generate(seed: int, *, has_priorities: bool = False) -> Sample:
    """With ``has_priorities``, the databases, the GPU service and the global agents preempt the
    other services, as a careful operator would arrange."""
    rng = Random(seed)
    wanted = rng.uniform(0.2, 0.85)
    while True:
        nodes = _nodes(rng)
        count = rng.randint(5, min(30, 6 + len(nodes)))
        services = _infrastructure(rng, nodes)
        _add_applications(rng, nodes, services, count, wanted)
        options, load = _plugins(rng, services), _load(nodes, services)
        tasks = sum(keys.get("replicas", 0) for keys in services.values())
        if load > wanted + 0.05 or tasks > TASKS_MAX:
            continue
        for name in services if has_priorities else ():
            if name.startswith(("db", "model", "agent")):
                services[name]["priority"] = 1000
        machines = [placement.node(name, **keys) for name, keys in nodes.items()]
        specs = [_spec(name, keys, "app:1") for name, keys in services.items()]
        fleet = placement.fleet(machines, specs, **options).settled()
        if not fleet.missing:
            return Sample(fleet, _release(rng, services), load)


def _nodes(rng: Random) -> Named:
    per_zone = rng.choice([2, 2, 3, 3, 3, 4, 4, 5, 5, 6, 8, 10, 14, 20])
    special = rng.sample(["compute", "memory"], min(rng.choice([0, 1, 1, 2]), per_zone - 1))
    kinds = ["general", *special]
    shapes = {kind: rng.choice(MACHINES[kind]) for kind in kinds}
    kinds += rng.choices(kinds, [3, 1, 1][: len(kinds)], k=per_zone - len(kinds))
    has_gpus = per_zone >= 4 and rng.random() < 0.2
    nodes: Named = {}
    for zone in "abc":
        for index, kind in enumerate(kinds):
            cpus, gigabytes = shapes[kind]
            price, spot = cpus * 3 + gigabytes // 2, "yes" if index % 4 == 3 else "no"
            nodes[f"{zone}{index + 1}"] = {
                "role": "worker" if index else "manager",
                "cpus": cpus,
                "memory": gigabytes << 30,
                "labels": {"zone": zone, "type": kind, "price": price, "spot": spot},
                "generic": {"gpu": 4} if has_gpus and index == per_zone - 1 else {},
            }
    return nodes


def _infrastructure(rng: Random, nodes: Named) -> Named:
    """Return the global agents, the databases, a service with GPUs and a job."""
    services: Named = {}
    for i in range(rng.choice([0, 1, 1, 2])):
        size = _size(rng.choice([0.1, 0.25]), rng.choice([128, 256]))
        services[f"agent{i}"] = {"mode": "global", **size}
    is_large = len(nodes) >= 9
    has_large_nodes = is_large and min(keys["cpus"] for keys in nodes.values()) >= 8
    memory_nodes = sum(keys["labels"]["type"] == "memory" for keys in nodes.values())
    for i in range(rng.choice([0, 1, 1, 2] if is_large else [0, 1])):
        cpus = rng.choice([1, 2, 2, 4] if has_large_nodes else [1, 1, 2])
        keys = services[f"db{i}"] = _size(cpus, cpus * rng.choice([2048, 4096]))
        keys |= {"replicas": 3, "max_replicas_per_node": 1, "preferences": ZONES, "constraints": []}
        if memory_nodes >= 6 and rng.random() < 0.7:
            keys["constraints"].append("node.labels.type==memory")
        if i and rng.random() < 0.6:
            keys["constraints"].append("services!=db0")
        if rng.random() < 0.5:
            keys["max_unavailable"] = 1
    if any(keys["generic"] for keys in nodes.values()):
        services["model"] = {"replicas": rng.randint(2, 7), "generic": {"gpu": 1}}
        services["model"] |= _size(0.5, 2048)
    if rng.random() < 0.2:
        services["job"] = {"mode": "replicated-job", "replicas": rng.choice([1, 1, 4])}
        services["job"] |= _size(0.5, 512)
    return services


def _add_applications(rng: Random, nodes: Named, services: Named, count: int, load: float) -> None:
    """Add services up to a total of ``count``, and scale them until they reserve ``load``."""
    cpus = [keys["cpus"] for keys in nodes.values()]
    has_priorities, has_start_first = rng.random() < 0.25, rng.random() < 0.6
    apps = []
    for i in range(max(count - len(services), 3)):
        keys = services[f"app{i}"] = _size(*rng.choice(SIZES[3:] if sum(cpus) > 150 else SIZES))
        keys["replicas"] = rng.choice([1, 2, 2])
        if rng.random() < 0.6:
            keys["preferences"] = ZONES
        if rng.random() < 0.1 and i > 2:
            keys["constraints"] = ["node.role==worker"]
        if rng.random() < 0.15:
            keys["max_unavailable"] = rng.choice([1, "25%"])
        if has_start_first and rng.random() < 0.5:
            keys["update_order"] = "start-first"
        if rng.random() < 0.3:
            keys["update_parallelism"] = 2
        if has_priorities and rng.random() < 0.3:
            keys["priority"] = rng.choice([100, 100, -10])
        apps.append(keys)
    # A few services have most of the replicas. A large fleet runs larger tasks, not only more.
    weights = [1 / (rank + 1) for rank in range(len(apps))]
    while _load(nodes, services) < load:
        keys = rng.choices(apps, weights)[0]
        is_small = keys["reserve_cpu"] <= min(cpus) / 8 and keys["reserve_memory"] <= 4096
        if is_small and keys["replicas"] >= max(12, len(nodes) // 2):
            keys["replicas"] //= 2
            keys |= _size(2 * keys["reserve_cpu"], 2 * keys["reserve_memory"])
        keys["replicas"] += 1


def _plugins(rng: Random, services: Named) -> Keys:
    options: Keys = {}
    if (dice := rng.random()) < 0.1:
        options["filters"] = [no_state_on_spot_nodes]
    elif dice < 0.18 and "db0" in services:
        options["filters"] = [no_worker_beside_database]
    if rng.random() < 0.12:
        options["strategy"] = rng.choice(["binpack", Weighted((Cheapest(), 1), ("spread", 0.5))])
    return options


def _release(rng: Random, services: Named) -> list[ServiceSpec]:
    """Return new versions of about a third of the services, some of which change in size."""
    release = []
    for name, old in services.items():
        if name in ("job", "app1") or rng.random() < 0.3:
            keys = dict(old)
            if name.startswith("app") and rng.random() < 0.3:
                keys[rng.choice(["reserve_cpu", "reserve_memory"])] *= rng.choice([0.5, 1.25, 1.5])
            release.append(_spec(name, keys, "app:2"))
    return release


def _load(nodes: Named, services: Named) -> float:
    def reserved(key: str) -> float:
        return sum(keys.get("replicas", len(nodes)) * keys[key] for keys in services.values())

    cpus = sum(keys["cpus"] for keys in nodes.values())
    megabytes = sum(keys["memory"] >> 20 for keys in nodes.values())
    return max(reserved("reserve_cpu") / cpus, reserved("reserve_memory") / megabytes)


def _size(cpus: float, megabytes: float) -> Keys:
    return {"reserve_cpu": cpus, "reserve_memory": megabytes}


def _spec(name: str, keys: Keys, image: str) -> ServiceSpec:
    memory = f"{int(keys['reserve_memory'])}m"
    return service_spec(name, image=image, **{**keys, "reserve_memory": memory})
