"""Searches for the losses of nodes that a settled swarm does not survive.

A case needs no simulation if there is provably room to spare
(:mod:`~pyswarm.testing.placement.bounds`). That proof is made once for all cases that differ only
by equal nodes. The reconcilers decide each other case in a preview, which takes milliseconds, and
if need be in every order of its events (:mod:`~pyswarm.testing.placement.timing`). A proof can only
say that a case is survived, so every reported failure comes from the reconcilers.
"""

from __future__ import annotations

import warnings
from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Hashable, Iterator, Sequence
from itertools import groupby

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.model import NodeState, Role, Task, replace
from pyswarm.node.preview import is_placed, missing_tasks, quorum_warning
from pyswarm.scheduler import STRATEGIES
from pyswarm.scheduler.filters import quantity
from pyswarm.scheduler.group import queued_at
from pyswarm.scheduler.lookup import label_values
from pyswarm.scheduler.plan import node_names
from pyswarm.store import Store
from pyswarm.testing.placement.bounds import bounds_of
from pyswarm.testing.placement.history import Step
from pyswarm.testing.placement.requests import set_nodes
from pyswarm.testing.placement.timing import NodeChanges, Outcome, TooManyOrders, warn_unproved

CASES_MAX = 100_000
PREVIEWS_MAX = 500
"""The cases and previews, some seconds of work each, that the search for a weakest point spends on
showing that no smaller set exists."""

Runs = list[list[str]]
"""Equal nodes, in runs that follow each other in the fleet. The order of the nodes breaks ties, so
the loss of one node ends like that of another only within a run."""


@attrs.frozen
class Failure:
    """A loss that is not survived. ``quorum`` is a warning if the managers lose theirs.
    ``outcome`` is set if only another order of events than the preview's leaves tasks missing."""

    node_ids: tuple[str, ...]
    description: str
    quorum: str
    outcome: Outcome | None = None


