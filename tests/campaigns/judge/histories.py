"""Random histories. They are plain data, so that they can be printed and shrunk."""

import random
from collections.abc import Callable
from typing import NamedTuple

import attrs

from campaigns.judge.twins import TWINNED, TWINS, licensed
from pyswarm.model import TaskState
from pyswarm.scheduler import ready_node

FLOOD_TASKS = 90  # enough for a leader to park some


@attrs.frozen
class Machine:
    name: str
    cpus: int
    gigabytes: int
    gpus: int
    zone: str = ""
    is_tainted: bool = False
    state: str = "active"  # or drain, pause, down or gone

    def as_node(self):
        return ready_node(
            self.name,
            cpus=self.cpus,
            memory=f"{self.gigabytes}g",
            generic={"gpu": self.gpus} if self.gpus else {},
            labels={"zone": self.zone},
            taints=["spot"] if self.is_tainted else [],
            state="down" if self.state == "down" else "ready",
            availability=self.state if self.state in ("drain", "pause") else "active",
        )


@attrs.frozen(repr=False)
class Need:
    """What a service asks for."""

    cpus: int = 1
    replicas: int = 1
    mode: str = "replicated"
    gigabytes: int = 0
    gpus: float = 0
    port: int = 0
    priority: int = 0
    is_gang: bool = False
    is_sticky: bool = False
    budget: int = 0
    per_node: int = 0
    per_zone: int = 0
    zone: str = ""
    beside: str = ""
    avoids: str = ""
    likes: str = ""
    tolerates: bool = False
    spreads: bool = False
    has_volume: bool = False
    starts_first: bool = False
    team: str = "x"

    @property
    def is_job(self):
        return self.mode == "replicated-job"

    @property
    def is_global(self):
        return self.mode == "global"

    def settings(self):
        return attrs.asdict(self, filter=lambda field, value: value != field.default)

    def __repr__(self):
        return f"Need({', '.join(f'{key}={value!r}' for key, value in self.settings().items())})"

    def keywords(self, filter=""):
        if filter == "twins":  # the custom filters read these rules from labels
            labels = {name: str(getattr(self, name)) for name in TWINNED if getattr(self, name)}
            rest = attrs.evolve(self, **{name: getattr(Need(), name) for name in labels})
            if not self.is_global:  # a filter does not keep a global service from having a task
                return rest.keywords() | {"labels": {"team": self.team, **labels}}
        rules = {
            "node.labels.zone==": self.zone,
            "services==": self.beside,
            "services!=": self.avoids,
        }
        keys = {
            "image": "work",
            "env": {"CPUS": str(self.cpus)},  # tells the judge which update a task belongs to
            "reserve_cpu": self.cpus,
            "reserve_memory": self.gigabytes << 30,
            "mode": self.mode,
            "replicas": not self.is_global and self.replicas,
            "labels": {"team": self.team},
            "constraints": [rule + value for rule, value in rules.items() if value],
            "gang": self.is_gang,
            "sticky": self.is_sticky,
            "priority": self.priority,
            "max_unavailable": self.budget,
            "generic": self.gpus and {"gpu": self.gpus},
            "ports": self.port and [f"{self.port}:80@host"],
            "mounts": self.has_volume and ["{{.Service.Name}}:/data"],
            "max_replicas_per_node": self.per_node,
            "max_replicas_per": self.per_zone and {"zone": self.per_zone},
            "tolerations": self.tolerates and ["spot"],
            "affinities": self.likes and {f"node.labels.zone=={self.likes}": 10},
            "preferences": self.spreads and ["spread=node.labels.zone"],
            "restart_delay": 0.3,
        }
        if not self.is_job:
            order = "start-first" if self.starts_first else "stop-first"
            keys |= {"update_order": order, "update_monitor": 0.3}
        return {key: value for key, value in keys.items() if value}


class CustomFilter(NamedTuple):
    plugins: list[Callable]
    rule: Callable | None  # the same, if the judge states it as a rule about one node


FILTERS = {
    "label": CustomFilter(
        [lambda node, group: node.labels.get("zone") != "b" or group.service_labels["team"] == "x"],
        lambda machine, need, others: machine.zone != "b" or need.team == "x",
    ),
    "load": CustomFilter(
        [lambda node, group: len(node.tasks) < 3],
        lambda machine, need, others: len(others) < 3,
    ),
    "beside": CustomFilter(
        [
            lambda node, group: (
                group.service_labels["team"] == "x"
                or any(task.service_name == "s0" for task in node.tasks.values())
            )
        ],
        lambda machine, need, others: (
            need.team == "x"
            or any(task.service_name == "s0" and task.state > TaskState.PENDING for task in others)
        ),
    ),
    "twins": CustomFilter(TWINS, None),
    "licences": CustomFilter([licensed], None),
}


@attrs.frozen
class History:
    machines: tuple[Machine, ...]
    steps: tuple[tuple, ...]  # the name of a method of `Player`, and its arguments
    strategy: str = "spread"
    filter: str = ""

    @property
    def plugins(self):
        filters = FILTERS[self.filter].plugins if self.filter else []
        return {"strategy": self.strategy, "filters": filters}


