"""Grants: the rights of a credential or of a service's tasks."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, cast
from urllib.parse import unquote

import attrs

from pyswarm._base.arguments import as_tuple
from pyswarm._base.machine import Caller
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.custom_objects.kinds import check_kind, kind_of_class
from pyswarm.model.value import Spec

GRANTS_LABEL = "pyswarm.grants"  # the label that stands for a service's grants in Docker's formats

GRANTS_MAX = 1024  # the most entries in each list of grants
PATTERN_CHARACTERS_MAX = 256  # the longest name of an object or lock, and a "*"

VIA_CREDENTIAL, VIA_TASK = "credential", "task"
"""The values of ``Caller.via`` for callers with limited rights."""

_FORM = "write it as in 'read=Flag, write=Report:eu-*, lock=reports/*, monitor'"


def _kinds(
    given: type | Collection[type | str] | Mapping[Any, str | Sequence[str]],  # keys are invariant
) -> tuple[str, ...]:
    pairs: list[tuple[object, object]]
    if isinstance(given, Mapping):
        pairs = [
            (kind, pattern)
            for kind, some in given.items()
            for pattern in as_tuple(some, str | type)
        ]
    else:
        pairs = [_split(entry) for entry in as_tuple(given, str | type)]
    entries = []
    for kind, pattern in pairs:
        name = kind_of_class(kind).name if isinstance(kind, type) else cast("str", kind)
        check_kind(name)
        text = _pattern(pattern)
        # The name of a kind does not show whether it is case-sensitive.
        if isinstance(kind, type) and kind_of_class(kind).case_sensitive is False:
            text = text.lower()
        entries.append(name if text == "*" else f"{name}:{text}")
    return _canonical(entries)


def _locks(given: Sequence[str]) -> tuple[str, ...]:
    return _canonical([_pattern(pattern) for pattern in as_tuple(given, str | type)])


def _split(entry: object) -> tuple[object, object]:
    if isinstance(entry, str) and ":" in entry:
        kind, _, pattern = entry.partition(":")
        return kind, pattern
    return entry, "*"


def _pattern(text: object) -> str:
    is_name = isinstance(text, str) and text.isprintable() and text == text.strip()
    if not isinstance(text, str) or not is_name or not 0 < len(text) <= PATTERN_CHARACTERS_MAX:
        raise InvalidArgument(
            f"invalid name in a grant: {shown(text)}",
            hint="use a name, or a prefix followed by '*', without surrounding spaces",
        )
    if "*" in text[:-1]:
        raise InvalidArgument(
            f"invalid name in a grant: {shown(text)} has a '*' before its end",
            hint="a grant matches one name, or every name with a prefix, as in 'eu-*'",
        )
    return text


def _canonical(entries: list[str]) -> tuple[str, ...]:
    if len(entries) > GRANTS_MAX:
        raise InvalidArgument(
            f"too many grants: {len(entries)} is above the limit of {GRANTS_MAX}",
            hint="grant a prefix, such as 'eu-*'",
        )
    return tuple(sorted(dict.fromkeys(entries)))


@attrs.frozen(weakref_slot=False, repr=False)
class Grants(Spec):
    """The rights of a credential, or of a service's tasks. Everything else is refused.

    ``read`` and ``write`` take a list of kinds of objects, as in ``[Flag]``, or a mapping from
    kinds to one or several names, as in ``{Report: "eu-*"}``. A kind is a class or its stored name.
    A name that ends with ``*`` is a prefix. See docs/how-to/credentials.md.
    """

    read: tuple[str, ...] = attrs.field(default=(), converter=_kinds)
    """The objects to get, list, watch and cache, each as ``Kind`` or ``Kind:name``."""
    write: tuple[str, ...] = attrs.field(default=(), converter=_kinds)
    """The objects to create, update, remove and hold, which may also be read."""
    locks: tuple[str, ...] = attrs.field(default=(), converter=_locks)
    """The names of locks, singletons and partitions."""
    monitor: bool = False
    """Whether to read the status, health, events and logs, and nodes, services and tasks."""

    def __str__(self) -> str:
        lists = (("read", self.read), ("write", self.write), ("lock", self.locks))
        entries = [f"{key}={entry}" for key, listed in lists for entry in listed]
        escaped = [entry.replace("%", "%25").replace(",", "%2C") for entry in entries]
        return ", ".join([*escaped, *["monitor"] * self.monitor])


def parse_grants(given: Grants | str) -> Grants:
    """Convert the result of ``str(grants)`` back. Raises ``InvalidArgument``."""
    if isinstance(given, Grants):
        return given
    if not isinstance(given, str):
        raise InvalidArgument(f"expected Grants or a string, not {shown(given)}", hint=_FORM)
    lists: dict[str, list[str]] = {"read": [], "write": [], "lock": []}
    entries = [entry.strip() for entry in given.split(",") if entry.strip()]
    for entry in entries:
        key, is_pair, text = entry.partition("=")
        if is_pair and key.strip() in lists:
            lists[key.strip()].append(unquote(text.strip()))
        elif entry != "monitor":
            raise InvalidArgument(f"invalid grant: {shown(entry)}", hint=_FORM)
    return Grants(
        read=lists["read"], write=lists["write"], locks=lists["lock"], monitor="monitor" in entries
    )


def account_of(caller: Caller | None) -> str:
    """Return whose limits a caller's objects count against, or "" if it has full rights. The tasks
    of a service share them, so that a task cannot gain capacity by restarting."""
    if caller is None or caller.via not in (VIA_CREDENTIAL, VIA_TASK):
        return ""
    if caller.via == VIA_TASK:
        return f"service {caller.user.rsplit('.', 2)[0]}"
    return f"credential {caller.user}"
