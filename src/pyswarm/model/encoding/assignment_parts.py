"""Splits large assignments into parts for sending, and joins the parts again.

The tasks, secrets and network members of one node have no size limit, but a message between nodes
does. The leader therefore sends large assignments as several :class:`Assignments` with consecutive
sequence numbers, of which all but the last have ``more`` set. The agent applies them together, so
it never sees a task without its secrets, or a full set that lacks a running task.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Any

import attrs

from pyswarm.model.encoding.shared_rows import EncodedRows
from pyswarm.model.objects import Sealed, Task
from pyswarm.model.rules.limits import size_of
from pyswarm.model.session import Assignments, Dependency, NetworkNews, Plain, Traffic

PART_BYTES_MAX = 2 * 1024 * 1024
"""The largest estimated size of a part. A single larger item gets a part of its own. A part takes
some tens of milliseconds to encode."""

ITEM_BYTES = 256  # an item's ids, addresses and other small fields
PORT_BYTES = 24
ROW_BYTES = 96  # is added to an encoded row, for the work of decoding it

_Item = tuple[Any, str, Any]
"""One item of a message, as (owner, field name, item). The owner is the assignments, the traffic,
or a network's update."""

_FIELDS: dict[type, tuple[str, ...]] = {
    Assignments: ("dependencies", "tasks"),
    Traffic: ("frontends", "backends"),
    NetworkNews: ("services", "members"),
}
"""The fields that are split. The first part has all other fields."""


def split(message: Assignments) -> list[Assignments]:
    """Return the parts of ``message``, with sequence numbers that start at the message's number."""
    groups: list[list[_Item]] = [[]]
    total = 0
    for item, size in _sized_items(message):
        if total and total + size > PART_BYTES_MAX:
            groups.append([])
            total = 0
        groups[-1].append(item)
        total += size
    if len(groups) == 1:
        return [message]
    return [
        attrs.evolve(
            _part(message, items, is_first=not number),
            sequence=message.sequence + number,
            more=number < len(groups) - 1,
        )
        for number, items in enumerate(groups)
    ]


def join_parts(parts: Sequence[Assignments]) -> Assignments:
    """Reassemble the message that :func:`split` divided into these parts."""
    first = parts[0]
    if len(parts) == 1:
        return first
    traffic = [part.traffic for part in parts if part.traffic is not None]
    networks: dict[str, list[NetworkNews]] = {}
    for part in parts:
        for update in part.networks:
            networks.setdefault(update.network_id, []).append(update)
    joined: Assignments = attrs.evolve(
        _concatenated(parts),
        more=False,
        traffic=_concatenated(traffic) if traffic else None,
        networks=tuple(map(_concatenated, networks.values())),
    )
    return joined


def estimated_bytes(message: Assignments) -> int:
    """Return the size by which ``message`` is split."""
    return sum(size for _, size in _sized_items(message))


def _sized_items(message: Assignments) -> Iterator[tuple[_Item, int]]:
    known: dict[int, int] = {}
    for owner in _owners(message):
        for field in _FIELDS[owner.__class__]:
            if items := getattr(owner, field):
                for item in _pieces(items) if isinstance(items, EncodedRows) else items:
                    yield (owner, field, item), _size(item, known)


def _pieces(rows: EncodedRows) -> list[EncodedRows]:
    """Divide shared rows into items that each fill a part, so that no part has two of them."""
    if len(rows) == 1 or _size(rows, {}) <= PART_BYTES_MAX:
        return [rows]
    if rows.pieces is None:
        totals = [0, *accumulate(map(ROW_BYTES.__add__, map(len, rows.encoded)))]
        rows.pieces, start = [], 0
        while start < len(rows):
            end = max(start + 1, bisect_right(totals, totals[start] + PART_BYTES_MAX) - 1)
            rows.pieces.append(EncodedRows.of(rows[start:end], rows.encoded[start:end]))
            start = end
    return rows.pieces


def _owners(message: Assignments) -> Iterator[Any]:
    yield message
    if message.traffic is not None:
        yield message.traffic
    yield from message.networks


def _size(item: Any, known: dict[int, int]) -> int:
    """Estimate an item's size. ``known`` has the sizes of values that tasks share, by identity."""
    if item.__class__ is EncodedRows:
        return len(item.data) + ROW_BYTES * len(item)
    if item.__class__ is Task:
        size = ITEM_BYTES + len(item.err) + PORT_BYTES * len(item.port_status)
        for shared in (item.spec, item.endpoint, item.log_driver):
            if shared is not None:
                if id(shared) not in known:
                    known[id(shared)] = size_of(shared)
                size += known[id(shared)]
        return size + sum(len(key) + len(text) for key, text in item.service_labels.items())
    if item.__class__ is Dependency:
        payload = item.payload
        if isinstance(payload, Sealed):
            return ITEM_BYTES + payload.length
        return ITEM_BYTES + (len(payload.data) if isinstance(payload, Plain) else 0)
    aliases = sum(map(len, getattr(item, "aliases", ())))
    return ITEM_BYTES + PORT_BYTES * len(item.ports) + aliases


def _part(message: Assignments, items: list[_Item], *, is_first: bool) -> Assignments:
    """Return the part of ``message`` that has these items."""
    contents: dict[int, dict[str, Any]] = {}
    for owner, field, item in items:
        if item.__class__ is EncodedRows:
            contents.setdefault(id(owner), {})[field] = item
        else:
            contents.setdefault(id(owner), {}).setdefault(field, []).append(item)

    def share(owner: Any, empty: Any) -> Any:
        content = contents.get(id(owner), {})
        fields = {field: content.get(field, ()) for field in _FIELDS[owner.__class__]}
        return attrs.evolve(owner if is_first else empty, **fields)

    def has_share(owner: Any) -> bool:
        return owner is not None and (is_first or id(owner) in contents)

    traffic = message.traffic
    part: Assignments = attrs.evolve(
        share(message, Assignments(message.session_id, 0, full=False)),
        traffic=share(traffic, Traffic()) if has_share(traffic) else None,
        networks=[
            share(update, NetworkNews(update.network_id))
            for update in message.networks
            if has_share(update)
        ],
    )
    return part


def _concatenated(pieces: Sequence[Any]) -> Any:
    """Return a copy of the first piece that has the items of all ``pieces``."""
    fields = _FIELDS[pieces[0].__class__]
    items = {field: [item for part in pieces for item in getattr(part, field)] for field in fields}
    return attrs.evolve(pieces[0], **items)
