"""Splits messages into fragments, so that a large message never delays a small message.

A connection carries fragments: eight bytes of header and at most 64 KiB of one message. Messages
travel in *lanes*, which are priority classes (:mod:`pyswarm._core.node.base.lanes`). Each lane
assembles one message at a time. So a heartbeat waits for one fragment at most, however large the
snapshot being sent is.

::

    version  lane  flags  reserved  length (4 bytes, big endian)  content
                   1 = first: its content begins with the length of the whole message (4 bytes)
                   2 = last

A length over the limit is refused as soon as the header arrives, before any memory is allocated.
The memory of one connection is limited to one incomplete message per lane.
"""

import struct
from collections import deque

from pyswarm._core.node.base.lanes import FRAGMENT_BYTES, LanePicker, waiting_lanes
from pyswarm._runtime.tls.wire import MESSAGE_BYTES_MAX, Lane
from pyswarm.errors import InvalidArgument

FRAME_VERSION = 1
FRAGMENT_BYTES_MAX = 64 * 1024  # the largest content that the protocol allows

QUEUE_BYTES_MAX = MESSAGE_BYTES_MAX + 16 * 1024 * 1024
"""The limit of queued bytes for one peer. Further messages are dropped."""

HEARTBEAT_BYTES_MAX = 1024 * 1024
"""Additional space for heartbeats and votes, which are small, when the queue is full."""

_HEADER = struct.Struct(">BBBxI")
_TOTAL = struct.Struct(">I")
_FIRST, _LAST = 1, 2
_WHOLE = struct.Struct(">BBBxII")  # both headers, for a message that fits into one fragment
_LANES = len(Lane)


def whole_fragment(lane: int, message: bytes) -> bytes:
    """Return the only fragment of a message of at most :data:`FRAGMENT_BYTES_MAX` bytes."""
    size = len(message)
    return _WHOLE.pack(FRAME_VERSION, lane, _FIRST | _LAST, size + _TOTAL.size, size) + message


class FrameReader:
    """Assembles messages from bytes. ``limit`` is the largest accepted message."""

    def __init__(self, limit: int = MESSAGE_BYTES_MAX) -> None:
        self.limit = limit
        self._buffer = bytearray()
        self._parts: list[bytearray | None] = [None] * _LANES
        self._totals = [0] * _LANES

    def incomplete_lanes(self) -> list[int]:
        """Return the lanes in which a part of a message has arrived."""
        return waiting_lanes(self._parts) + list(self._buffer[1:2])

    def feed(self, data: bytes) -> list[bytes]:
        """Return the messages that ``data`` completes. Raises ``InvalidArgument``."""
        messages, start, size = [], 0, len(data)
        # Most reads consist of whole small messages, which need no assembly.
        while not self._buffer and start + _WHOLE.size < size:
            version, lane, flags, length, total = _WHOLE.unpack_from(data, start)
            end = start + _WHOLE.size + total
            if (
                (version, flags, length) != (FRAME_VERSION, _FIRST | _LAST, total + _TOTAL.size)
                or end > size
                or total > min(FRAGMENT_BYTES_MAX, self.limit)
                or lane >= _LANES
                or self._parts[lane] is not None
            ):
                break
            messages.append(data[start + _WHOLE.size : end])
            start = end
        if start == size:
            return messages
        self._buffer += data[start:]
        while (fragment := self._next_fragment()) is not None:
            message = self._add_fragment(*fragment)
            if message is not None:
                messages.append(message)
        return messages

    def _next_fragment(self) -> tuple[int, int, bytes] | None:
        buffer = self._buffer
        if len(buffer) < _HEADER.size:
            return None
        version, lane, flags, length = _HEADER.unpack_from(buffer)
        if version != FRAME_VERSION:
            raise InvalidArgument(f"a frame of version {version} is not understood")
        if lane >= _LANES or flags > _FIRST | _LAST or length > FRAGMENT_BYTES_MAX + _TOTAL.size:
            raise InvalidArgument("a frame is malformed")
        end = _HEADER.size + length
        if len(buffer) < end:
            return None
        content = bytes(buffer[_HEADER.size : end])
        del buffer[:end]
        return lane, flags, content

    def _add_fragment(self, lane: int, flags: int, content: bytes) -> bytes | None:
        part = self._parts[lane]
        if flags & _FIRST:
            if part is not None or len(content) < _TOTAL.size:
                raise InvalidArgument("a frame begins a message inside another one")
            (total,) = _TOTAL.unpack_from(content)
            if total > self.limit:
                raise InvalidArgument(f"a message of {total} bytes is over {self.limit}")
            part = self._parts[lane] = bytearray()
            self._totals[lane] = total
            content = content[_TOTAL.size :]
        if part is None or (not content and not flags & _LAST):
            raise InvalidArgument("a frame continues a message that never began")
        part += content
        if len(part) > self._totals[lane]:
            raise InvalidArgument("a message is longer than its header states")
        if not flags & _LAST:
            return None
        if len(part) != self._totals[lane]:
            raise InvalidArgument("a message is shorter than its header states")
        self._parts[lane] = None
        return bytes(part)


