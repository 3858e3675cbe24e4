"""Finds the objects that a filter selects and that a caller may read, without reading the others.

A name, a prefix, the start of a page and each grant are all ranges in the order of names. A search
reads either their intersection or the objects with the filter's labels, whichever is less work.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import chain, islice, product
from typing import TYPE_CHECKING

from pyswarm._base.steps import STEP_OBJECTS, Steps, batches, select
from pyswarm._core.node.coordination.objects import find_object, is_exact, objects_of, stored_name
from pyswarm._core.store import Store, Transaction
from pyswarm.model import Resource
from pyswarm.model.custom_objects.object_filter import EVERYTHING, ObjectFilter
from pyswarm.model.custom_objects.object_names import name_key

if TYPE_CHECKING:
    from pyswarm._core.node.coordination.access import Access

NameRange = tuple[str, str]  # names in lower case, from the first up to but excluding the second

_LOWEST, _HIGHEST = "\0", "\U0010ffff"  # names are printable, so they contain neither


class ObjectSearch:
    """A search among the objects of one kind. With ``access``, it finds only those which that
    caller may read."""

    def __init__(
        self, kind: str, where: ObjectFilter = EVERYTHING, access: Access | None = None
    ) -> None:
        self.kind = kind
        self.where = where
        self._access = None if access is None or access.may_read(kind, "*") else access
        self.is_whole: bool = where == EVERYTHING and self._access is None
        """Whether it finds every object of the kind."""

    def matches(self, resource: Resource) -> bool:
        """Return whether the search selects this object."""
        if resource.spec.kind != self.kind:
            return False
        if self.is_whole:
            return True
        return self.where.matches(resource) and (not self._access or self._access.sees(resource))

    def prepare(self, store: Store) -> bool:
        """Build the next part of the index that :meth:`run` needs, and return whether it is ready.
        A caller that lets the node run between these steps avoids a long pause."""
        return not self.where.has_labels or store.index_labels()

    def run(self, store: Store, now: float = 0.0) -> list[Resource]:
        """Return the objects in order of creation, or a page in order of names. Those whose
        deadline has passed by ``now`` are left out."""
        where = self.where
        if self.is_whole:
            return [one for one in objects_of(store, self.kind) if not 0 < one.deadline <= now]
        while not self.prepare(store):
            pass
        count, candidates, is_sorted = self._plan(store)
        matching = (one for one in candidates if not 0 < one.deadline <= now and self.matches(one))
        if not where.is_paged:
            return store.in_creation_order("resource", matching)
        if is_sorted:
            return [*islice(matching, min(where.limit or count, count))]
        return where.select([*matching])

    def run_in_steps(self, view: Store | Transaction, now: float) -> Steps[list[Resource]]:
        """Like :meth:`run`, but only a page is sorted, and a transaction's writes count."""
        store = view if isinstance(view, Store) else Store.under(view)
        written = {} if isinstance(view, Store) else view.overlays["resource"]

        def is_found(resource: Resource) -> bool:
            return not 0 < resource.deadline <= now and self.matches(resource)

        while not self.prepare(store):
            yield STEP_OBJECTS
        _, candidates, is_sorted = self._plan(store)
        found: list[Resource] = []
        for batch in batches(candidates):
            found += [one for one in batch if one.id not in written and is_found(one)]
            yield len(batch)
            if is_sorted and self.where.limit and len(found) >= self.where.limit:
                break
        found += yield from select(
            is_found, filter(None, [new for _, _, new, _ in written.values()])
        )
        return self.where.select(found) if self.where.is_paged else found

    def size(self, store: Store) -> tuple[int, int]:
        """Return how many objects :meth:`run` returns at most, and how many more objects and grants
        it may look at."""
        where, (count, _, _) = self.where, self._plan(store)
        returned = min(where.limit or count, count)
        skipped = count - returned if where.has_labels else 0
        return returned, skipped + len(self._granted())

    def _plan(self, store: Store) -> tuple[int, Iterator[Resource], bool]:
        """Return the number of candidates, the candidates, and whether they are in order of
        names."""
        where = self.where
        if where.name is not None:
            named = find_object(store, self.kind, where.name, where.case_sensitive)
            return 1, filter(None, [named]), True
        # The order of names does not tell apart two kinds that differ only in case.
        if not (count := store.count_selected("resource", "kind", self.kind)):
            return 0, iter(()), True
        if where.prefix or where.is_paged or self._access is not None:
            count = sum(store.count_between("resource", *names) for names in self._ranges(store))
        if buckets := self._labelled(store):
            labelled = sum(map(len, buckets))
            # In order of names, a page is full after about `limit * count / labelled` objects.
            if labelled <= count and (not where.limit or labelled**2 <= where.limit * count):
                return labelled, _objects_in(store, buckets), False
        parts = (store.select_between("resource", *names) for names in self._ranges(store))
        return count, chain.from_iterable(parts), True

    def _labelled(self, store: Store) -> list[Collection[str]]:
        """Return sets of ids that together have all objects with the filter's labels."""
        if required := self.where.all_labels.items():
            return [min((store.labelled(self.kind, *pair) for pair in required), key=len)]
        if self.where.selectors:
            return []
        return [
            store.labelled(self.kind, key, value or None)
            for key, values in self.where.alternatives.items()
            for value in values
        ]

    def _granted(self) -> Collection[str]:
        return ("*",) if self._access is None else self._access.readable_names(self.kind)

    def _ranges(self, store: Store) -> Iterator[NameRange]:
        """Yield the ranges of the stored names that may match, in order and without overlaps."""
        kind, case_sensitive = self.kind.lower(), is_exact(store, self.kind)
        where = self.where.for_kind(case_sensitive)
        wanted = [(prefix, prefix + _HIGHEST) for prefix in where.prefixes]
        granted = [
            (name[:-1], name[:-1] + _HIGHEST) if name.endswith("*") else (name, name + _LOWEST)
            for name in (name_key(pattern, case_sensitive) for pattern in self._granted())
        ]
        common = [(max(a, b), min(c, d)) for (a, c), (b, d) in product(wanted, granted)]
        position = "" if where.after is None else where.after_key + _LOWEST
        for start, end in sorted(common):
            if (start := max(start, position)) < end:
                yield stored_name(kind, start), stored_name(kind, end)
                position = end


def _objects_in(store: Store, buckets: list[Collection[str]]) -> Iterator[Resource]:
    for id in dict.fromkeys(chain(*buckets)):
        yield store.get("resource", id)
