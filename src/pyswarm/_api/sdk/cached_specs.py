"""The mapping behind an :class:`~pyswarm.ObjectCache`, which one writer changes while any thread
reads it.

An ordinary lookup takes no lock. The writer applies a batch in place, so that its cost does not
depend on the number of objects. Meanwhile it holds the lock and hides the dicts from readers, which
makes them wait for the lock. So no reader sees a part of a batch. Iteration uses a copy, which is
made once after each change.

Only immutable specs are shared. The others are kept out of the dicts that need no lock, and each
reader gets a copy.

Specs with a deadline are kept out of them too. Each read under the lock first drops the objects
whose deadline has passed.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from functools import partial
from typing import Any, Generic, TypeVar, overload

from pyswarm._base.deadlines import Deadlines
from pyswarm.errors import SwarmError, UndecodableObject

S = TypeVar("S")
D = TypeVar("D")

CLOCK_JITTER_S = 1.0  # an estimate of cluster time may go back by this much without a correction


def _folded(name: str) -> str:
    return name.strip().lower()


class Snapshot(Mapping[str, S]):
    """Values by name, with the lookup rules of a cache. ``mutable`` has a function that returns
    a copy, for each value that readers must not share."""

    def __init__(
        self,
        specs: dict[str, S],
        errors: dict[str, UndecodableObject],
        names: dict[str, str],
        mutable: Mapping[str, Callable[[], S]],
        key: Callable[[str], str],
    ) -> None:
        self._specs, self._errors, self._mutable = specs, errors, mutable
        self._key = key
        self._names = names  # from the key of each name to its spelling

    def __getitem__(self, name: str) -> S:
        if (spec := self._find(name)) is None:
            raise KeyError(name)
        return spec

    def _find(self, name: object) -> S | None:
        if not isinstance(name, str) or (spelling := self._names.get(self._key(name))) is None:
            return None
        if (error := self._errors.get(spelling)) is None:
            copy = self._mutable.get(spelling)
            return self._specs[spelling] if copy is None else copy()
        # Raising the stored error would lengthen its traceback with each read.
        raise UndecodableObject(
            error.message, hint=error.hint, details=error.details
        ) from error.__cause__

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and self._names.get(self._key(name)) in self._specs

    def __len__(self) -> int:
        return len(self._specs)

    def __iter__(self) -> Iterator[str]:
        return iter(self._specs)

    def values(self) -> ValuesView[S]:
        return ValuesView(self) if self._mutable else self._specs.values()

    def items(self) -> ItemsView[str, S]:
        return _Items(self)

    def __repr__(self) -> str:
        return repr(self._specs)


class _Items(ItemsView[str, S]):
    """The items of a snapshot. Their membership compares names as lookups do."""

    _mapping: Snapshot[S]

    def __contains__(self, item: object) -> bool:
        if not isinstance(item, tuple) or len(item) != 2:
            return False
        return item[0] in self._mapping and self._mapping[item[0]] == item[1]

    def __iter__(self) -> Iterator[tuple[str, S]]:
        return super().__iter__() if self._mapping._mutable else iter(self._mapping._specs.items())

    def __reversed__(self) -> Iterator[tuple[str, S]]:
        return reversed([*self])


class Contents(Generic[S]):
    """The specs by name, and the errors of the objects that could not be decoded."""

    def __init__(self, case_sensitive: bool = False, now: Callable[[], float] = float) -> None:
        self.key: Callable[[str], str] = str.__str__ if case_sensitive else _folded
        """Returns the form in which names are compared."""
        self.ignores_case, self._now = not case_sensitive, now
        self._deadlines: Deadlines[str] = Deadlines()  # by key
        # For each object with a deadline, the function that adds it again after it was dropped.
        self._restorers: dict[str, Callable[[], None]] = {}
        self._dropped_at = 0.0
        self._failure: SwarmError | None = None
        self._specs: dict[str, S] = {}
        self._errors: dict[str, UndecodableObject] = {}
        self._names: dict[str, str] = {}
        self._statuses: dict[str, bytes] = {}  # by key
        self._mutable: dict[str, Callable[[], S]] = {}
        self._shared: dict[str, S] = {}  # the immutable specs
        self._by_key: dict[str, S] = {}
        # This one is read under the lock.
        self._current = Snapshot(self._specs, self._errors, self._names, self._mutable, self.key)
        self._snapshot: Snapshot[S] | None = None
        self._lock = threading.RLock()  # a signal handler may read during another read
        self.unlocked: dict[str, S] = self._shared
        """The specs that may be looked up without the lock."""
        self.unlocked_by_key: dict[str, S] | None = self._by_key
        """The same by ``key``, so that one lookup also proves an absence. It is None while a batch
        is being applied, and while an object is undecodable or mutable or has a deadline."""
        self.copies: dict[int, tuple[object, dict[str, S]]] = {}
        """For each thread that is inside ``dict(cache)``, the instruction that makes the copy, and
        the specs that it has yet to look up; see :class:`_Keys`."""

    def apply(
        self,
        changes: Mapping[str, tuple[str, S | UndecodableObject] | None],
        statuses: Mapping[str, bytes],
        copiers: Mapping[str, Callable[[], S]],
        deadlines: Mapping[str, float],
    ) -> None:
        """Apply changes atomically. ``changes`` maps the key of each name to the object's exact
        name and contents, or to None for a removal. The other arguments have the same keys, and
        ``copiers`` has a function for each spec that is mutable."""
        specs, errors, names, by_key = self._specs, self._errors, self._names, self._by_key
        with self._lock:
            self._statuses.update(statuses)
            if not changes:
                return
            self.unlocked, self.unlocked_by_key, self._snapshot = {}, None, None
            for key, change in changes.items():
                if deadline := deadlines.get(key):
                    self._deadlines.set(key, deadline)
                    copier = {key: copiers[key]} if key in copiers else {}
                    self._restorers[key] = partial(
                        self.apply, {key: change}, {}, copier, {key: deadline}
                    )
                else:
                    self._deadlines.discard(key)
                    self._restorers.pop(key, None)
                old = names.pop(key, None) if change is None else names.get(key)
                if old is not None:
                    errors.pop(old, None)
                    self._shared.pop(old, None)
                    self._mutable.pop(old, None)
                    if change is None or change[0] != old:
                        specs.pop(old, None)
                if change is None:
                    by_key.pop(key, None)
                    self._statuses.pop(key, None)
                else:
                    name, content = change
                    names[key] = name
                    if isinstance(content, UndecodableObject):
                        specs.pop(name, None)
                        errors[name] = content
                    elif key in copiers:
                        specs[name], self._mutable[name] = content, copiers[key]
                    elif deadline:
                        specs[name] = content
                    else:
                        specs[name] = self._shared[name] = by_key[key] = content
            self._allow_unlocked_reads()

    def _allow_unlocked_reads(self) -> None:
        self.unlocked = self._shared
        needs_lock = self._errors or self._mutable or self._restorers
        self.unlocked_by_key = None if needs_lock else self._by_key

    def set_failure(self, failure: SwarmError | None) -> None:
        """Make every read raise ``failure``, or with None, work again."""
        with self._lock:
            self._failure, self.unlocked, self.unlocked_by_key = failure, {}, None
            if failure is None:
                self._allow_unlocked_reads()

    def _begin_read(self) -> None:
        if (failure := self._failure) is not None:
            raise type(failure)(failure.message, hint=failure.hint, details=failure.details)
        if not self._restorers:
            return
        if (now := self._now()) < self._dropped_at - CLOCK_JITTER_S:  # the clock was wrong
            self._dropped_at = 0.0
            for restore in [*self._restorers.values()]:
                restore()
        for key in self._deadlines.pop_due(now):
            self._dropped_at, self._snapshot = now, None
            name = self._names.pop(key)
            for entries in self._specs, self._errors, self._mutable:
                entries.pop(name, None)

    def find(self, name: object) -> S | None:
        """Return a spec by any spelling of its name, or None. Raises ``UndecodableObject``."""
        with self._lock:
            self._begin_read()
            return self._current._find(name)

    def has(self, name: object) -> bool:
        """Return whether there is a spec with any spelling of this name."""
        with self._lock:
            self._begin_read()
            return name in self._current

    def status(self, name: str) -> bytes:
        """Return the stored status of an object. Raises ``KeyError``."""
        with self._lock:
            self._begin_read()
            if isinstance(name, str) and self.key(name) in self._names:
                return self._statuses[self.key(name)]
        raise KeyError(name)

    def count(self) -> int:
        """Return the number of specs."""
        with self._lock:
            self._begin_read()
            return len(self._specs)

    def snapshot(self) -> Mapping[str, S]:
        """Return a read-only copy of the specs."""
        with self._lock:
            self._begin_read()
            if self._snapshot is None:
                self._snapshot = Snapshot(
                    self._specs.copy(),
                    self._errors.copy(),
                    self._names.copy(),
                    self._mutable.copy(),
                    self.key,
                )
            return self._snapshot

    def errors(self) -> Mapping[str, UndecodableObject]:
        """Return a read-only copy of the errors, by any spelling of their names."""
        with self._lock:
            self._begin_read()
            names = {self.key(name): name for name in self._errors}
            return Snapshot(self._errors.copy(), {}, names, {}, self.key)


class CachedSpecs(Mapping[str, S]):
    """The reading methods of a cache. The blocking API inherits them too, because a proxy would
    cost more than the read."""

    _contents: Contents[S]

    def __getitem__(self, name: str) -> S:
        contents = self._contents
        if contents.copies and (copy := contents.copies.pop(threading.get_ident(), None)):
            instruction, rest = copy
            if name in rest and instruction == _calling_instruction():
                if len(rest) > 1:
                    contents.copies[threading.get_ident()] = copy
                return rest.pop(name)
        try:
            return contents.unlocked[name]
        except KeyError:
            if (spec := contents.find(name)) is None:
                raise
            return spec

    @overload
    def get(self, name: str, /) -> S | None: ...
    @overload
    def get(self, name: str, /, default: S | D) -> S | D: ...
    def get(self, name: str, /, default: object = None) -> object:
        """Return the spec of this name, or ``default`` if there is no such object."""
        if (specs := (contents := self._contents).unlocked_by_key) is not None:
            try:
                return specs.get(name.strip().lower() if contents.ignores_case else name, default)
            except AttributeError, TypeError:  # not a string; a check would cost a fifth more
                return default
        if (spec := self._contents.unlocked.get(name)) is None:
            spec = self._contents.find(name)
        return default if spec is None else spec

    def __contains__(self, name: Any) -> bool:
        contents = self._contents
        if name in contents.unlocked:
            return True
        if (specs := contents.unlocked_by_key) is not None:
            try:
                return (name.strip().lower() if contents.ignores_case else name) in specs
            except AttributeError:
                return False
        return contents.has(name)

    def __len__(self) -> int:
        return self._contents.count()

    def __iter__(self) -> Iterator[str]:
        return iter(self._contents.snapshot())

    def snapshot(self) -> Mapping[str, S]:
        """Return a read-only copy that never changes, in order to read several objects as of one
        moment. Lookups in it follow the same rules as in the cache."""
        return self._contents.snapshot()

    def keys(self) -> KeysView[str]:
        """Return the names as of this call."""
        return _Keys(self._contents, _calling_instruction())

    def values(self) -> ValuesView[S]:
        """Return the specs as of this call."""
        return self._contents.snapshot().values()

    def items(self) -> ItemsView[str, S]:
        """Return the names and specs as of this call."""
        return self._contents.snapshot().items()


class _Keys(KeysView[str], Generic[S]):
    """The names of a snapshot, which also keep ``dict(cache)`` and ``{**cache}`` consistent.

    Python copies a mapping by listing its ``keys()`` and then looking each one up. A change in
    between would give half a transaction or a ``KeyError``, so these lookups use the snapshot. Such
    a copy is recognized because one instruction both calls ``keys()`` and iterates over the result.
    """

    def __init__(self, contents: Contents[S], instruction: object) -> None:
        self._contents, self._instruction = contents, instruction
        self._snapshot = contents.snapshot()
        super().__init__(self._snapshot)

    def __iter__(self) -> Iterator[str]:
        if self._snapshot and _calling_instruction() == self._instruction:
            rest = dict(self._snapshot.items())
            self._contents.copies[threading.get_ident()] = self._instruction, rest
        return iter(self._snapshot)

    def __repr__(self) -> str:
        return f"KeysView({[*self._snapshot]})"


def _calling_instruction() -> object:
    """Identify the bytecode instruction that has called the caller of this function."""
    frame = sys._getframe(1).f_back
    return frame and (frame.f_code, frame.f_lasti)