OPTIONS = {  # for each feature: the field of `Need`, the share of services with it, and its values
    "gang": ("is_gang", 0.35, [True]),
    "priority": ("priority", 0.5, [-1, 1, 2]),
    "memory": ("gigabytes", 0.6, [1, 2, 3, 5]),
    "gpu": ("gpus", 0.4, [1, 1, 2]),
    "share": ("gpus", 0.3, [0.25, 0.5, 0.75]),
    "port": ("port", 0.25, [80, 81]),
    "volume": ("has_volume", 0.3, [True]),
    "sticky": ("is_sticky", 0.4, [True]),
    "budget": ("budget", 0.6, [1, 1, 2]),
    "per-node": ("per_node", 0.3, [1, 1, 2]),
    "per-zone": ("per_zone", 0.3, [1, 2]),
    "zone": ("zone", 0.3, "ab"),
    "taint": ("tolerates", 0.4, [True]),
    "affinity": ("likes", 0.3, "abc"),
    "spread": ("spreads", 0.3, [True]),
    "beside": ("beside", 0.2, ["s0", "s1"]),
    "avoid": ("avoids", 0.2, ["s0", "s1"]),
    "filter": ("team", 0.5, "y"),
    "update": ("starts_first", 0.5, [True]),
}
FEATURES = [*OPTIONS, "global", "flood", "nodes", "policy", "fail"]
FREQUENT = ("gang", "priority", "nodes")
BASIC_STEPS = {"service": 3, "job": 5, "end": 6, "remove": 1, "scale": 1}  # with their weights
FEATURE_STEPS = {"update": 3, "nodes": 4, "flood": 1, "taint": 1, "policy": 1, "fail": 1}


class Generator:
    """Each history uses only some features, so that those meet each other often."""

    def __init__(self, seed, without=()):
        self.rng = random.Random(seed)
        chosen = [name for name in FEATURES if self.chance(0.7 if name in FREQUENT else 0.4)]
        self.features = set(chosen) - set(without)
        self.machines, self.services, self.jobs = [], [], []

    def history(self, length=30):
        machines = tuple(self.machine() for _ in range(self.rng.randint(2, 4)))
        steps = []
        for _ in range(length):
            weights = BASIC_STEPS | {k: w for k, w in FEATURE_STEPS.items() if k in self.features}
            (kind,) = self.rng.choices(list(weights), list(weights.values()))
            if step := self.step(kind):
                steps += [step, ("rest",)] if self.chance(0.75) else [step]
        steps += [("rest",), ("elect",), ("wait",)]
        if self.chance(0.3):
            steps.append(("stream",))
        strategy = self.rng.choice(("spread", "spread", "binpack", "least-fragmentation"))
        custom = self.rng.choice(list(FILTERS)) if "filter" in self.features else ""
        return History(machines, tuple(steps), strategy, custom)

    def chance(self, probability):
        return self.rng.random() < probability

    def machine(self):
        choice = self.rng.choice
        self.machines.append(name := f"node-{len(self.machines) + 2}")
        return Machine(name, choice((4, 4, 8)), choice((4, 8)), choice((0, 2, 4)), choice("abc"))

    def need(self, name):
        choice = self.rng.choice
        keys = {"cpus": choice((1, 1, 1, 2, 2, 3, 4)), "replicas": choice((1, 1, 2, 2, 3, 4))}
        for feature, (field, share, values) in OPTIONS.items():
            if feature in self.features and self.chance(share):
                keys[field] = choice([value for value in values if value != name])
        return Need(**keys)

    def service(self):
        self.services.append(name := f"s{len(self.services)}")
        need = self.need(name)
        if "global" in self.features and self.chance(0.2):
            return name, Need(mode="global", priority=need.priority, zone=need.zone)
        return name, attrs.evolve(need, starts_first=need.starts_first and not need.port)

    def job(self):
        self.jobs.append(name := f"j{len(self.jobs):02}")
        only_for_services = {"is_sticky": False, "budget": 0, "starts_first": False}
        return name, attrs.evolve(self.need(name), mode="replicated-job", **only_for_services)

    def step(self, kind):
        rng, workloads = self.rng, self.services + self.jobs
        match kind:
            case "service":
                return "create", *self.service()
            case "job":
                return "create", *self.job()
            case "flood":
                self.features.remove("flood")
                name, need = self.job()
                if self.chance(0.4) and not need.is_gang:
                    return "create", name, attrs.evolve(need, replicas=FLOOD_TASKS)
                return "create", name, need, FLOOD_TASKS // need.replicas
            case "end":
                return "end_jobs", rng.randrange(100), rng.choice((1, 1, 2, 4))
            case "fail":
                return "fail", rng.randrange(100)
            case "remove" if workloads:
                return "remove", rng.choice(workloads)
            case "scale" if self.services:
                return "change", rng.choice(self.services), {"replicas": rng.randint(1, 4)}
            case "update" if self.services:
                return "change", rng.choice(self.services), {"cpus": rng.randint(1, 3)}
            case "policy" if workloads:
                changes = {"priority": rng.randint(-1, 2)}, {"tolerates": True}, {"team": "x"}
                return "change", rng.choice(workloads), rng.choice(changes)
            case "taint":
                return "change_node", rng.choice(self.machines), {"is_tainted": self.chance(0.6)}
            case "nodes" if self.chance(0.15):
                return "join", self.machine()
            case "nodes" if self.chance(0.2):
                return "change_node", rng.choice(self.machines), {"zone": rng.choice("abc")}
            case "nodes":
                state = rng.choice(["drain", "pause", "down", "gone"] + ["active"] * 4)
                return "change_node", rng.choice(self.machines), {"state": state}
        return None
