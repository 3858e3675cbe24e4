"""The keys of stack files: how each key is read, and how its values from several files are merged.

This module defines the classes for the entries of the tables of keys. Each table is defined next to
the functions that read its keys. The tables hold all facts about a key, and the table in the
documentation is generated from them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import attrs

from pyswarm.compose.entry import Entry, Severity
from pyswarm.compose.variables import Dialect
from pyswarm.model.labels import FrozenDict
from pyswarm.model.rules.limits import Limit

Merge = Callable[[Any, Any, Dialect], Any]


def take_later(old: Any, new: Any, dialect: Dialect) -> Any:
    """Return the later file's value."""
    return new


def concatenate(old: tuple[Any, ...], new: tuple[Any, ...], dialect: Dialect) -> tuple[Any, ...]:
    """Return both lists, joined. Compose keeps only the first of equal items."""
    return tuple(dict.fromkeys((*old, *new))) if dialect == "compose" else (*old, *new)


def merge_by_name(
    old: Mapping[str, Any], new: Mapping[str, Any], dialect: Dialect
) -> dict[str, Any]:
    """Return the entries of both mappings. For a name that is in both, the later file's entry wins.
    For the docker CLI, it does so only if it has a value."""
    if dialect == "compose":
        return {**old, **new}
    return {**old, **{key: item for key, item in new.items() if item is not None or key not in old}}


def merge_each(merge_one: Merge) -> Merge:
    """Return a rule for mappings that applies ``merge_one`` to each name that is in both."""

    def merge(old: Mapping[str, Any], new: Mapping[str, Any], dialect: Dialect) -> dict[str, Any]:
        both = {key: merge_one(old[key], item, dialect) for key, item in new.items() if key in old}
        return {**old, **new, **both}

    return merge


@attrs.frozen
class Key:
    """A supported key. The manual lists it with its ``keys``."""

    read: Callable[[Entry], Any]
    merge: Merge = take_later
    keys: Keys = FrozenDict()
    in_docker: bool = attrs.field(default=True, kw_only=True)
    """Whether ``docker stack deploy`` accepts the key."""
    limit: Limit | None = attrs.field(default=None, kw_only=True)
    """The limit on the number of items."""

    def __call__(self, entry: Entry) -> Any:
        if self.limit is not None:
            self.limit.check_length(entry.value)
        return self.read(entry)


@attrs.frozen
class Ignored:
    """A key that swarm mode does not support. Using it causes a warning that says what to do
    ``instead``."""

    instead: str
    severity: Severity = Severity.NORMAL

    def __call__(self, entry: Entry) -> None:
        entry.warn(
            "swarm mode does not support this, so it is ignored", self.instead, self.severity
        )


@attrs.frozen
class RejectedKey:
    """A key that cannot be ignored safely. Using it causes an error that says what to write
    ``instead``."""

    instead: str

    def __call__(self, entry: Entry) -> None:
        raise entry.refuse("swarm mode does not support this", self.instead)


@attrs.frozen
class IgnoredKey:
    """A key without a meaning for a swarm, ignored without a warning."""

    def __call__(self, entry: Entry) -> None:
        """Read nothing."""


Keys = Mapping[str, Key | Ignored | RejectedKey | IgnoredKey]


def merge_values(
    keys: Keys, old: Mapping[str, Any], new: Mapping[str, Any], dialect: Dialect
) -> dict[str, Any]:
    """Return the values of two files, each key merged by its rule, or else replaced."""
    result = {**old, **new}
    for key, value in new.items():
        if key in old and isinstance(rule := keys.get(key), Key):
            result[key] = rule.merge(old[key], value, dialect)
    return result


def section(keys: Keys) -> Key:
    """Return a key whose value is a mapping of the nested ``keys``, which are merged one by one."""
    return Key(lambda entry: entry.fields(keys), partial(merge_values, keys), keys)
