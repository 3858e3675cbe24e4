"""The encoding of messages: one msgpack array each, with a version, checked when decoded.

``[version, code, to, from, term, epoch, ...fields in the order of the class]``. Entries are arrays
``[index, term, kind, data]``, and a configuration is embedded as the bytes of
``encode_configuration``. Malformed messages raise ``InvalidArgument`` before they reach a replica.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter, itemgetter
from typing import Any

import attrs
import msgpack

from pyswarm.errors import InvalidArgument
from pyswarm.raft.config import ENTRY_BYTES_MAX
from pyswarm.raft.configuration import decode_configuration, encode_configuration
from pyswarm.raft.entry import Entry, EntryKind, new_entry
from pyswarm.raft.message import (
    AppendEntries,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    LeaderSynced,
    Message,
    ReadReply,
    ReadRequest,
    Removed,
    SnapshotReply,
    Started,
    StartReply,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from pyswarm.raft.snapshot import SNAPSHOT_CHUNK_BYTES_MAX

WIRE_VERSION = 1
"""The first element of every message. Another version raises an error that names it."""
MESSAGE_BYTES_MAX = 2 * ENTRY_BYTES_MAX
"""The largest message: an append has one entry of any size, or a batch far below this limit."""

CODES: dict[int, type[Message]] = {
    1: VoteRequest,
    2: VoteReply,
    3: AppendEntries,
    4: AppendReply,
    5: Heartbeat,
    6: HeartbeatReply,
    7: InstallSnapshot,
    8: SnapshotReply,
    9: TimeoutNow,
    10: ReadRequest,
    11: ReadReply,
    12: Removed,
    13: StartReply,
    14: LeaderSynced,
}
"""The code of each message. A code is never reused for another message."""
_CODE_OF = {cls: code for code, cls in CODES.items()} | {Started: 1}
_FIELDS: dict[type[Message], tuple[attrs.Attribute[Any], ...]] = {
    cls: attrs.fields(cls) for cls in (*CODES.values(), Started)
}
_VALUES: dict[type[Message], Callable[[Any], tuple[Any, ...]]] = {
    cls: attrgetter(*(field.name for field in fields)) for cls, fields in _FIELDS.items()
}
_KINDS = tuple(EntryKind)
_STARTED = (True, True)
"""The last two fields of a :class:`Started`, which is encoded as a pre-vote for a leadership
transfer. There is no such request otherwise."""


def to_form(message: Message) -> tuple[Any, ...]:
    """Return ``message`` as a tuple for msgpack, to be packed together with other data."""
    cls = type(message)
    values = _VALUES[cls](message)
    if cls is InstallSnapshot:
        values = _with_configuration(encode_configuration, values)
    elif cls is Started:
        values += _STARTED
    return (WIRE_VERSION, _CODE_OF[cls], *values)


def encode(message: Message) -> bytes:
    """Encode ``message``."""
    packed: bytes = msgpack.packb(to_form(message))
    return packed


def decode(data: bytes) -> Message:
    """Decode a message. Raises ``InvalidArgument`` if ``data`` is not a valid message."""
    if len(data) > MESSAGE_BYTES_MAX:
        raise InvalidArgument(f"raft: a message of {len(data)} bytes is over {MESSAGE_BYTES_MAX}")
    try:
        form: Any = msgpack.unpackb(data, use_list=False)
    except Exception as error:
        raise InvalidArgument("raft: a message is not readable") from error
    return from_form(form)


def from_form(form: Any) -> Message:
    """Rebuild a message from the result of :func:`to_form`, which msgpack has unpacked with
    ``use_list=False``. Raises ``InvalidArgument`` if it is malformed."""
    if type(form) is not tuple or len(form) < 2:
        raise InvalidArgument("raft: a message is malformed")
    if form[0] != WIRE_VERSION:
        raise InvalidArgument(f"raft: a message of version {form[0]!r} is not understood")
    cls: Any = CODES.get(form[1]) if type(form[1]) is int else None
    if cls is None:
        raise InvalidArgument("raft: a message of an unknown type")
    types, numbers_of = _SCHEMAS[cls]
    fields = form[2:]
    if tuple(map(type, fields)) != types:
        raise InvalidArgument(f"raft: {cls.__name__} has unexpected fields")
    if min(numbers_of(fields)) < 0:  # msgpack has no integers above 2**64 - 1
        raise InvalidArgument(f"raft: {cls.__name__} has a negative number")
    if cls is AppendEntries:
        return _append(fields)
    if cls is InstallSnapshot:
        return _install_snapshot(fields)
    if cls is VoteRequest and fields[-2:] == _STARTED:
        return Started(*fields[:-2])
    message: Message = cls(*fields)
    return message


def _append(fields: tuple[Any, ...]) -> AppendEntries:
    to, from_, last_term, epoch, index, term, entries, commit = fields
    message = AppendEntries(to, from_, last_term, epoch, index, term, _entries(entries), commit)
    for entry_index, entry_term, _, _ in message.entries:
        index += 1
        if entry_index != index or not term <= entry_term <= last_term:
            raise InvalidArgument("raft: entries of an append are out of order")
        term = entry_term
    return message


def _install_snapshot(fields: tuple[Any, ...]) -> InstallSnapshot:
    message = InstallSnapshot(*_with_configuration(decode_configuration, fields))
    if message.chunk >= message.chunks or len(message.data) > SNAPSHOT_CHUNK_BYTES_MAX:
        raise InvalidArgument("raft: a snapshot's chunk is malformed")
    return message


def _with_configuration(convert: Callable[[Any], Any], fields: tuple[Any, ...]) -> tuple[Any, ...]:
    """Return the fields of an :class:`InstallSnapshot`, with its configuration converted."""
    at = [field.name for field in _FIELDS[InstallSnapshot]].index("configuration")
    return (*fields[:at], convert(fields[at]), *fields[at + 1 :])


def _entries(value: tuple[Any, ...]) -> tuple[Entry, ...]:
    """Decode the entries of an append, in one loop without calls: no code runs more often on a
    follower."""
    entries: list[Entry] = []
    for item in value:
        if type(item) is not tuple or len(item) != 4:
            raise InvalidArgument("raft: an entry is malformed")
        index, term, kind, data = item
        if type(index) is not int or type(term) is not int or type(data) is not bytes:
            raise InvalidArgument("raft: an entry is malformed")
        if type(kind) is not int or not 0 <= kind < len(_KINDS) or index < 1 or term < 1:
            raise InvalidArgument("raft: an entry is of an unknown kind")
        if kind == EntryKind.MEMBERSHIP:
            decode_configuration(data)
        entries.append(new_entry(Entry, (index, term, _KINDS[kind], data)))
    return tuple(entries)


_TYPES: dict[Any, type] = {
    "int": int,
    "MemberID": int,
    "bool": bool,
    "bytes": bytes,
    "tuple[Entry, ...]": tuple,
    "Configuration": bytes,
}
"""The type of each field in the encoded form, by its annotation in ``message.py``."""


def _schema(cls: type[Message]) -> tuple[tuple[type, ...], Callable[[Any], tuple[int, ...]]]:
    """Return the types of a message's encoded fields, and a function that selects the numbers. All
    fields are checked together: a call for each would take most of the time of a small message."""
    types = tuple(_TYPES[field.type] for field in _FIELDS[cls])
    return types, itemgetter(*[position for position, type in enumerate(types) if type is int])


_SCHEMAS = {cls: _schema(cls) for cls in CODES.values()}
