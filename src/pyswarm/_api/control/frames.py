"""Frames on the control socket: four bytes of length, then a msgpack array.

The first frame each way is the handshake: ``["pyswarm-control", version, format]`` from the client,
and ``["pyswarm-control", version, about, format, limits]`` from the daemon. The format says which
fields the sender knows, ``about`` describes the daemon's node, and :mod:`.call_limits` explains the
limits. Then the client makes numbered calls, and the daemon answers them::

    client                                          daemon
    [CALL, n, target, method, self, args, kwargs]   [DONE, n, value, self, about] | [FAIL, n, error]
    [CANCEL, n]
    [OPEN, n, target, method, self, args, kwargs]   [DONE, n, …]                  | [FAIL, n, error]
    [TAKE, n]                                       [DONE, n, items or None]      | [FAIL, n, error]
    [CLOSE, n]

A client that repeats unanswered calls after it has connected again adds its id to its handshake.
The id and a call's number then identify the call on every connection.

On a swarm's port, the server also sends ``[HEARTBEAT, 0, has_leader, managers]`` every second. If a
call fails because the server has no leader, the server appends ``True`` to the ``FAIL`` frame,
which tells the client that another server may succeed. ``[END, 0, error]`` is the last frame to a
client whose credential has ended. On any socket, ``[DONE, 0, None, None, about]`` tells an idle
client that the swarm's time has jumped.

A stream's items are sent only on request (``TAKE``), so a slow reader delays nobody else. From
format 7 on, a limited number of ``[ITEMS, n, items]`` may precede the answer, which spares most of
these requests. A frame that is too large, late or not an array ends the connection.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from enum import IntEnum
from math import inf
from typing import Any, Protocol, runtime_checkable

import msgpack
import trio

from pyswarm._io.ioutil.host.task_identity import ByteStream as ByteStream
from pyswarm.errors import SwarmError
from pyswarm.model.limits import Limit

MAGIC = "pyswarm-control"
VERSION = 1
ITEMS_FORMAT = 7  # the first format whose clients know `Op.ITEMS`

HEAD = struct.Struct(">I")

REQUEST_BYTES_MAX = 4 * 1024 * 1024
"""The largest frame that a daemon reads; a spec or a secret is far smaller."""

CALL_BYTES = Limit(
    "bytes in one call over the control socket",
    REQUEST_BYTES_MAX,
    "pass large data in configs or secrets, and create those one at a time",
)

ANSWER_BYTES_MAX = 1024 * 1024 * 1024
"""The largest frame that a client reads: a list of a few million tasks fits."""

FRAME_S = 30.0  # how long it may take to receive a frame that has begun, or to send one
HANDSHAKE_S = 10.0  # how long the other end may take for its handshake
HEARTBEAT_S = 1.0
IDLE_HEARTBEAT_S = 5.0
"""The interval between heartbeats to a task that has sent nothing since the last one, as long as
there is a leader. A swarm may have thousands of such tasks."""
CHUNK_BYTES = 64 * 1024


RENEWAL, RELEASE = ("locks", "_renew"), ("locks", "_release")
"""The targets and methods of the calls that must not wait behind a client's other work."""
LEASE_CALL_BYTES_MAX = 64 * 1024  # a renewal may list all partitions of its lease


class Op(IntEnum):
    """The kind of a frame."""

    CALL = 1
    CANCEL = 2
    OPEN = 3
    TAKE = 4
    CLOSE = 5
    DONE = 6
    FAIL = 7
    HEARTBEAT = 8
    END = 9
    ITEMS = 10


class BadFrame(Exception):
    """The peer sent data that is not a frame of this version."""


def is_lease_call(frame: Sequence[Any], size: int) -> bool:
    """Return whether a frame of ``size`` bytes renews or releases a lease."""
    is_small_call = frame[0] == Op.CALL and size <= LEASE_CALL_BYTES_MAX
    return is_small_call and tuple(frame[2:4]) in (RENEWAL, RELEASE)


