"""Compatibility between versions of pyswarm that share a swarm during an upgrade.

A node refuses fields that it does not know, so a new field may only be written or sent when every
reader knows it. Each version of pyswarm has a *format* number, :data:`FORMAT`. A field that is
new in format 13 is declared with ``attrs.field(default=…, metadata=since(13))``.

- A node reports its format in its description, as an engine label, which every version accepts.
- ``Swarm.format`` is the format that the swarm writes. The leader raises it once all managers can
  read a newer one (:mod:`pyswarm._core.node.members.upgrade`).
- A transaction leaves out newer fields (:func:`within`), which keep their defaults until the format
  is raised. A request that sets such a field is refused, with the name of the field.
- Log entries, snapshots and disks state their format, so that an older release refuses them.
- A message to an agent leaves out the fields that are newer than the agent's format.

Only the previous release, which has :data:`OLDEST_FORMAT`, may run beside this one
(:mod:`pyswarm._core.node.members.releases`). Stored data may have any earlier format.
"""

from __future__ import annotations

import typing
from collections.abc import Iterator
from functools import cache
from typing import Any, Literal, TypeVar, cast

import attrs

from pyswarm._base.version import __version__
from pyswarm.errors import FailedPrecondition
from pyswarm.model.encoding.format_gates import RUNS_FORMAT, STATED_FORMAT
from pyswarm.model.labels import FrozenDict
from pyswarm.model.objects import NodeDescription
from pyswarm.model.replace import replace
from pyswarm.model.specs import ReplicatedJob, ServiceSpec, with_limit

T = TypeVar("T")

FORMAT = 13  # this version's format
OLDEST_FORMAT = 12
"""The oldest format of a peer, and of a swarm that this release leads."""
RELEASES = {12: "1.5", 13: "2.0"}
FORMAT_LABEL = "pyswarm.format"
VERSION_LABEL = "pyswarm.version"


def introduced(description: NodeDescription) -> NodeDescription:
    """Return ``description`` with labels for this node's format and version, unless it has a format
    label already."""
    if FORMAT_LABEL in description.engine_labels:
        return description
    added = {FORMAT_LABEL: str(FORMAT), VERSION_LABEL: __version__}
    labels = FrozenDict(sorted({**description.engine_labels, **added}.items()))
    return attrs.evolve(description, engine_labels=labels)


def version_of(description: NodeDescription | None) -> str:
    """Return the version of pyswarm that a node runs, or "" for a node that does not report it."""
    labels = description.engine_labels if description is not None else {}
    return labels.get(VERSION_LABEL, "")


def format_of(description: NodeDescription | None) -> int:
    """Return the format that a node reports, or 1 if it reports none."""
    label = description.engine_labels.get(FORMAT_LABEL, "") if description is not None else ""
    return int(label) if label.isdecimal() else 1


def release_of(format: int) -> str:
    """Return the release that introduced a supported format."""
    return RELEASES[format]


def stated(format: int) -> int:
    """Return the number with which data of a swarm in ``format`` is marked."""
    return format if format >= STATED_FORMAT else 1


def check_supported(format: int, peer: str) -> None:
    """Raise ``FailedPrecondition`` if a peer's release is too old to work with this one."""
    if format < OLDEST_FORMAT:
        raise unsupported_release(peer)


def unsupported_release(peer: str) -> FailedPrecondition:
    """Return the error for a peer that is too old. The advice is a part of the message, because the
    refusal of a session has no hint."""
    oldest = release_of(OLDEST_FORMAT)
    return FailedPrecondition(
        f"{peer} runs a release before pyswarm {oldest}, which cannot work with pyswarm "
        f"{release_of(FORMAT)}; upgrade all nodes and clients through {oldest}, or stop all nodes "
        "first and upgrade them together",
        details={"release": oldest},
    )


def within(value: T, format: int) -> T:
    """Return ``value`` with the defaults in all fields newer than ``format``."""
    if format >= FORMAT:
        return value
    from pyswarm.model.session import Frontend  # few clients need the messages of sessions

    if isinstance(value, ReplicatedJob) and format < RUNS_FORMAT:
        return cast("T", with_limit(value))
    if isinstance(value, Frontend) and any(port.is_loopback for port in value.ports):
        # A node of 1.5 would open those ports at all addresses.
        ports = tuple([port for port in value.ports if not port.is_loopback])
        return cast("T", replace(value, ports=ports))
    cls: Any = value.__class__
    changes = {
        name: default
        for name, default in _newer_fields(cls, format)
        if getattr(value, name) != default
    }
    for name in _nested_fields(cls, format):
        old = getattr(value, name)
        if (new := _within_content(old, format)) is not old:
            changes[name] = new
    return replace(value, **changes) if changes else value


