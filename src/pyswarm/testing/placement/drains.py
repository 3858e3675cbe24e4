"""Decides whether the nodes of one failure domain after another can be maintained.

Each maintenance leaves tasks on other nodes than before, so the next one begins from a placement
that depends on timing. :func:`drains_from_any_placement` proves that there is room wherever the
tasks are. Without that proof, :class:`RollingSearch` follows all placements that can arise.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Hashable, Iterator, Sequence

from pyswarm._core.node.queries.preview import Action
from pyswarm._core.orchestrator.task import is_pinned
from pyswarm.model import Replicated
from pyswarm.model.draining import GRACEFUL, drained, starts_first
from pyswarm.model.replace import replace
from pyswarm.scheduler.matching.node import holders
from pyswarm.testing.placement.bounds import Bounds, ServiceBounds, is_restarted, paced_limit
from pyswarm.testing.placement.history import Step
from pyswarm.testing.placement.timing import OrderSearch, Outcome, TooManyOrders, work_of

ROLLING_WORK_MAX = 100_000
"""The limit for all steps of a :class:`RollingSearch`, in the unit of ``timing.WORK_MAX``."""
SHARES_PER_STEP = 2  # how many equal shares of the remaining work one step may use


def drains_from_any_placement(bounds: Bounds, domains: Collection[Collection[str]]) -> bool:
    """Return True if each domain can certainly be emptied, and all tasks run again after its
    return, wherever the replicated tasks are. False only means that no proof was found."""
    services = bounds.services.values()
    if not all(service.is_complete and is_restarted(service) for service in services):
        return False
    if (anywhere := bounds.with_tasks_anywhere()) is None:
        return False
    demands, scheduler = anywhere.floating, anywhere.scheduler
    returns_home = all(len(ids) == 1 for ids in domains) and _nodes_take_back(bounds, anywhere)
    if not returns_home and any(
        anywhere.headroom.least(demand, demands, count) < count for demand, count in demands.items()
    ):
        return False

    def kind_of(node_id: str) -> Hashable:
        info = scheduler.by_id[node_id]
        tasks = frozenset(Counter(task.service_id for task in holders(info)).items())
        return info.class_id, info.offer, tasks, tuple(node_id in d.nodes for d in demands)

    unequal = {frozenset(Counter(map(kind_of, ids)).items()): ids for ids in domains}
    return all(_can_be_emptied(anywhere, frozenset(ids), returns_home) for ids in unequal.values())


def _nodes_take_back(bounds: Bounds, anywhere: Bounds) -> bool:
    """Return whether only a node's own tasks can wait during its maintenance, and they all fit on
    it afterwards. They do if they fitted before, and nothing on other nodes decides about that."""
    services = bounds.services.values()
    if bounds.floating or len({service.policy.priority for service in services}) > 1:
        return False
    if any(min(info.nano_cpus, info.memory_bytes) < 0 for info in bounds.scheduler.by_id.values()):
        return False
    for service in services:
        if not service.fixed:
            continue
        demand, policy = anywhere.template(anywhere.services[service.stored.id]), service.policy
        if demand is None or policy.is_gang or policy.max_replicas_per:
            return False
        if demand.group.shape.constrained_service or demand.group.shape.needs.generic:
            return False
        # A node keeps its tasks when it is paused, or when their limit per node is lowered.
        counts = Counter(task.node_id for task in service.fixed)
        is_over_limit = 0 < demand.group.max_replicas < max(counts.values())
        if is_over_limit or not counts.keys() <= demand.nodes:
            return False
    return True


def _can_be_emptied(bounds: Bounds, nodes: frozenset[str], returns_home: bool) -> bool:
    headroom, services = bounds.headroom, bounds.services.values()
    if not bounds.has_addresses(bounds.floating, nodes):
        return False
    waiting: dict[ServiceBounds, int] = {}  # the most tasks that wait for the nodes' return
    for demand, count in bounds.floating.items():
        service = bounds.services[demand.group.service_id]
        placed = headroom.least(demand, bounds.floating, count, without=nodes)
        waiting[service] = count - placed
        if returns_home and placed < count:
            waiting[service] = min(count - placed, headroom.most(demand, demand.nodes & nodes, {}))
        may_preempt = placed < count and any(bounds.may_preempt(service, s) for s in services)
        if may_preempt and placed < headroom.most(demand, demand.nodes - nodes, {}):
            return False
    # The tasks that are bound to the nodes must get their room back before a waiting task does.
    highest = max((s.policy.priority for s, count in waiting.items() if count), default=None)
    for service in services:
        if bound := sum(task.node_id in nodes for task in service.fixed):
            if not is_pinned(service.stored):
                waiting[service], template = bound, bounds.template(service)
                if template is None or not service.possible_nodes <= template.nodes:
                    return False  # a paused or tainted node does not take its task back
            is_first = is_pinned(service.stored) and service.policy.priority >= (highest or 0)
            if highest is not None and not is_first:
                return False
    return all(_may_wait(bounds, service, count, nodes) for service, count in waiting.items())


def _may_wait(bounds: Bounds, service: ServiceBounds, count: int, nodes: frozenset[str]) -> bool:
    """Return whether a drain of the nodes finishes if ``count`` tasks of a service find no room."""
    if service.possible_nodes.isdisjoint(nodes):
        return True
    if count and service.policy.is_gang:
        return False
    if not isinstance(service.stored.spec.mode, Replicated):
        return True
    node = bounds.store.need("node", min(nodes))
    if starts_first(replace(node, spec=drained(node.spec, GRACEFUL)), service.stored):
        return not count
    return max(count, 1) <= paced_limit(service.stored.spec)


class RollingSearch:
    """Follows a swarm through a number of ``steps``, each in every order of its events.

    A step begins from every result of the step before it. If there are too many orders, the search
    continues with a sample of the results.
    """

    def __init__(self, start: Step, steps: int) -> None:
        self.is_complete: bool = True
        """Whether no result was left out so far."""
        self._start, self._steps, self._work = start.start, steps, ROLLING_WORK_MAX
        self._origins = [Outcome(start.take_preview().store)]
        try:
            self._origins += start.other_outcomes(ROLLING_WORK_MAX // steps)
        except TooManyOrders:
            self.is_complete = False
        if work_of(self._origins[0].store) * steps > ROLLING_WORK_MAX:
            self._origins, self.is_complete = [], False  # not even one order would reach the end

    def step(self, actions: Sequence[Action]) -> Iterator[Outcome]:
        """Yield the results of the next step."""
        search = OrderSearch(self._origins, actions, self._start)
        share = min(SHARES_PER_STEP * self._work // self._steps, self._work)
        try:
            yield from search.outcomes(max(share, 1))
        except TooManyOrders:
            self.is_complete = False
        self._origins = search.found
        self._steps, self._work = self._steps - 1, self._work - search.work - search.scan_work
