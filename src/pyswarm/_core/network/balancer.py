"""Load balancing by least connections, with round robin among equals.

An unreachable task enters a cooldown, during which it gets connections only if all other tasks are
in a cooldown too. The cooldown of an unreachable node applies to all of its tasks.
"""

from collections.abc import Collection, Iterable

from pyswarm._base.env import Rng
from pyswarm._core.network.forwarding import Target


class Balancer:
    """The targets of one published port, and how many connections this node has to each."""

    def __init__(
        self,
        targets: Iterable[Target] = (),
        rng: Rng | None = None,
        resting_nodes: dict[str, float] | None = None,
    ) -> None:
        self._node_cooldowns = {} if resting_nodes is None else resting_nodes
        """The end of each unreachable node's cooldown. The balancers of one node share it."""
        self._rng = rng
        """Chooses each new target's position in the round-robin order; without it, a target is
        added last. All nodes learn of tasks in the same order, and must not all send their next
        client to the same task."""
        self._targets: dict[str, Target] = {}
        self._counts: dict[str, int] = {}
        """The number of connections to each task. It includes former targets until their last
        connection has ended."""
        self._cooldowns: dict[str, float] = {}  # task → end of its cooldown
        self.use(targets)

    def use(self, targets: Iterable[Target]) -> None:
        """Choose among these targets from now on. Existing connections stay."""
        wanted = {target.task_id: target for target in targets}
        order = [id for id in self._targets if id in wanted]
        for id in wanted:
            if id not in self._targets:
                position = len(order) if self._rng is None else self._rng.below(len(order) + 1)
                order.insert(position, id)
        self._targets = {id: wanted[id] for id in order}

    @property
    def targets(self) -> tuple[Target, ...]:
        """The current targets, next in turn first."""
        return tuple(self._targets.values())

    def connections(self, task_id: str) -> int:
        """Return the number of connections from this node to a task."""
        return self._counts.get(task_id, 0)

    def choose(self, without: Collection[str] = (), now: float = 0.0) -> Target | None:
        """Return the next target and count a connection to it. ``without`` names tasks to skip."""
        if self._cooldowns:
            self._cooldowns = {id: until for id, until in self._cooldowns.items() if until > now}
        cooling_down: Collection[str] = self._cooldowns
        if nodes := self._node_cooldowns:
            for id in [id for id, until in nodes.items() if until <= now]:
                del nodes[id]
            cooling_down = {
                *cooling_down,
                *(id for id, target in self._targets.items() if target.node_id in nodes),
            }
        best, fewest = self._best(without, cooling_down)
        if best is None and cooling_down:
            best, fewest = self._best(without, ())
        if best is None:
            return None
        target = self._targets.pop(best)
        self._targets[best] = target  # move it to the end of the round
        self._counts[best] = fewest + 1
        return target

    def _best(
        self, without: Collection[str], cooling_down: Collection[str]
    ) -> tuple[str | None, int]:
        best, fewest = None, 0
        for id in self._targets:
            count = self._counts.get(id, 0)
            if (best is None or count < fewest) and id not in without and id not in cooling_down:
                best, fewest = id, count
        return best, fewest

    def rest(self, task_id: str, until: float) -> None:
        """Start a cooldown for an unreachable task: prefer other tasks until ``until``."""
        self._cooldowns[task_id] = until

    def cool_down_node(self, node_id: str, until: float) -> None:
        """Start a cooldown for an unreachable node: prefer other nodes' tasks until ``until``."""
        self._node_cooldowns[node_id] = until

    def ended(self, task_id: str) -> None:
        """Record that a connection to this task has ended or could not be opened."""
        remaining = self._counts.get(task_id, 0) - 1
        if remaining > 0:
            self._counts[task_id] = remaining
        else:
            self._counts.pop(task_id, None)
