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

A stream's items are sent only on request (``TAKE``), so a slow reader delays nobody else. A
limited number of ``[ITEMS, n, items]`` may precede the answer, which spares most of these
requests. A frame that is too large, stalls or is not an array ends the connection.

After the handshake, a large frame is sent in pieces, so that urgent ones need not wait for its end.
Its length has the bit ``IN_PIECES``, and each piece but the first begins with that bit alone. Small
frames may stand between two pieces. ``WANTS_RECEIPT`` may precede a frame or a piece, and the peer
answers it with ``RECEIPT`` (:mod:`.send_window`). Both take the place of a length.
"""

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum
from math import inf
from typing import Any, Protocol, runtime_checkable

import msgpack
import trio

from pyswarm._api.control.send_window import SendWindow
from pyswarm._io.host.task_identity import ByteStream as ByteStream
from pyswarm._io.loops.waiter import Wakeup
from pyswarm.errors import SwarmError
from pyswarm.model.rules.limits import Limit

MAGIC = "pyswarm-control"
VERSION = 1

HEAD = struct.Struct(">I")
IN_PIECES = 1 << 31
WANTS_RECEIPT, RECEIPT = 0xFFFF_FFFE, 0xFFFF_FFFF
PIECE_BYTES = 32 * 1024  # a quarter of a second at 1 Mbit/s

REQUEST_BYTES_MAX = 4 * 1024 * 1024
"""The largest frame that a daemon reads; a spec or a secret is far smaller."""

CALL_BYTES = Limit(
    "bytes in one call over the control socket",
    REQUEST_BYTES_MAX,
    "pass large data in configs or secrets, and create those one at a time",
)

ANSWER_BYTES_MAX = 1024 * 1024 * 1024
"""The largest frame that a client reads: a list of a few million tasks fits."""

FRAME_S = 30.0  # how long a frame that is being sent or received may make no progress
HANDSHAKE_S = 10.0  # how long the other end may take for its handshake
HEARTBEAT_S = 1.0
IDLE_HEARTBEAT_S = 5.0
"""The interval between heartbeats to a task that has sent nothing since the last one, as long as
there is a leader. A swarm may have thousands of such tasks."""
CHUNK_BYTES = 64 * 1024


RENEWAL, RELEASE = ("locks", "_renew"), ("locks", "_release")
"""The targets and methods of the calls that must not wait behind a client's other work."""
LEASE_CALL_BYTES_MAX = 64 * 1024  # a renewal may list all partitions of its lease
SMALL_BYTES_MAX = LEASE_CALL_BYTES_MAX  # the largest frame that may overtake another
HEALTH = ("cluster", "_health")
"""The call that reports a node as unresponsive if its answer is late."""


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
    """Frames over a stream. One task may read. Several may write, but only one of them frames
    that are larger than ``SMALL_BYTES_MAX``."""

    def __init__(self, stream: ByteStream, *, bytes_max: int) -> None:
        self._stream = stream
        self.bytes_max: int = bytes_max  # the size limit of an incoming frame
        self.received_at: float = trio.current_time()  # when bytes last arrived
        self._first_sent_at = inf  # when the first frame since then was sent
        self._sending_at = inf  # when the piece that is being sent began
        self.advanced_at: float = -inf  # when a large frame last advanced, in either direction
        self.transfer_s: float = 0.0  # how long the last frame took from its first byte to its last
        self.sends_pieces: bool = False  # set once the handshake is over
        self._window = SendWindow()
        self._is_reading = True  # otherwise receipts cannot arrive
        self._owed_receipts, self._owes_receipts = 0, Wakeup()
        self.sending: trio.Lock = trio.Lock()  # held while no other frame may begin
        self._pieces: list[bytes] = []  # those of the large frame that is arriving
        self._large_size, self._large_began_at = 0, 0.0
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
        while True:
            if not self._buffer and not self._large_size and not await self._receive_more():
                return None
            (head,) = HEAD.unpack(await self._read_exactly(HEAD.size))
            if head == RECEIPT and self._window.outstanding:
                self._window.on_receipt()
                continue
            if head == WANTS_RECEIPT:
                self._owed_receipts += 1
                self._owes_receipts.wake()
                (head,) = HEAD.unpack(await self._read_exactly(HEAD.size))
            size, began_at = head & ~IN_PIECES, self.received_at
            limit = min(self.bytes_max, SMALL_BYTES_MAX) if self._large_size else self.bytes_max
            if size > limit:
                raise BadFrame(f"a frame of {size} bytes; at most {limit} are read")
            if not head & IN_PIECES:
                await self._wait_for_buffer(size)
                data = await self._read_exactly(size)
                self.transfer_s = self.received_at - began_at
                return data
            if bool(size) == bool(self._large_size):
                raise BadFrame("the pieces of a frame are out of order")
            if size:
                await self._wait_for_buffer(size)
                self._large_size, self._large_began_at = size, began_at
            missing = self._large_size - len(self._pieces) * PIECE_BYTES
            self._pieces.append(await self._read_exactly(min(missing, PIECE_BYTES)))
            if missing <= PIECE_BYTES:
                pieces, self._pieces, self._large_size = self._pieces, [], 0
                self.transfer_s = self.received_at - self._large_began_at
                return b"".join(pieces)

    async def write(self, frame: list[Any]) -> int:
        """Send a frame, and return its size. Raises ``trio.BrokenResourceError``, also for a
        stalled peer."""
        await self.write_packed(data := msgpack.packb(frame))
        return len(data)

    async def write_packed(self, data: bytes) -> None:
        """Send a frame that is already encoded; see :meth:`write`."""
        if not self.sends_pieces:
            await self._send(self._split(HEAD.pack(len(data)) + data))
        elif len(data) <= SMALL_BYTES_MAX:
            await self._send_in_window(len(data), data)
        else:
            for number, piece in enumerate(self._split(data)):
                await self._send_in_window(IN_PIECES | (0 if number else len(data)), piece)

    async def send_receipts(self) -> None:
        """Send the receipts that the peer asks for, until cancelled."""
        while True:
            while not self._owed_receipts:
                await self._owes_receipts.wait()
            count, self._owed_receipts = self._owed_receipts, 0
            await self._send([HEAD.pack(RECEIPT) * count])

    async def _send_in_window(self, head: int, data: bytes) -> None:
        """The wait comes last, so that it never holds back an urgent frame."""
        request = HEAD.pack(WANTS_RECEIPT) if self._window.count(len(data)) else b""
        await self._send([request + HEAD.pack(head) + data])
        if request and self._is_reading:
            await self._window.wait()

    def _split(self, data: bytes) -> Iterator[bytes]:
        for start in range(0, len(data), PIECE_BYTES):
            if start:
                self.advanced_at = trio.current_time()
            yield data[start : start + PIECE_BYTES]

    async def _send(self, pieces: Iterable[bytes]) -> None:
        """Send these bytes without another frame between them."""
        try:
            self.sending.acquire_nowait()  # this spares most frames a turn of the event loop
        except trio.WouldBlock:
            await self.sending.acquire()
        try:
            for piece in pieces:
                if self._sending_at != inf:
                    raise trio.BrokenResourceError("an earlier frame was sent only in part")
                self._sending_at = trio.current_time()
                self._first_sent_at = min(self._first_sent_at, self._sending_at)
                with trio.move_on_after(FRAME_S) as waiting:
                    await self._stream.send_all(piece)
                if waiting.cancelled_caught:
                    raise trio.BrokenResourceError(f"the peer has not read for {FRAME_S:g} s")
                self._sending_at = inf
        finally:
            self.sending.release()

    async def aclose(self) -> None:
        """Close the connection."""
        with trio.CancelScope() as scope:
            scope.cancel()  # at once, whatever is in progress
            await self._stream.aclose()

    async def _wait_for_buffer(self, size: int) -> None:
        """Wait until a frame of this size may be read."""

    async def _read_exactly(self, size: int) -> bytes:
        while len(self._buffer) < size:
            with trio.move_on_after(FRAME_S) as waiting:
                if not await self._receive_more():
                    raise BadFrame("the connection ended within a frame")
            if waiting.cancelled_caught:
                raise BadFrame(f"a frame has made no progress for {FRAME_S:g} s")
            if self._large_size or size > SMALL_BYTES_MAX:
                self.advanced_at = self.received_at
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
