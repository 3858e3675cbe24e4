"""The sizes of changes in bytes, by which turns and the watch history are bounded.

Tasks are written by the thousand and are nearly always small, so an ordinary task change counts as
a constant, as does any deletion. Every other change is encoded to measure it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgpack

from pyswarm.model.objects import Service, Task
from pyswarm.model.wire import differ_of, encode, encoder_of, pack
from pyswarm.store.change import Change
from pyswarm.store.reader import Reader
from pyswarm.store.task_codec import STAMPS, TaskWriter

Fields = dict[int, Any]

CHANGE_BYTES = 64
"""The size of an ordinary change: an id, a reason and a few small fields."""


class EntrySize:
    """Estimates how many bytes each write of a transaction adds to its log entry."""

    __slots__ = ("_services", "_writer", "fields")

    def __init__(self) -> None:
        self.fields: dict[int, Fields] = {}
        """The fields of the measured changes, by their ``id()``, for the entry to reuse. The
        transaction keeps these changes alive until it drops this object."""
        # The writer must not refer to the transaction: that cycle would outlive the turn.
        self._services: dict[str, Service | None] = {}
        self._writer: TaskWriter | None = None

    def of(self, change: Change, view: Reader) -> int:
        """Return the size of a write. Raises ``UnicodeEncodeError`` for an invalid string."""
        kind, old, new, _ = change
        if new is None:
            return CHANGE_BYTES
        if kind != "task":
            fields = self.fields[id(change)] = written_fields(old, new)
            return CHANGE_BYTES + len(pack(fields))
        if _is_ordinary(old, new, view):
            return CHANGE_BYTES + len(new.err) + len(new.message)
        self._services[new.service_id] = view.service(new.service_id)
        writer = self._writer = self._writer or TaskWriter(self._services.get)
        data = writer.new(new) if old is None else writer.changed(old, new)
        return CHANGE_BYTES + len(pack([data, writer.take_specs()]))


def written_fields(old: Any, new: Any) -> Fields:
    """Return the fields that an entry stores for a new or changed object other than a task."""
    if old is None:
        fields: Fields = encoder_of(new.__class__, STAMPS)(new)
    else:
        fields = differ_of(new.__class__, ("version", "updated_at"))(old, new)
    return fields


def _is_ordinary(old: Task | None, new: Task, view: Reader) -> bool:
    """Return whether a task's write is certainly small: every field that can be large is unchanged,
    or shared with the task's service."""
    if old is not None:
        return (
            new.networks is old.networks
            and new.port_status is old.port_status
            and new.assigned_generic is old.assigned_generic
            and new.endpoint is old.endpoint
            and new.spec is old.spec
        )
    service, endpoint = view.get("service", new.service_id), new.endpoint
    return (
        service is not None
        and new.spec is service.spec.task
        and new.service_labels is service.spec.labels
        and new.log_driver is None
        and (endpoint is None or endpoint is service.endpoint or not endpoint.spec.ports)
    )


def retained_size(changes: Iterable[Change]) -> int:
    """Estimate the bytes that only these changes keep in memory: what they replaced or deleted.

    The changes are already installed, so this must not raise, even for an invalid string.
    """
    size = 0
    specs: dict[int, None] = {}
    for kind, old, new, _ in changes:
        if old is None or kind == "request":
            continue
        if kind != "task":
            size += _difference(new, old)
            continue
        size += len(old.err) + len(old.message)
        if new is None:
            if old.log_driver is not None:
                size += _difference(None, old.log_driver)
            if id(old.spec) not in specs:
                specs[id(old.spec)] = None
                size += _difference(None, old.spec)
    return size


def _difference(base: Any, value: Any) -> int:
    """Return the encoded size of the fields of ``value`` that ``base`` does not share."""
    data = encode(value) if base is None else differ_of(value.__class__)(base, value)
    try:
        return len(pack(data))
    except UnicodeEncodeError:
        return len(msgpack.packb(data, unicode_errors="replace"))