class Losses:
    """Decides losses of nodes after the step ``settled``, whose ``services`` must stay complete."""

    def __init__(self, settled: Step, services: Sequence[str], *, ignores_timing: bool) -> None:
        self.services: Sequence[str] = services
        if ignores_timing:
            settled = settled.at(Outcome(settled.preview().store))
        self._settled, self._ignores_timing = settled, ignores_timing
        self._bounds = settled.bounds()
        preview = settled.take_preview()
        self._store, self._scheduler = preview.store, preview.scheduler
        self._cases = self._previews = 0
        self._is_undecided = False  # whether a case had too many orders of events
        self._up = {n.id: n for n in self._store.nodes() if n.state is not NodeState.DOWN}
        self._managers = [node for node in self._store.nodes() if node.role is Role.MANAGER]
        self._names = node_names(self._store.nodes())

    def smallest_failure(self, any_of: str, count: int) -> Failure | None:
        """Return a failing loss of as few nodes, or values of the label ``any_of``, as possible.

        Warns if none was found, but one may exist.
        """
        if any_of == "node":
            domains = {id: [id] for id in self._up}
            classes = self._equal_nodes()
        else:
            domains = {}
            for id, value in label_values(list(self._store.nodes()), any_of).items():
                if value and id in self._up:
                    domains.setdefault(f"{any_of}={value}", []).append(id)
            classes = [[[name]] for name in domains]
        if not isinstance(count, int) or not 1 <= count <= len(domains):
            raise InvalidArgument(
                f"count must be from 1 to {len(domains)}, as that many of {any_of!r} are up, "
                f"but it is {count!r}"
            )
        undecided = ""
        for size in range(count + 1):
            for case, ids, outcome in self._failures(classes, size, domains):
                names = " and ".join(self._names[one] if any_of == "node" else one for one in case)
                when = f"after the loss of {names}" if case else "without any loss"
                if outcome is not None:
                    outcome = outcome if outcome.events else None
                    return Failure(ids, when, self._quorum_warning(ids), outcome)
                undecided = undecided or when
        if undecided:
            warn_unproved(undecided)
        return None

    def weakest_point(self) -> tuple[str, ...]:
        """Return the names of a smallest set of nodes whose loss leaves the service short."""
        hosts = Counter(task.node_id for task in self._tasks())
        room = self._bounds.room(self.services[0]) if self._bounds else {}
        by_use = sorted(self._up, key=lambda id: -hosts[id] - room.get(id, 0))
        managers = [id for id in by_use if self._up[id].role is Role.MANAGER]
        managers.sort(key=lambda id: not hosts[id])
        by_quorum = list(dict.fromkeys([*managers, *hosts, *by_use]))
        best = min((self._reduced(order) for order in (by_use, by_quorum)), key=len)
        classes, domains = self._equal_nodes(), {id: [id] for id in self._up}
        self._previews = 0
        # Losing more nodes never helps, so if no set with one node less fails, no smaller one does.
        while best:
            self._cases = 0
            failures = self._failures(classes, len(best) - 1, domains, is_limited=True)
            smaller = next((ids for _, ids, outcome in failures if outcome is not None), None)
            if smaller is None:
                break
            best = self._reduced(smaller)
        if best and (self._is_undecided or self._is_spent()):
            what = "sets" if self._is_spent() else "orders of events after the loss"
            text = f"there are too many {what} of {quantity(len(best) - 1, 'node')} to try them all"
            warnings.warn(f"a smaller weakest point may exist: {text}", stacklevel=3)
        return tuple(name for id, name in self._names.items() if id in best)

    def _is_spent(self) -> bool:
        return self._previews > PREVIEWS_MAX or self._cases > CASES_MAX

    def _failures(
        self,
        classes: Sequence[Runs],
        size: int,
        domains: dict[str, list[str]],
        *,
        is_limited: bool = False,
    ) -> Iterator[tuple[list[str], tuple[str, ...], Outcome | None]]:
        """Yield the losses of ``size`` domains that are not survived, each with its nodes and an
        outcome that shows it. The outcome is None if there are too many orders to tell.

        With ``is_limited``, this stops when the limits of :meth:`weakest_point` are reached, and
        the loss of the quorum counts only if it leaves the service short.
        """
        for numbers in _distributions([sum(map(len, runs)) for runs in classes], size):
            self._cases += 1
            for case in _cases([(classes[index], number) for index, number in numbers]):
                if is_limited and self._is_spent():
                    return
                ids = tuple(id for name in case for id in domains[name])
                if self._quorum_warning(ids):
                    if not is_limited or self._is_short(ids):
                        yield case, ids, Outcome(self._store)
                    break
                try:
                    outcome, is_proved = self._try(ids)
                except TooManyOrders:
                    self._is_undecided = True
                    yield case, ids, None
                    continue
                if is_proved:
                    break  # a proof does not tell equal nodes apart
                if outcome is not None:
                    yield case, ids, outcome

    def _try(self, ids: Collection[str]) -> tuple[Outcome | None, bool]:
        """Return an outcome of the loss of these nodes in which a service lacks tasks, if there is
        one, and whether a proof has shown that there is none."""
        bounds = self._bounds
        if bounds is not None and bounds.survives(ids):
            return None, True
        step = self._lose(ids)
        store = step.preview().store
        if self._lacks_tasks(store):
            return Outcome(store), False
        after = bounds_of(store, self._scheduler, bounds) if bounds and ids else bounds
        if after is not None and after.are_complete(self.services):
            return None, True
        if self._ignores_timing or step.is_certain:
            return None, False
        if self._is_undecided:  # one search that reaches its limit takes long enough
            raise TooManyOrders
        outcomes = step.other_outcomes()
        return next((one for one in outcomes if self._lacks_tasks(one.store)), None), False

    def _lose(self, ids: Collection[str]) -> Step:
        if not ids:
            return self._settled
        self._previews += 1
        down = tuple(replace(self._up[id], state=NodeState.DOWN) for id in ids)
        return self._settled.then([NodeChanges(set_nodes, down)])

    def _lacks_tasks(self, store: Store) -> bool:
        return bool(missing_tasks(store, filter(None, map(store.service, self.services))))

    def _reduced(self, order: Sequence[str]) -> list[str]:
        """Return a failing set without needless nodes, from the shortest failing prefix."""
        size = bisect_left(range(len(order)), True, key=lambda n: self._is_short(order[:n]))
        kept = list(order[:size])
        for id in order[:size]:
            if self._is_short(others := [one for one in kept if one != id]):
                kept = others
        return kept

    def _tasks(self) -> list[Task]:
        tasks = (task for name in self.services for task in self._store.tasks_of_service(name))
        return list(filter(is_placed, tasks))

    def _is_short(self, ids: Collection[str]) -> bool:
        if self._quorum_warning(ids):  # nothing is replaced
            return any(task.node_id in ids for task in self._tasks()) or self._lacks_room(())
        return self._lacks_room(ids)

    def _quorum_warning(self, ids: Collection[str]) -> str:
        down = NodeState.DOWN
        return quorum_warning(replace(n, state=down) if n.id in ids else n for n in self._managers)

    def _lacks_room(self, ids: Collection[str]) -> bool:
        """Return whether a service lacks tasks if these nodes are lost at the same moment."""
        if self._bounds is not None and self._bounds.survives(ids):
            return False
        return self._lacks_tasks(self._lose(ids).preview().store)

    def _equal_nodes(self) -> list[Runs]:
        """Return the ids of the nodes that are up, in classes with equal properties and tasks."""
        bounds, is_certain = self._bounds, self._settled.is_certain
        scheduler = bounds.scheduler if bounds is not None else self._scheduler
        shapes = {scheduler.shape(task): None for task in self._store.tasks()}
        naming = [shape for shape in shapes if shape.node_constraints]
        may_read_names = (
            scheduler.filters
            or scheduler.strategy not in STRATEGIES.values()
            or any(one.is_sticky or one.affinities for one in scheduler.policies.values())
        )
        hosts = [one.hosts for one in bounds.services.values() if one.hosts] if bounds else []

        def class_of(id: str) -> Hashable:
            info = scheduler.by_id[id]
            tasks = Counter((t.service_name, queued_at(t)) for t in info.tasks.values())
            free = (info.nano_cpus, info.memory_bytes, info.offer, frozenset(info.ports or ()))
            shares = tuple(units.remainders for units in info.units.values())
            matches = (*(shape.named(info) for shape in naming), *(id in one for one in hosts))
            node = (info.class_id, info.ready, info.node.spec.availability)
            return id if may_read_names else (node, frozenset(tasks.items()), free, shares, matches)

        # Only nodes that can get a task take part in ties.
        tied = set(self._up)
        if bounds is not None and is_certain and not scheduler.policies:
            rooms = (bounds.room(id) for id in bounds.services)
            if all(map(bounds.template, (one for one in bounds.services.values() if one.tasks))):
                tied = {id for room in rooms for id, tasks in room.items() if tasks}
        classes: dict[Hashable, Runs] = {}
        for id in self._up:
            if id not in tied:
                classes.setdefault(class_of(id), [[]])[0].append(id)
        for key, run in groupby(filter(tied.__contains__, self._up), class_of):
            ids = list(run)
            classes.setdefault(key, []).extend([ids] if is_certain else ([id] for id in ids))
        order = {id: index for index, id in enumerate(self._up)}
        return sorted(classes.values(), key=lambda runs: order[runs[0][0]])


def _cases(wanted: Sequence[tuple[Runs, int]]) -> Iterator[list[str]]:
    """Yield each way to take so many members of each class. In a run, only their number matters."""
    if not wanted:
        yield []
        return
    (runs, number), *others = wanted
    for numbers in _distributions(list(map(len, runs)), number):
        members = [member for index, taken in numbers for member in runs[index][:taken]]
        yield from (members + rest for rest in _cases(others))


def _distributions(
    sizes: Sequence[int], total: int, start: int = 0
) -> Iterator[list[tuple[int, int]]]:
    """Yield each way to take ``total`` items from sets of these sizes, as indexes with numbers."""
    if not total:
        yield []
        return
    left = sum(sizes[start:])
    for index in range(start, len(sizes)):
        left -= sizes[index]
        for number in range(min(total, sizes[index]), max(total - left, 1) - 1, -1):
            for rest in _distributions(sizes, total - number, index + 1):
                yield [(index, number), *rest]