class SendQueue:
    """The queue of one connection, by lane."""

    def __init__(self, limit: int = QUEUE_BYTES_MAX) -> None:
        self.waiting_bytes: int = 0
        self._limit = limit
        self._lanes: list[deque[bytes]] = [deque() for _ in Lane]
        self._sent = [0] * _LANES  # how much of each lane's first message is sent
        self._picker = LanePicker()

    def __bool__(self) -> bool:
        return any(self._lanes)

    def put(self, lane: Lane, message: bytes) -> bool:
        """Queue a message. Return False if there is no space."""
        limit = self._limit + (HEARTBEAT_BYTES_MAX if lane is Lane.HEARTBEAT else 0)
        if self.waiting_bytes and self.waiting_bytes + len(message) > limit:
            return False
        self._lanes[lane].append(message)
        self.waiting_bytes += len(message)
        return True

    def next_fragment(self) -> bytes:
        """Return the next fragment to send; b"" if the queue is empty."""
        lane = self._picker.pick(self._lanes) if self else None
        return b"" if lane is None else self._cut_fragment(lane, self._lanes[lane])

    def waiting_lanes(self) -> list[int]:
        """Return the lanes that have something to send."""
        return waiting_lanes(self._lanes)

    def _cut_fragment(self, lane: int, messages: deque[bytes]) -> bytes:
        message, start = messages[0], self._sent[lane]
        if len(message) <= FRAGMENT_BYTES:
            self.waiting_bytes -= len(messages.popleft())
            return whole_fragment(lane, message)
        content = message[start : start + FRAGMENT_BYTES]
        end = start + len(content)
        flags = 0
        if start == 0:
            flags |= _FIRST
            content = _TOTAL.pack(len(message)) + content
        self._sent[lane] = end
        if end == len(message):
            flags |= _LAST
            messages.popleft()
            self._sent[lane] = 0
            self.waiting_bytes -= len(message)
        return _HEADER.pack(FRAME_VERSION, lane, flags, len(content)) + content

    def move_to(self, other: SendQueue) -> None:
        """Move the messages of :meth:`take_unsent` to another queue, as far as it has space."""
        for lane, message in self.take_unsent():
            other.put(lane, message)

    def take_unsent(self) -> list[tuple[Lane, bytes]]:
        """Remove and return every message of which no fragment has been sent yet."""
        taken = []
        for lane, messages in enumerate(self._lanes):
            partly_sent = messages.popleft() if messages and self._sent[lane] else None
            taken += [(Lane(lane), message) for message in messages]
            messages.clear()
            if partly_sent is not None:
                messages.append(partly_sent)
        self.waiting_bytes = sum(len(message) for lane in self._lanes for message in lane)
        return taken
