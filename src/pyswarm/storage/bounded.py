"""Makes atomic writes of any size out of small calls of a key-value store.

A large value is first stored in parts, under new keys that begin with its own. Its key then gets a
reference to them, and the parts of the previous value are deleted.

A set of changes that is too large for one call is first stored as one value, the journal. That
commits it. The changes are then made in several calls, and the journal is deleted. After a crash,
``load`` applies the journal in memory, and the next write makes the remaining calls.
"""

from __future__ import annotations

import inspect
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping

import msgpack

from pyswarm._base.env import system_entropy
from pyswarm.model.encoding.format_gates import SPLIT_FORMAT
from pyswarm.storage.memory import apply_changes

CHANGES_MAX = 128
BYTES_MAX = 1024 * 1024
"""The most keys, and bytes of values, in one call. By default, etcd allows 128 and 1.5 MiB."""


JOURNAL, PART = "journal", ".part-"
_REFERENCE = b"pyswarm: stored in parts\n"  # an encrypted value begins with a random salt instead
_TOKEN_BYTES = 8

Changes = dict[str, bytes | None]


class BoundedStorage:
    """Wraps the two methods of a :class:`~.keyvalue.Storage`. Call :meth:`load` first."""

    def __init__(
        self, load: Callable[[], Mapping[str, bytes]], write: Callable[[Changes], object]
    ) -> None:
        self._load = load
        self._write = write
        self._calls: deque[Changes] = deque()  # planned, but not known to have succeeded
        self._parts: dict[str, list[str]] = {}  # of each large value, once those calls are made
        self.is_abandoned: bool = False
        """Once this is set, no further call begins, because another node may have the storage."""

    def load(self) -> dict[str, bytes]:
        """Return all values. Missing parts are left out of a value, so it fails to decrypt."""
        stored = {name: bytes(value) for name, value in self._load().items()}
        calls: list[Changes] = []
        if JOURNAL in stored:
            changes = msgpack.unpackb(_whole_value(stored, JOURNAL))
            calls = [*_split(changes), {JOURNAL: None}]
            apply_changes(stored, changes | {JOURNAL: None})
        names = [name for name in stored if PART not in name]
        self._parts = {name: parts for name in names if (parts := _part_keys(name, stored[name]))}
        unused = set(stored).difference(names, *self._parts.values())
        self._calls = deque([*calls, *_split(dict.fromkeys(sorted(unused)))])
        return {name: _whole_value(stored, name) for name in names}

    def write(self, changes: Changes, format: int) -> None:
        """Make ``changes`` atomically, in a way that a release with this storage ``format`` can
        read. After an exception, the next write first repeats the call that failed."""
        self._make_calls()
        self._plan(changes, may_split=format >= SPLIT_FORMAT)
        self._make_calls()

    def _plan(self, changes: Changes, *, may_split: bool) -> None:
        replaced = [part for name in changes for part in self._parts.pop(name, ())]
        if may_split:
            changes = {name: self._plan_parts(name, value) for name, value in changes.items()}
        if may_split and not _fits(len(changes), _size(changes)):
            self._plan({JOURNAL: msgpack.packb(changes)}, may_split=True)
            self._calls += _split(changes)
            self._plan({JOURNAL: None}, may_split=True)
        else:
            self._calls.append(changes)
        self._calls += _split(dict.fromkeys(replaced))

    def _plan_parts(self, name: str, value: bytes | None) -> bytes | None:
        """Return what to store under ``name``: the value itself, or a reference to its parts."""
        if value is None or len(value) <= BYTES_MAX:
            return value
        starts = range(0, len(value), BYTES_MAX)
        reference = _REFERENCE + f"{system_entropy(_TOKEN_BYTES).hex()} {len(starts)}".encode()
        self._parts[name] = _part_keys(name, reference)
        for part, start in zip(self._parts[name], starts, strict=True):
            self._calls.append({part: value[start : start + BYTES_MAX]})
        return reference

    def _make_calls(self) -> None:
        while self._calls:
            if self.is_abandoned:
                raise TimeoutError("the node has stopped waiting for its storage")
            if inspect.iscoroutine(result := self._write(self._calls[0])):
                result.close()
                raise TypeError("write() returned a coroutine, but must be a plain function")
            self._calls.popleft()


def merge_changes(items: Iterable[Changes]) -> Iterator[Changes]:
    """Merge consecutive sets of changes for as long as they fit into one call."""
    merged: Changes = {}
    size = 0
    for item in items:
        if merged and not _fits(len(merged) + len(item), size + _size(item)):
            yield merged
            merged, size = {}, 0
        merged |= item
        size += _size(item)
    if merged:
        yield merged


def _split(changes: Changes) -> Iterator[Changes]:
    return merge_changes({name: value} for name, value in changes.items())


def _fits(count: int, size: int) -> bool:
    return count <= CHANGES_MAX and size <= BYTES_MAX


def _size(changes: Changes) -> int:
    return sum(len(value) for value in changes.values() if value is not None)


def _part_keys(name: str, value: bytes) -> list[str]:
    if not value.startswith(_REFERENCE):
        return []
    token, count = value.removeprefix(_REFERENCE).decode().split()
    return [f"{name}{PART}{token}-{number}" for number in range(int(count))]


def _whole_value(stored: Mapping[str, bytes], name: str) -> bytes:
    return b"".join(stored.get(key, b"") for key in _part_keys(name, stored[name]) or [name])
