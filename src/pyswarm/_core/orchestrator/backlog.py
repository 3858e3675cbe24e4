"""A priority queue of distinct keys.

Reconcilers take pending work from the queue in key order, so the result does not depend on the
order of arrival, and they stop when the turn is full. Sorting the whole queue in each turn would
take time proportional to all pending keys (every task, after a rack went down), whereas a heap
costs time only for the keys that are taken. New keys enter the heap when the next key is read: a
large batch by sorting, and a small batch by pushing each key.
"""

from collections.abc import Iterable, Iterator
from heapq import heappop, heappush
from typing import Any, Generic, TypeVar

from pyswarm._core.store import Reader
from pyswarm.model.settings.policies import policy_of

K = TypeVar("K", bound=Any)

_PUSH_DIVISOR = 8
"""New keys are pushed one by one if their number is at most the heap's size divided by this value.
For more keys, sorting is cheaper."""

_SLACK = 64
"""The heap is rebuilt when its stale entries outnumber the live entries by more than this."""


class Backlog(Generic[K]):
    """A set of keys from which the smallest is taken first."""

    __slots__ = ("_heap", "_keys", "_unsorted")

    def __init__(self) -> None:
        self._keys: dict[K, None] = {}
        self._heap: list[K] = []  # may hold discarded keys, which are skipped
        self._unsorted: list[K] = []  # added since the last read, not in the heap yet

    def add(self, key: K) -> None:
        if key not in self._keys:
            self._keys[key] = None
            self._unsorted.append(key)

    def update(self, keys: Iterable[K]) -> None:
        for key in keys:
            self.add(key)

    def discard(self, key: K) -> None:
        self._keys.pop(key, None)

    def first(self) -> K | None:
        """Return the smallest key without removing it; None if there is none."""
        if self._unsorted:
            self._merge()
        heap, keys = self._heap, self._keys
        while heap:
            if heap[0] in keys:
                return heap[0]
            heappop(heap)
        return None

    def pop(self) -> K | None:
        """Remove and return the smallest key; None if there is none."""
        key = self.first() if self._keys else None
        if key is not None:
            heappop(self._heap)
            del self._keys[key]
        return key

    def _merge(self) -> None:
        heap, fresh = self._heap, self._unsorted
        if len(heap) + len(fresh) > 2 * len(self._keys) + _SLACK:
            heap[:] = sorted(self._keys)
        elif len(fresh) > len(heap) // _PUSH_DIVISOR:
            heap += fresh
            heap.sort()
        else:
            for key in fresh:
                heappush(heap, key)
        fresh.clear()

    def __contains__(self, key: K) -> bool:
        return key in self._keys

    def __len__(self) -> int:
        return len(self._keys)

    def __iter__(self) -> Iterator[K]:
        return iter(sorted(self._keys))


ServiceOrder = tuple[int, float, str, str]


def service_order(view: Reader, service_id: str) -> ServiceOrder:
    """Return the key by which services create their tasks: priority, age and name.

    Tasks that do not fit into a turn are created later, and so join the scheduler's queue later.
    The order must therefore not depend on IDs, which are random.
    """
    if (service := view.service(service_id)) is None:
        return (0, 0.0, "", service_id)
    return (-policy_of(service.spec).priority, service.created_at, service.spec.name, service_id)


class ServiceBacklog:
    """A set of service IDs in :func:`service_order`. Add a service again when its spec changes."""

    __slots__ = ("_keys", "_ordered", "_unread")

    def __init__(self) -> None:
        self._keys: dict[str, ServiceOrder] = {}
        self._ordered: Backlog[ServiceOrder] = Backlog()
        self._unread: dict[str, None] = {}  # services whose sort key has yet to be computed

    def add(self, service_id: str) -> None:
        self._unread[service_id] = None

    def discard(self, service_id: str) -> None:
        self._unread.pop(service_id, None)
        if (key := self._keys.pop(service_id, None)) is not None:
            self._ordered.discard(key)

    def first(self, view: Reader) -> str | None:
        """Return the first service without removing it; None if there is none."""
        for service_id in list(self._unread):
            self.discard(service_id)
            key = self._keys[service_id] = service_order(view, service_id)
            self._ordered.add(key)
        first = self._ordered.first()
        return None if first is None else first[-1]

    def __bool__(self) -> bool:
        return bool(self._keys or self._unread)
