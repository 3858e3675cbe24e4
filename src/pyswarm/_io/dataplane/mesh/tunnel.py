"""A TLS connection between two nodes that carries one node's clients to the other's tasks.

Each client is a *stream* of frames. So one handshake serves all clients of a node, an idle client
costs no more than an entry in a table, and data that several clients send at the same time travels
as one TLS record, in one packet.

::

    stream (4 bytes)  kind (1)  length (3, big endian)  content

The client's node opens a stream with a request (task, port, protocol, in msgpack) which is accepted
or rejected. Once it is accepted, both ends forward data. For UDP each frame is a datagram.

Each stream has flow control: it sends only as much as the other end's window allows, so a
client that reads nothing delays no other. The window starts small and doubles while it is used up.
A window cannot be taken back, and its data waits in the node if the reader pauses. So once a node
has granted many large windows, it grants only what each reader's socket has room for.
"""

from __future__ import annotations

import ssl
import struct
from collections.abc import Callable
from socket import socket

import attrs
import msgpack

from pyswarm._io.dataplane.mesh.loop import IN, OUT, PollLoop
from pyswarm._io.dataplane.mesh.relay import Bytes, RelayEnd
from pyswarm._io.dataplane.mesh.sockets import disable_buffering, keep_alive
from pyswarm._io.net.channel import RECORD_BYTES, Channel
from pyswarm.model.rules.limits import MIB, Limit

HEAD = struct.Struct(">II")
NUMBER_MAX, LENGTH_MAX = 2**32 - 1, 2**24 - 1


DATA, OPEN, ACCEPT, REJECT = range(4)
END, RESET = 4, 5  # this side sends no more data; the stream is aborted
WINDOW = 6  # the other side may send more bytes; the frame's length is their number
REQUEST_BYTES_MAX = 65_535

INITIAL_WINDOW = 16 * 1024
"""The first window of a stream: as much as TCP itself lets a new connection send."""

WINDOW_MAX = 1024 * 1024  # the largest window: enough for 100 MB/s to a node that is 10 ms away

GRANTED_BYTES_MAX = 32 * WINDOW_MAX
"""How much a node's windows grow without regard to their readers. To exceed this is harmless,
because a reader that keeps up has room for a large window."""

LARGE_FRAME_BYTES = 32 * 1024
"""Frames of this size or more are sent at once, without a copy into a batch."""

HELD_BYTES = Limit(
    "bytes of datagrams that wait for a link to a node", MIB, "send less, or use a faster link"
)
"""While a tunnel is blocked, datagrams are held back. They then take turns with the TCP streams."""

ANSWER_TIMEOUT_S = 3.0  # how long the other node may take to find its task


@attrs.frozen
class StreamRequest:
    """The task and port that a client wants."""

    task_id: str
    port: int
    protocol: str = "tcp"

    def to_bytes(self) -> bytes:
        packed: bytes = msgpack.packb((self.task_id, self.port, self.protocol))
        return packed

    @classmethod
    def from_bytes(cls, data: bytes) -> StreamRequest:
        """Decode a request. Raises ``ValueError`` if ``data`` is not one."""
        try:
            task_id, port, protocol = msgpack.unpackb(data)
        except Exception:
            raise ValueError("not a question") from None
        if type(task_id) is not str or type(port) is not int or protocol not in ("tcp", "udp"):
            raise ValueError("not a question")
        return cls(task_id, port, protocol)


