"""The encoding of messages: one msgpack array each, with a version, checked when decoded.

``[version, code, to, from, term, epoch, ...fields in the order of the class]``. Entries are arrays
``[index, term, kind, data]``, and a configuration is embedded as the bytes of
``encode_configuration``. Malformed messages raise ``InvalidArgument`` before they reach a replica.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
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
transfer. There is no such request otherwise, and members of versions that do not count starts
refuse it without further effect. A new code would make their managers close the connection. So a
member that gets an answer knows that the peer reads the newer codes."""


def to_form(message: Message) -> tuple[Any, ...]:
    """Return ``message`` as a tuple for msgpack, to be packed together with other data."""
    cls = type(message)
    values = _VALUES[cls](message)
    if cls is InstallSnapshot:
        values = tuple(
            encode_configuration(value) if field.name == "configuration" else value
            for field, value in zip(_FIELDS[cls], values, strict=True)
        )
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
    schema = _SCHEMAS[cls]
    fields = form[2:]
    if tuple(map(type, fields)) != schema.types:
        raise InvalidArgument(f"raft: {cls.__name__} has unexpected fields")
    if min(schema.numbers(fields)) < 0:  # msgpack has no integers above 2**64 - 1
        raise InvalidArgument(f"raft: {cls.__name__} has a negative number")
    if schema.inner is not None:
        position, read = schema.inner
        fields = (*fields[:position], read(fields[position]), *fields[position + 1 :])
    elif cls is VoteRequest and fields[-2:] == _STARTED:
        return Started(*fields[:-2])
    message: Message = cls(*fields)
    if schema.inner is not None:
        check_consistent(message)
    return message


def check_consistent(message: Message) -> None:
    """Raise ``InvalidArgument`` for values that have the right types but contradict each other."""
    if type(message) is AppendEntries:
        index, term = message.prev_index, message.prev_term
        last_term = message.term
        for entry_index, entry_term, _, _ in message.entries:
            index += 1
            if entry_index != index or not term <= entry_term <= last_term:
                raise InvalidArgument("raft: entries of an append are out of order")
            term = entry_term
    elif type(message) is InstallSnapshot and not (
        message.chunk < message.chunks and len(message.data) <= SNAPSHOT_CHUNK_BYTES_MAX
    ):
        raise InvalidArgument("raft: a snapshot's chunk is malformed")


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
_READERS: dict[Any, Callable[[Any], Any]] = {
    "tuple[Entry, ...]": _entries,
    "Configuration": decode_configuration,
}
"""The decoders of fields whose encoded form has another type; a message has at most one such
field."""


class MessageSchema:
    """The checks and decoders for the fields of one message class. All fields are checked together:
    a call for each would take most of the time of a small message."""

    __slots__ = ("inner", "numbers", "types")

    def __init__(self, annotations: Sequence[Any]) -> None:
        self.types: tuple[type, ...] = tuple(_TYPES[annotation] for annotation in annotations)
        self.numbers: Callable[[tuple[Any, ...]], tuple[int, ...]] = itemgetter(
            *[position for position, type in enumerate(self.types) if type is int]
        )
        inner = [
            (at, _READERS[annotation])
            for at, annotation in enumerate(annotations)
            if annotation in _READERS
        ]
        assert len(inner) <= 1
        self.inner: tuple[int, Callable[[Any], Any]] | None = inner[0] if inner else None
        """The position and decoder of the field that needs decoding, or None."""


_SCHEMAS = {cls: MessageSchema([field.type for field in fields]) for cls, fields in _FIELDS.items()}
