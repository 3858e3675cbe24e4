"""A simple reference scheduler: for each task, it examines every node and takes the best.

It caches nothing, and recomputes free resources and task counts from the list of all tasks. The
real scheduler must make exactly the same decisions.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable

from pyswarm.model.objects import Node, Task
from pyswarm.model.replace import replace
from pyswarm.model.resources import GenericResource, Resources
from pyswarm.model.states import Availability, NodeState, PublishMode, TaskState

ORDER = ("ready", "resources", "plugins", "constraints", "platform", "ports", "replicas")
SENTENCES = {
    "ready": "{} not available for new tasks",
    "resources": "insufficient resources on {}",
    "plugins": "missing plugin on {}",
    "constraints": "scheduling constraints not satisfied on {}",
    "platform": "unsupported platform on {}",
    "ports": "host-mode port already in use on {}",
    "replicas": "max replicas per node limit exceed",
}


class Reference:
    """All nodes and tasks, in order of creation."""

    def __init__(self) -> None:
        self.nodes: dict[str, Node] = {}
        self.tasks: dict[str, Task] = {}
        self.reserved: list[Task] = []  # a stand-in for each task that has reserved a node
        self.lines: set[object] = set()
        self.coming: list[str] = []  # the nodes that the current service has reserved so far
        self.ended: Callable[[Task], bool] = lambda task: False  # for questions about the future

    def on(self, node: Node) -> list[Task]:
        placed = [
            task
            for task in self.tasks.values()
            if TaskState.ASSIGNED <= task.state <= TaskState.RUNNING and not self.ended(task)
        ]
        return [task for task in (*placed, *self.reserved) if task.node_id == node.id]

    def active(self, node: Node, service: str | None = None) -> int:
        coming = self.coming.count(node.id) if service else 0
        return coming + sum(
            task.desired_state <= TaskState.COMPLETE and service in (None, task.service_id)
            for task in self.on(node)
        )

    def rejected_by(self, node: Node, task: Task) -> str | None:
        for name in ORDER:
            if not getattr(self, f"is_{name}")(node, task):
                return name
        return None

    def is_ready(self, node: Node, task: Task) -> bool:
        active = node.spec.availability is Availability.ACTIVE
        return active and node.state is NodeState.READY

    def free_generic(self, node: Node, kind: str) -> int | list[str]:
        assert node.description is not None
        offer = {g.kind: g for g in node.description.resources.generic}.get(kind)
        if offer is None:
            return 0
        held = [g for t in self.on(node) for g in t.assigned_generic if g.kind == kind]
        if offer.names:
            taken = [name for g in held for name in g.names]
            return [name for name in offer.names if name not in taken]
        numbered = {number for g in held for number in g.numbered}  # a reservation may overlap
        unnumbered = sum(g.count or len(g.names) for g in held if not g.numbered)
        return offer.count - len(numbered) - unnumbered

    def is_resources(self, node: Node, task: Task) -> bool:
        assert node.description is not None
        want, have = task.spec.resources.reservations, node.description.resources
        used = [t.spec.resources.reservations for t in self.on(node)]
        if want.nano_cpus and want.nano_cpus > have.nano_cpus - sum(r.nano_cpus for r in used):
            return False
        left = have.memory_bytes - sum(r.memory_bytes for r in used)
        if want.memory_bytes and want.memory_bytes > left:
            return False
        for need in want.generic:
            free = self.free_generic(node, need.kind)
            if need.count > (free if isinstance(free, int) else len(free)):
                return False
        return True

    def is_plugins(self, node: Node, task: Task) -> bool:
        driver = task.spec.log_driver
        if driver is None or node.description is None:
            return True
        logs = [p.name for p in node.description.plugins if p.type == "Log"]
        return not logs or driver.name in logs

    def is_constraints(self, node: Node, task: Task) -> bool:
        others = [other for other in self.on(node) if other.service_id != task.service_id]
        mine = task.spec.placement.constraints
        return all(self.holds(node, text, task, others) for text in mine) and not any(
            self.is_avoided(node, text, task, other)
            for other in others
            for text in other.spec.placement.constraints
        )

    def is_avoided(self, node: Node, text: str, task: Task, other: Task) -> bool:
        """Return whether placing ``task`` on the node would break a constraint of ``other``."""
        staying = [one for one in self.on(node) if one.desired_state <= TaskState.COMPLETE]
        beside = [one for one in staying if one.service_id != other.service_id]
        newcomer = replace(task, desired_state=TaskState.SHUTDOWN)  # counts only as a neighbour
        return self.holds(node, text, other, beside) and not self.holds(
            node, text, other, [*beside, newcomer]
        )

    def holds(self, node: Node, text: str, task: Task, others: list[Task]) -> bool:
        if " or " in text:
            return any(self.holds(node, part, task, others) for part in text.split(" or "))
        if text.startswith("services=="):
            active = [one for one in others if one.desired_state <= TaskState.COMPLETE]
            return text.removeprefix("services==") in [one.service_id for one in active]
        if text.startswith("services!="):
            return text.removeprefix("services!=") not in [one.service_id for one in others]
        if text == "node.labels.rack exists":
            return "rack" in node.spec.labels
        if text == "node.labels.zone in (a, b)":
            return node.spec.labels.get("zone") in ("a", "b")
        if text == "node.hostname not in (*-2)":
            return node.hostname != "host-2"
        equal = "==" in text
        key, value = text.split("==" if equal else "!=")
        assert node.description is not None
        if key.startswith("node.labels."):
            actual = node.spec.labels.get(key.removeprefix("node.labels."), "")
        elif key == "node.ip":
            inside = ipaddress.ip_address(node.addr) in ipaddress.ip_network(value)
            return inside == equal
        else:
            places = {
                "node.id": node.id,
                "node.hostname": node.description.hostname,
                "node.role": str(node.role),
            }
            actual = places[key]
        return (actual.lower() == value.lower()) == equal

    def is_platform(self, node: Node, task: Task) -> bool:
        assert node.description is not None
        wanted = task.spec.placement.platforms
        return not wanted or any(p.os == node.description.platform.os for p in wanted)

    def ports(self, task: Task) -> list[tuple[object, int]]:
        ports = task.endpoint.ports if task.endpoint else ()
        return [(p.protocol, p.published_port) for p in ports if p.publish_mode is PublishMode.HOST]

    def is_ports(self, node: Node, task: Task) -> bool:
        used = [port for t in self.on(node) for port in self.ports(t)]
        return not any(port in used for port in self.ports(task))

    def is_replicas(self, node: Node, task: Task) -> bool:
        limit = task.spec.placement.max_replicas
        return not limit or self.active(node, task.service_id) < limit

    def failures(self, node: Node, task: Task, now: float) -> int:
        number = sum(
            t.state in (TaskState.FAILED, TaskState.REJECTED)
            and t.node_id == node.id
            and t.slot != 0
            and (t.service_id, t.spec_version) == (task.service_id, task.spec_version)
            and t.status_at > now - 300
            for t in self.tasks.values()
        )
        return number if number >= 5 else 0

    def rank(self, node: Node, task: Task, now: float) -> tuple[int, ...]:
        """Return a sort key: tasks per spread branch, then failures, task counts and node order."""
        key: list[int] = []
        same: list[Node] = list(self.nodes.values())
        for preference in task.spec.placement.preferences:
            label = preference.spread.removeprefix("node.labels.")
            mine = node.spec.labels.get(label, "")
            same = [n for n in same if n.spec.labels.get(label, "") == mine]
            key.append(sum(self.active(n, task.service_id) for n in same))
        key.append(self.failures(node, task, now))
        key += [self.active(node, task.service_id), self.active(node)]
        return (*key, list(self.nodes).index(node.id))

    def claim(self, node: Node, task: Task) -> tuple[GenericResource, ...]:
        claimed = []
        for need in task.spec.resources.reservations.generic:
            free = self.free_generic(node, need.kind)
            if isinstance(free, int):
                held = [n for t in self.on(node) for g in t.assigned_generic for n in g.numbered]
                numbers = [str(n) for n in range(need.count + len(held)) if str(n) not in held]
                numbered = tuple(numbers[: need.count])
                claimed.append(GenericResource(need.kind, need.count, numbered=numbered))
            else:
                claimed.append(GenericResource(need.kind, names=tuple(free[: need.count])))
        return tuple(claimed)

    def waiting(self) -> list[Task]:
        return [
            task
            for task in self.tasks.values()
            if task.state is TaskState.PENDING and task.desired_state <= TaskState.COMPLETE
        ]

    def schedule(self, now: float) -> None:
        """Place tasks in order, those bound to a node first, and explain the ones that remain."""
        self.reserved, self.lines = [], set()
        places = list(self.nodes)
        bound = [task for task in self.waiting() if task.node_id in self.nodes]
        bound.sort(key=lambda t: (t.created_at, places.index(t.node_id), t.id))
        reasons = {}
        for task in bound:
            node = self.nodes[task.node_id]
            if self.rejected_by(node, task) is None:
                self.assign(task, node, now)
            else:
                reasons[task.id] = self.reason([node], task)
                self.reserve([task], [node], now)
        queue = [task for task in self.waiting() if not task.node_id]
        queue.sort(key=lambda t: (t.created_at, t.service_id, t.slot, t.id))
        while queue:
            task = queue[0]
            if fit := [n for n in self.nodes.values() if self.rejected_by(n, task) is None]:
                self.assign(queue.pop(0), min(fit, key=lambda n: self.rank(n, task, now)), now)
            else:
                group = [one for one in queue if one.service_id == task.service_id]
                self.reserve(group, list(self.nodes.values()), now)
                queue = [one for one in queue if one not in group]
        for task in self.waiting():
            if not task.node_id:
                everybodys = self.reserved  # a service's own reservations do not block it
                self.reserved = [
                    one for one in everybodys if one.service_id != task.service_id or not one.slot
                ]
                text = self.reason(list(self.nodes.values()), task)
                self.reserved = everybodys
                reasons[task.id] = f"no suitable node ({text})" if text else "no suitable node"
            elif task.id not in reasons:
                self.tasks[task.id] = task = replace(task, reserved_on="")
            if reasons.get(task.id, task.err) != task.err:
                self.tasks[task.id] = replace(task, err=reasons[task.id], status_at=now)

    def reserve(self, group: list[Task], nodes: list[Node], now: float) -> None:
        """Reserve the room of stopping tasks; or, for the first task, the room of later work."""
        first, found = group[0], {}

        def take(task: Task, node: Node | None) -> bool:
            if node is None or task.id in found or self.rejected_by(node, task) is not None:
                return False
            units, found[task.id] = self.claim(node, task), node.id
            changes = {"desired_state": TaskState.SHUTDOWN, "assigned_generic": units}
            self.reserved.append(replace(task, node_id=node.id, **changes))
            self.coming.append(node.id)
            return True

        def is_stopping(task: Task) -> bool:
            return task.desired_state > TaskState.COMPLETE

        def is_later_work(task: Task) -> bool:
            is_rival = task.slot and task.service_id != first.service_id
            holds = task.spec.resources.reservations != Resources() or self.ports(task)
            return is_stopping(task) or bool(
                is_rival and holds and task.created_at > first.created_at
            )

        by_shortage = sorted(nodes, key=lambda node: self.shortage(node, first))
        self.ended = is_stopping
        for task in group:
            take(task, self.nodes.get(task.reserved_on))
        for task in group:
            fit = [node for node in nodes if self.rejected_by(node, task) is None]
            take(task, min(fit, key=lambda node: self.rank(node, task, now), default=None))
        self.ended = is_later_work
        is_unique = first.node_id or first.spec.placement.max_replicas
        if not found and (is_unique or self.line(first) not in self.lines):
            candidates = (self.nodes.get(first.reserved_on), *by_shortage)
            if any(take(first, node) for node in candidates) and not is_unique:
                self.lines.add(self.line(first))
        self.ended, self.coming = lambda task: False, []
        for task in group:
            self.tasks[task.id] = replace(task, reserved_on=found.get(task.id, ""))

    def line(self, task: Task) -> object:
        """Of the tasks with equal needs, only the first one reserves the room of later work."""
        spec, name = task.spec, task.service_id
        texts = [text for t in self.tasks.values() for text in t.spec.placement.constraints]
        own = any("services" in text for text in spec.placement.constraints)
        is_constrained = own or any(text.endswith(f"={name}") for text in texts)
        needs = (spec.resources, spec.placement.constraints, spec.placement.platforms)
        return (*needs, spec.log_driver, tuple(self.ports(task)), is_constrained and name)

    def shortage(self, node: Node, task: Task) -> float:
        assert node.description is not None
        want, have = task.spec.resources.reservations, node.description.resources
        used = [t.spec.resources.reservations for t in self.on(node)]
        lacking = 0.0
        for kind in ("nano_cpus", "memory_bytes"):
            if getattr(want, kind) and (total := getattr(have, kind)):
                free = total - sum(getattr(one, kind) for one in used)
                lacking += max(getattr(want, kind) - free, 0) / total
        for need, offer in zip(want.generic, have.generic, strict=False):
            units = self.free_generic(node, need.kind)
            free = units if isinstance(units, int) else len(units)
            lacking += max(need.count - free, 0) / (offer.count or len(offer.names))
        return lacking

    def assign(self, task: Task, node: Node, now: float) -> None:
        confirmed = "scheduler confirmed task can run on preassigned node"
        self.tasks[task.id] = replace(
            task,
            node_id=node.id,
            state=TaskState.ASSIGNED,
            message=confirmed if task.node_id else "scheduler assigned task to node",
            err="",
            reserved_on="",
            status_at=now,
            assigned_generic=self.claim(node, task),
        )

    def reason(self, nodes: list[Node], task: Task) -> str:
        found = [self.rejected_by(node, task) for node in nodes]
        numbers = [(name, found.count(name)) for name in ORDER if name in found]
        numbers.sort(key=lambda pair: -pair[1])
        return "; ".join(
            SENTENCES[name].format("1 node" if n == 1 else f"{n} nodes") for name, n in numbers
        )