class Tunnel:
    """One end of a connection between two nodes. Runs in the loop's thread."""

    def __init__(
        self,
        loop: PollLoop,
        channel: Channel,
        on_request: Callable[[TunnelStream, bytes], None] | None = None,
        on_closed: Callable[[], object] = lambda: None,
    ) -> None:
        """Take over ``channel``, whose TLS handshake is done. Only an end with ``on_request``
        accepts requests, and calls it with each new stream. ``on_closed`` is called once."""
        assert channel.tls is not None
        self.loop = loop
        self.sock: socket = channel.sock
        disable_buffering(self.sock)
        keep_alive(self.sock)
        self.is_open: bool = True
        self.is_blocked: bool = False  # whether the socket's buffer is full
        self.streams: dict[int, TunnelStream] = {}
        self.waiting: dict[TunnelStream, None] = {}
        """Streams that have data to send while the tunnel is blocked."""
        self.since: float = loop.now  # when a stream last ended
        self.heard_at: float = loop.now  # when data last arrived
        self._on_request, self._on_closed = on_request, on_closed
        self._tls: ssl.SSLObject = channel.tls
        self._incoming, self._outgoing = channel.incoming, channel.outgoing
        self._last_number = 0
        self._queue: list[bytes] = []
        self._unsent = b""
        self._held = bytearray()  # frames of datagrams
        self._head = b""
        self._number, self._kind, self._missing_bytes = 0, DATA, 0
        """The stream and kind of the frame that is being received, and its missing bytes."""
        self._request_bytes = b""
        self._fd = self.sock.fileno()
        loop.watch(self._fd, IN, self._handle_event)
        loop.post(self._decrypt)  # data that arrived with the end of the handshake

    def ask(self, request: StreamRequest, answered: Callable[[bool], None]) -> TunnelStream:
        """Open a stream. ``answered`` is called with whether the task accepts it, and never if the
        other end does not answer."""
        self._last_number = self._last_number % NUMBER_MAX + 1  # a busy tunnel uses them up
        while self._last_number in self.streams:
            self._last_number = self._last_number % NUMBER_MAX + 1
        stream = self.streams[self._last_number] = TunnelStream(self, self._last_number)
        stream.on_answer, stream.task_id = answered, request.task_id
        self.send_frame(stream.number, OPEN, request.to_bytes())
        return stream

    def close(self) -> None:
        """Close the connection now, with all its streams."""
        if self.is_open:
            self.is_open = False
            self.loop.forget(self._fd)
            self.sock.close()
            self._on_closed()
            for stream in list(self.streams.values()):
                stream.lost()

    # -- to the other end

    def send_frame(self, number: int, kind: int, data: Bytes = b"", length: int = 0) -> None:
        """Send a frame, batched with all other frames of this iteration of the loop."""
        if not self._queue:
            self.loop.at_end_of_turn(self._flush)
        head = HEAD.pack(number, kind << 24 | (len(data) or length))
        if len(data) < LARGE_FRAME_BYTES:
            self._queue.append(head + data if data else head)
        else:
            self._queue.append(head)
            self._flush(data)

    def send_datagram(self, number: int, data: bytes) -> None:
        """Send a datagram, or drop it if too many wait already."""
        if not self.is_blocked:
            self.send_frame(number, DATA, data)
        elif len(self._held) < HELD_BYTES.maximum:
            self._held += HEAD.pack(number, len(data)) + data
        else:
            self.loop.report(HELD_BYTES)

    def _flush(self, last: Bytes = b"") -> None:
        if not self._queue or not self.is_open:
            return
        plain, self._queue = b"".join(self._queue), []
        try:
            self._tls.write(plain)
            if last:
                self._tls.write(last)
        except ssl.SSLError:
            self.close()
            return
        self._unsent += self._outgoing.read()
        if not self.is_blocked:
            self._send()

    def _send(self) -> None:
        try:
            sent = self.sock.send(self._unsent)
        except BlockingIOError:
            sent = 0
        except OSError:
            self.close()
            return
        self._unsent = self._unsent[sent:]
        if self.is_blocked != bool(self._unsent):
            self.is_blocked = bool(self._unsent)
            self.loop.change(self._fd, IN | OUT if self.is_blocked else IN)

    def _handle_event(self, event: int) -> None:
        if event & OUT and self._unsent:
            self._send()
            if not self.is_blocked:
                self._resume()
        if event & ~OUT and self.is_open:
            self._pump()

    def _resume(self) -> None:
        """Send what has waited while the tunnel was blocked."""
        while self.waiting and not self.is_blocked and self.is_open:
            stream = next(iter(self.waiting))
            del self.waiting[stream]
            stream.handle(OUT)
        if self._held:
            self._queue.append(bytes(self._held))
            self._held.clear()
            self._flush()

    # -- from the other end

    def _pump(self) -> None:
        window = self.loop.window
        try:
            size = self.sock.recv_into(window)
        except BlockingIOError:
            return
        except OSError:
            size = 0
        if not size:
            self.close()
            return
        self.heard_at = self.loop.now
        self._incoming.write(window[:size])
        self._decrypt()

    def _decrypt(self) -> None:
        plain, incoming, tls, size = self.loop.plain, self._incoming, self._tls, 0
        while self.is_open and incoming.pending:  # empty reads cost an exception
            try:
                count = int(tls.read(RECORD_BYTES, plain[size:]))
            except ssl.SSLWantReadError:
                break
            except ssl.SSLError:
                count = 0
            if not count:
                self.close()
            size += count
            if len(plain) - size < RECORD_BYTES:
                self._parse_frames(plain[:size])
                size = 0
        if size:
            self._parse_frames(plain[:size])

    def _parse_frames(self, data: memoryview) -> None:
        offset, size, streams = 0, len(data), self.streams
        while offset < size and self.is_open:
            if self._missing_bytes or self._head or size - offset < HEAD.size:
                offset += self._continue_frame(data[offset:])
                continue
            number, kind_and_length = HEAD.unpack_from(data, offset)
            offset += HEAD.size
            # Most frames are whole and of the kind DATA, which is 0, so this is their length.
            if kind_and_length <= LENGTH_MAX and offset + kind_and_length <= size:
                stream = streams.get(number)
                if stream is not None:
                    stream.receive(data[offset : offset + kind_and_length])
                offset += kind_and_length
            else:
                self._begin_frame(number, kind_and_length)

    def _continue_frame(self, data: memoryview) -> int:
        """Read more of an incomplete frame, or of its header; return how many bytes."""
        if self._missing_bytes:
            part = data[: self._missing_bytes]
            self._missing_bytes -= len(part)
            self._receive_part(part)
            return len(part)
        part = data[: HEAD.size - len(self._head)]
        self._head += part
        if len(self._head) == HEAD.size:
            head, self._head = self._head, b""
            self._begin_frame(*HEAD.unpack(head))
        return len(part)

    def _begin_frame(self, number: int, kind_and_length: int) -> None:
        """Handle the header of a frame."""
        kind, length = kind_and_length >> 24, kind_and_length & LENGTH_MAX
        stream = self.streams.get(number)
        if kind == DATA or (kind == OPEN and length <= REQUEST_BYTES_MAX):
            self._number, self._kind, self._missing_bytes = number, kind, length
            if not length:  # an empty datagram
                self._receive_part(memoryview(b""))
        elif stream is None and kind in (ACCEPT, REJECT, END, RESET, WINDOW):
            pass  # the stream has already ended on this side
        elif stream is not None and kind == WINDOW:
            stream.grow_window(length)
        elif stream is not None and kind == END:
            stream.end()
        elif stream is not None and kind == RESET:
            stream.lost()
        elif stream is not None and kind in (ACCEPT, REJECT):
            stream.on_answer(kind == ACCEPT)
        else:
            self.close()

    def _receive_part(self, part: memoryview) -> None:
        stream = self.streams.get(self._number)
        if self._kind == DATA:
            if stream is not None:
                stream.receive(part, is_whole=not self._missing_bytes)
            return
        self._request_bytes += part
        if self._missing_bytes:
            return
        encoded, self._request_bytes = self._request_bytes, b""
        if self._on_request is None or stream is not None:
            self.close()
            return
        stream = self.streams[self._number] = TunnelStream(self, self._number)
        self._on_request(stream, encoded)