def _within_content(content: Any, format: int) -> Any:
    if hasattr(content, "in_format"):  # rows that many nodes share
        return content.in_format(format, within)
    if isinstance(content, tuple):
        parts = tuple([_within_content(part, format) for part in content])
        is_same = all(new is old for new, old in zip(parts, content, strict=True))
        return content if is_same else parts
    return within(content, format) if attrs.has(content.__class__) else content


def fits(value: Any, format: int) -> bool:
    """Return whether ``value`` sets no field newer than ``format``."""
    return within(value, format) is value


def check_within(value: Any, format: int) -> None:
    """Raise ``FailedPrecondition`` if ``value`` sets a field newer than ``format``."""
    if format < FORMAT and (name := next(_newer_set_fields(value, format), None)) is not None:
        raise needs_newer_format(name, format)


def needs_newer_format(feature: str, format: int) -> FailedPrecondition:
    """Return the error for a feature that a swarm in ``format`` cannot store. If a request raises
    it and all managers are upgraded, the leader moves the swarm and runs the request again."""
    return FailedPrecondition(
        f"{feature} is not known to all managers of this swarm yet",
        hint="upgrade the managers that run an older version of pyswarm, or demote them",
        details={"field": feature, "format": format},
    )


def check_server_knows(value: Any, format: int) -> None:
    """Raise ``FailedPrecondition`` if a server of ``format`` would refuse or ignore a field or a
    setting of ``value``, which is a request or a spec."""

    def unknown_in(format: int) -> str | None:
        return next(_newer_set_fields(value, format), None)

    if format < FORMAT and (name := unknown_in(format)) is not None:
        needed = next(later for later in range(format, FORMAT + 1) if unknown_in(later) is None)
        raise needs_newer_release(name, needed, "server")


def check_client_keeps(old: ServiceSpec, new: ServiceSpec, format: int) -> None:
    """Raise ``FailedPrecondition`` if ``new`` resets a field that a client of ``format`` lacks."""
    for later in range(FORMAT - 1, format - 1, -1):
        kept = tuple(_newer_set_fields(new, later))
        for name in _newer_set_fields(old, later):
            if name not in kept:
                feature = f"replacing the spec of service {old.name}, which sets {name},"
                raise needs_newer_release(feature, later + 1, "client")


def needs_newer_release(
    feature: str, format: int, side: Literal["client", "server"]
) -> FailedPrecondition:
    """Return the error for a feature of ``format`` that one side of a connection lacks."""
    release = release_of(format)
    process = "this client" if side == "client" else "the replica or daemon that serves this client"
    return FailedPrecondition(
        f"{feature} needs pyswarm {release} or later, but the {side} runs an earlier release",
        hint=f"upgrade {process}",
        details={"release": release},
    )


def _newer_set_fields(content: Any, format: int) -> Iterator[str]:
    """Yield the names of the fields newer than ``format`` that are set."""
    if isinstance(content, tuple):
        for part in content:
            yield from _newer_set_fields(part, format)
    elif attrs.has(content.__class__):
        for name, default in _newer_fields(content.__class__, format):
            if getattr(content, name) != default:
                feature = attrs.fields_dict(content.__class__)[name].metadata.get("feature")
                yield feature or f"{content.__class__.__name__}.{name}"
        for name in _nested_fields(content.__class__, format):
            yield from _newer_set_fields(getattr(content, name), format)


# -- for each class, cached


@cache
def _newer_fields(cls: type, format: int) -> tuple[tuple[str, Any], ...]:
    """Return the fields newer than ``format``, with their defaults."""
    fields = attrs.fields(cast("Any", cls))
    return tuple([(field.name, field.default) for field in fields if _since(field) > format])


@cache
def _nested_fields(cls: type, format: int) -> tuple[str, ...]:
    """Return the fields whose values may themselves have fields newer than ``format``."""
    hints = typing.get_type_hints(cls)
    names = [field.name for field in attrs.fields(cast("Any", cls))]
    return tuple([name for name in names if _has_newer_fields(hints[name], format)])


def _has_newer_fields(hint: Any, format: int) -> bool:
    """Return whether any class in an annotation has newer fields, at any depth."""
    if hint is ReplicatedJob and format < RUNS_FORMAT:
        return True
    if isinstance(hint, type) and attrs.has(hint):
        return bool(_newer_fields(hint, format) or _nested_fields(hint, format))
    return any(_has_newer_fields(argument, format) for argument in typing.get_args(hint))


def _since(field: Any) -> int:
    return int(field.metadata.get("since", 1))
