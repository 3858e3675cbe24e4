"""The placements that SwarmKit's rules allow, sampled at random.

SwarmKit visits nodes and branches in the random order of Go's maps, so one swarm has several
correct placements. :func:`outcomes` samples them. ``docker_placement.py`` attributes a difference
to chance only if both placements are among the samples.
"""

from __future__ import annotations

from collections import Counter
from random import Random

from pyswarm._core.store import Store
from pyswarm.model import Availability, Node, NodeState, ServiceSpec, TaskState
from pyswarm.scheduler.matching.constraint import Constraint

DRAWS = 400
"""The number of random orders to sample. It finds even the rare placements of four nodes in nine
branches."""


class Group:
    """The tasks of a new service, which are all alike."""

    def __init__(self, store: Store, spec: ServiceSpec, random: Random) -> None:
        self.spec, self.random = spec, random
        self.constraints = [Constraint.parse(one) for one in spec.task.placement.constraints]
        preferences = spec.task.placement.preferences
        self.levels = [one.spread.removeprefix("node.labels.") for one in preferences]
        self.own: Counter[str] = Counter()
        self.all: Counter[str] = Counter()
        self.cpus: Counter[str] = Counter()
        self.memory: Counter[str] = Counter()
        for task in store.tasks():
            if task.node_id and task.state <= TaskState.RUNNING:
                if task.desired_state <= TaskState.COMPLETE:
                    self.all[task.node_id] += 1
                self.cpus[task.node_id] += task.spec.resources.reservations.nano_cpus
                self.memory[task.node_id] += task.spec.resources.reservations.memory_bytes

    def fits(self, node: Node) -> bool:
        """Return whether the node can take another task."""
        needs, most = self.spec.task.resources.reservations, self.spec.task.placement.max_replicas
        assert node.description is not None
        has = node.description.resources
        return (
            node.state is NodeState.READY
            and node.spec.availability is Availability.ACTIVE
            and (not needs.nano_cpus or self.cpus[node.id] + needs.nano_cpus <= has.nano_cpus)
            and (
                not needs.memory_bytes
                or self.memory[node.id] + needs.memory_bytes <= has.memory_bytes
            )
            and all(one.matches(node) for one in self.constraints)
            and (not most or self.own[node.id] < most)
        )

    def assign(self, node: Node) -> None:
        needs = self.spec.task.resources.reservations
        self.own[node.id] += 1
        self.all[node.id] += 1
        self.cpus[node.id] += needs.nano_cpus
        self.memory[node.id] += needs.memory_bytes

    def rank(self, node: Node) -> tuple[int, int]:
        return self.own[node.id], self.all[node.id]

    # -- one level of preferences, and the nodes below the last

    def place(self, nodes: list[Node], count: int, level: int = 0) -> int:
        """Place up to ``count`` tasks, and return how many found a node."""
        if level == len(self.levels):
            return self.place_on([node for node in nodes if self.fits(node)], count)
        label = self.levels[level]
        branches: dict[str, list[Node]] = {}
        for node in nodes:
            branches.setdefault(node.spec.labels.get(label, ""), []).append(node)
        names, full, placed, moves = list(branches), dict[str, None](), 0, True
        while placed != count and len(full) != len(names) and moves:
            moves = False
            target, rest = divmod(count - placed, len(names) - len(full))
            self.random.shuffle(names)
            for name in names:
                wanted = target + (1 if rest else 0)
                if name in full or not wanted:
                    continue
                moves = True
                got = self.place(branches[name], wanted, level + 1)
                if got < wanted:
                    full[name] = None
                elif rest:
                    rest -= 1
                placed += got
        return placed

    def place_on(self, nodes: list[Node], count: int) -> int:
        """Even out the nodes' task counts, then continue round-robin."""
        self.random.shuffle(nodes)
        nodes.sort(key=self.rank)
        at, placed = 0, 0
        while placed < count and nodes:
            node = nodes[at % len(nodes)]
            self.assign(node)
            placed += 1
            following = nodes[(at + 1) % len(nodes)]
            if at + 1 >= len(nodes) or self.rank(following) < self.rank(node):
                at += 1
            tried = 0
            while tried < len(nodes) and not self.fits(nodes[at % len(nodes)]):
                at, tried = at + 1, tried + 1
            if tried == len(nodes):
                break
        return placed


Placement = tuple[tuple[str, int], ...]
"""The number of tasks by node. The key "" counts pending tasks."""


def outcomes(store: Store, spec: ServiceSpec, replicas: int, seed: int) -> set[Placement]:
    """Placements that dockerd may choose for a new service."""
    random, found = Random(seed), set[Placement]()
    for _ in range(DRAWS):
        group = Group(store, spec, random)
        placed = group.place(list(store.nodes()), replicas)
        found.add(as_placement(Counter({"": replicas - placed}) + group.own))
    return found


def as_placement(counts: Counter[str]) -> Placement:
    return tuple(sorted(counts.items()))