@runtime_checkable
class BufferedStream(Protocol):
    """A stream that can accept data without waiting."""

    def send_nowait(self, data: bytes, /) -> bool:
        """Send data. Return False if some of it is left for the next ``send_all``."""
        ...


class Frames:
    """Frames over a stream. One reader, one writer at a time."""

    def __init__(self, stream: ByteStream, *, bytes_max: int) -> None:
        self._stream = stream
        self.bytes_max: int = bytes_max  # the size limit of an incoming frame
        self.received_at: float = trio.current_time()  # when bytes last arrived
        self._first_sent_at = inf  # when the first frame since then was sent
        self._sending_at = inf  # when the frame that is being sent began
        self.paced_answers: trio.Lock = trio.Lock()
        """Held while an answer to a rate-limited caller is sent and charged to its limit.
        Heartbeats and the answers to lease calls are sent without this lock, so that throttling
        does not make the connection look dead or let a lease expire."""
        self._buffer = bytearray()
        self.buffered: BufferedStream | None = (
            stream if isinstance(stream, BufferedStream) else None
        )

    @property
    def unanswered_at(self) -> float:
        """Since when a frame has been waiting for a sign of life. That includes a frame that is
        stuck, because it keeps later ones, such as a renewal, from being sent."""
        return min(self._first_sent_at, max(self._sending_at, self.received_at))

    async def read(self) -> list[Any] | None:
        """Return the next frame, None at the end. Raises ``BadFrame``, ``BrokenResourceError``."""
        data = await self._read_packed()
        return None if data is None else self._unpack(data)

    async def dispatch(self, handle: Callable[[list[Any], int], None]) -> None:
        """Pass each frame and its size to ``handle``, until the end; see :meth:`read`."""
        while (data := await self._read_packed()) is not None:
            handle(self._unpack(data), len(data))

    async def _read_packed(self) -> bytes | None:
        if not self._buffer and not await self._receive_more():
            return None
        with trio.move_on_after(FRAME_S):
            head = await self._read_exactly(HEAD.size)
            (size,) = HEAD.unpack(head)
            if size > self.bytes_max:
                raise BadFrame(f"a frame of {size} bytes; at most {self.bytes_max} are read")
            return await self._read_body(size)
        raise BadFrame(f"a frame took more than {FRAME_S:g} s")

    async def write(self, frame: list[Any]) -> int:
        """Send a frame, and return its size. Raises ``trio.BrokenResourceError``, also for a
        stalled peer."""
        await self.write_packed(data := msgpack.packb(frame))
        return len(data)

    async def write_packed(self, data: bytes) -> None:
        """Send a frame that is already encoded; see :meth:`write`."""
        self._sending_at = trio.current_time()
        self._first_sent_at = min(self._first_sent_at, self._sending_at)
        with trio.move_on_after(FRAME_S) as waiting:
            await self._stream.send_all(HEAD.pack(len(data)) + data)
        self._sending_at = inf
        if waiting.cancelled_caught:
            raise trio.BrokenResourceError(f"the peer did not read a frame within {FRAME_S:g} s")

    async def aclose(self) -> None:
        """Close the connection."""
        with trio.CancelScope() as scope:
            scope.cancel()  # at once, whatever is in progress
            await self._stream.aclose()

    async def _read_body(self, size: int) -> bytes:
        return await self._read_exactly(size)

    async def _read_exactly(self, size: int) -> bytes:
        while len(self._buffer) < size:
            if not await self._receive_more():
                raise BadFrame("the connection ended within a frame")
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    async def _receive_more(self) -> bool:
        data = await self._stream.receive_some(CHUNK_BYTES)
        self.received_at, self._first_sent_at = trio.current_time(), inf
        self._buffer += data
        return bool(data)

    def _unpack(self, data: bytes, **hooks: Any) -> list[Any]:
        try:
            frame = msgpack.unpackb(data, strict_map_key=False, **hooks)
        except SwarmError:  # from a hook
            raise
        except Exception as problem:
            raise BadFrame(f"no msgpack: {type(problem).__name__}") from None
        if not isinstance(frame, list) or not frame:
            raise BadFrame("a frame must be an array")
        return frame
