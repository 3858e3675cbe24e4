"""Published ports: ``"8080:80"`` in all its forms, and the long form."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from pyswarm._base.document import MappingNode, ScalarNode
from pyswarm.compose.entry import Entry
from pyswarm.compose.keys import IgnoredKey, Key, Keys
from pyswarm.compose.values import name, text
from pyswarm.compose.variables import Dialect
from pyswarm.model.parse import (
    LOOPBACK_ADDRESSES,
    ONLY_LOOPBACK,
    PORT_MAX,
    check_port_count,
    parse_ports,
)
from pyswarm.model.rules.limits import PORTS
from pyswarm.model.specs import PortConfig
from pyswarm.model.states import Protocol, PublishMode

HINT = 'write it like "8080:80", "53:53/udp" or "8000-8003:80-83"'

_short = re.compile(
    r"(?:(?P<address>\[[0-9a-f:.%]*\]|[0-9.]*|[0-9a-f:]*:[0-9a-f:]*):(?=[0-9-]*:))?"
    r"(?:(?P<published>[0-9]+(?:-[0-9]+)?)?:)?(?P<target>[0-9]+(?:-[0-9]+)?)(?:/(?P<protocol>\w+))?"
)
_range = re.compile(r"([0-9]{1,9})-([0-9]{1,9})")


def _port(entry: Entry) -> int:
    return entry.number(PORT_MAX)


def _published(entry: Entry) -> Sequence[int]:
    """Read a port, or a range of ports."""
    return _port_range(entry, text(entry)) if _range.fullmatch(text(entry)) else [_port(entry)]


def _port_range(entry: Entry, written: str) -> range:
    first, _, last = written.partition("-")
    if not 0 < int(first) <= int(last) <= PORT_MAX:
        raise entry.refuse(f"{text(entry)!r} is not a port: ports range from 1 to {PORT_MAX}")
    return range(int(first), int(last) + 1)


LONG_SYNTAX: Keys = {
    "target": Key(_port),
    "published": Key(_published),
    "protocol": Key(lambda entry: entry.word(*map(str, Protocol))),
    "mode": Key(lambda entry: entry.word(*map(str, PublishMode))),
    "name": IgnoredKey(),
    "app_protocol": IgnoredKey(),
    "host_ip": Key(name),
}


def ports(entry: Entry) -> tuple[PortConfig, ...]:
    """Read the list under ``ports``."""
    PORTS.check_length(entry.value)
    items = entry.entries()
    check_port_count(_ranges(item) for item in items)
    return tuple(dict.fromkeys(port for item in items for port in item.attempt(_parse_port) or ()))


def _ranges(item: Entry) -> str:
    """Return the port numbers of an item that may have ranges, without its address and protocol."""
    if item.value.__class__ is MappingNode and "published" in item.value:
        written = item.at("published").value
        return written if isinstance(written, str) and _range.fullmatch(written) else ""
    match = _short.fullmatch(item.value.strip().lower()) if isinstance(item.value, str) else None
    return ":".join(filter(None, match.group("published", "target"))) if match else ""


def merge_ports(old: tuple[PortConfig, ...], new: tuple[PortConfig, ...], dialect: Dialect) -> Any:
    """Merge two lists by published port; a later file's port replaces an earlier port."""
    by_identity = {_identity(port): port for port in (*old, *new)}
    return tuple(sorted(by_identity.values(), key=lambda port: port.published_port))


def _identity(port: PortConfig) -> tuple[Any, ...]:
    return port.protocol, port.published_port, 0 if port.published_port else port.target_port


def _parse_port(entry: Entry) -> tuple[PortConfig, ...]:
    if entry.value.__class__ is ScalarNode:
        return _parse_short_syntax(entry)
    raw = entry.fields(LONG_SYNTAX, required="target")
    is_loopback = _is_loopback(entry, raw.get("host_ip", ""))
    return tuple(
        PortConfig(
            target_port=raw["target"],
            published_port=published,
            protocol=Protocol(raw.get("protocol", "tcp")),
            publish_mode=PublishMode(raw.get("mode", "ingress")),
            is_loopback=is_loopback,
        )
        for published in raw.get("published", [0])
    )


def _parse_short_syntax(entry: Entry) -> tuple[PortConfig, ...]:
    match = _short.fullmatch(text(entry).strip().lower())
    if match is None:
        raise entry.refuse(f"{text(entry)!r} is not a port", HINT)
    address = "127.0.0.1:" if _is_loopback(entry, match["address"] or "") else ""
    published, target = match["published"] or "", match["target"]
    protocol = f"/{match['protocol']}" if match["protocol"] else ""
    if "-" in published and "-" not in target:  # one target port with a range of published ports
        texts = [f"{port}:{target}{protocol}" for port in _port_range(entry, published)]
    else:
        texts = [f"{published}:{target}{protocol}" if published else f"{target}{protocol}"]
    return tuple(port for item in texts for port in parse_ports(address + item))


def _is_loopback(entry: Entry, address: str) -> bool:
    if address not in ("", "0.0.0.0", "::", "[::]", *LOOPBACK_ADDRESSES):
        raise entry.refuse(f"a swarm cannot open a port only at {address}", ONLY_LOOPBACK)
    return address in LOOPBACK_ADDRESSES