class TunnelStream(RelayEnd):
    """One client in a tunnel, as a side of a relay."""

    __slots__ = (
        *("_allowed", "_is_lost", "_part", "_window"),
        *("is_joined", "number", "on_answer", "on_datagram", "on_lost", "task_id", "tunnel"),
    )

    events: int

    def __init__(self, tunnel: Tunnel, number: int) -> None:
        super().__init__(tunnel.loop, tunnel.sock, self._send_data)
        self.tunnel: Tunnel = tunnel
        self.number: int = number
        self.task_id: str = ""  # known only to the end that opened the stream
        self.on_answer: Callable[[bool], None] = lambda _: None  # an answer may match no request
        self.on_lost: Callable[[], None] = lambda: None
        """Called if the other end is lost before a relay has begun."""
        self.on_datagram: Callable[[bytes], None] | None = None
        """Set for a UDP flow, and called with each whole frame."""
        self.send_window: int = INITIAL_WINDOW
        self._window = self._allowed = INITIAL_WINDOW  # the peer's window, and what is left of it
        self._part = b""
        self._is_lost = False
        self.is_joined: bool = False  # whether it is a side of a relay

    def put(self, data: Bytes) -> None:
        if self.unsent or len(data) >= self.send_window or self.tunnel.is_blocked:
            super().put(data)
        else:
            self.send_window -= len(data)
            self.tunnel.send_frame(self.number, DATA, data)

    def _send_data(self, data: Bytes) -> int:
        """Send as much of ``data`` as the send window allows; return how many bytes."""
        tunnel = self.tunnel
        if tunnel.is_blocked:
            tunnel.waiting[self] = None
            return 0
        size = min(len(data), self.send_window)
        if size:
            self.send_window -= size
            tunnel.send_frame(self.number, DATA, data[:size])
            if not (self.send_window or self.is_broken):
                self.other.wait_for(self.other.events & ~IN)
        return size

    def send_datagram(self, data: bytes) -> None:
        """Send a datagram of this flow."""
        self.tunnel.send_datagram(self.number, data)

    def grow_window(self, size: int) -> None:
        """Enlarge the window by ``size`` bytes, and send waiting data."""
        was_exhausted = not self.send_window
        self.send_window += size
        if self.unsent:
            self._flush()
        elif was_exhausted and not self.other.has_ended:
            self.other.wait_for(self.other.events | IN)

    def receive(self, part: memoryview, *, is_whole: bool = True) -> None:
        """Handle the data of a frame, or a part of it."""
        if self.on_datagram is not None:
            self._part += part
            if is_whole:
                data, self._part = self._part, b""
                self.on_datagram(data)
            return
        self._allowed -= len(part)
        if self._allowed < 0 or not self.is_joined or self.has_ended:
            self.tunnel.close()  # the other end violates the protocol
            return
        self.relay.last_active_at = self.loop.now
        self.other.put(part)
        if self._allowed <= self._window // 2:
            self._update_window()

    def _update_window(self) -> None:
        """Let the other end send more, if the data that it sent is being forwarded."""
        if self.events & IN and self._allowed <= self._window // 2:
            window = min(2 * self._window, WINDOW_MAX)
            if self.loop.granted_bytes > GRANTED_BYTES_MAX:
                window = min(window, max(self.other.count_room(), INITIAL_WINDOW))
            self._resize_window(window)
            increment = self._window - self._allowed
            if increment > 0:
                self._allowed += increment
                self.tunnel.send_frame(self.number, WINDOW, length=increment)

    def _resize_window(self, size: int) -> None:
        self.loop.granted_bytes += size - self._window
        self._window = size

    @property
    def is_open(self) -> bool:
        """Whether the stream is still open."""
        return self.number in self.tunnel.streams

    def answer(self, *, is_accepted: bool) -> None:
        """Tell the other node whether the task accepts the client."""
        self.tunnel.send_frame(self.number, ACCEPT if is_accepted else REJECT)
        if not is_accepted:
            self._is_lost = True  # REJECT has ended the stream, so no RESET is needed
            self.drop()

    def lost(self) -> None:
        """End the stream after the other end has aborted it or is gone."""
        self._is_lost = True
        self.drop()
        if not self.is_joined:
            self.on_lost()
        elif not self.is_broken:
            self.send_window = 0  # `put` then takes the path that discards data
            self.abort()

    def drop(self) -> None:
        """Abort the stream, unless it has ended already."""
        if self.tunnel.streams.pop(self.number, None) is not None:
            self.tunnel.since = self.loop.now
            self.tunnel.waiting.pop(self, None)
            if not self._is_lost:
                self.tunnel.send_frame(self.number, RESET)

    # -- as a side of a relay

    def pump(self) -> None:
        """Do nothing: the tunnel reads the data and calls :meth:`receive`."""

    def wait_for(self, events: int) -> None:
        self.events, self.is_joined = events, True
        self._update_window()

    def count_room(self) -> int:
        return 0 if self.tunnel.is_blocked else self.send_window

    def is_delivered(self) -> bool:
        return True  # RESET follows the data, which the other node then delivers

    def shut_down_sending(self) -> None:
        self.tunnel.send_frame(self.number, END)

    def release(self) -> None:
        self._is_lost = self._is_lost or (self.has_ended and self.is_finished)
        self._resize_window(INITIAL_WINDOW)
        self.drop()


Answered = Callable[[TunnelStream | None, bool], None]
"""``answered(stream, is_reached)``: a stream to the task, or None if it is refused; ``is_reached``
tells whether the task's node has answered."""
