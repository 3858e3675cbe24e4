"""A TCP connection, with or without TLS, whose ``send`` never waits.

With trio's own streams, a write needs locks, checkpoints and task switches, which cost more than
all other work for a small message. Here ``send`` is an ordinary function that encrypts and hands
the bytes to the kernel at once. Bytes that the kernel does not accept stay in ``pending`` until a
task awaits ``drain``. TLS is Python's ``SSLObject`` between two memory buffers, so the context
decides on certificates, versions and ciphers.
"""

import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from math import inf

import trio

from pyswarm._io.host import fork

READ_BYTES = 64 * 1024
"""The size of the read buffer, which is reused: a new one would cost as much as waking up."""
RECORD_BYTES = 16 * 1024  # the largest TLS record (RFC 8446, 5.1)


class Channel:
    """A connection taken over from ``stream``. One task may use ``receive``, and one ``drain``.

    With a ``context`` it uses TLS, as the ``server`` or as a client, which may require
    ``server_hostname`` in the certificate; then await ``handshake`` first. A ``with`` block closes
    it.
    """

    __slots__ = (
        "ended",
        "failure",
        "incoming",
        "outgoing",
        "partial_record_at",
        "pending",
        "sock",
        "tls",
        "wire",
    )

    def __init__(
        self,
        stream: trio.SocketStream,
        context: ssl.SSLContext | None = None,
        *,
        server: bool = False,
        server_hostname: str | None = None,
    ) -> None:
        self.pending: bytes = b""  # bytes that the kernel has not taken yet
        self.failure: OSError | None = None  # why sending failed; `drain` raises it
        self.ended: bool = False  # the peer has closed its side of TLS, or of the connection
        self.partial_record_at: float = -inf  # when `receive` last read only part of a TLS record
        self.wire: memoryview = memoryview(bytearray(READ_BYTES))
        self.incoming: ssl.MemoryBIO = ssl.MemoryBIO()
        self.outgoing: ssl.MemoryBIO = ssl.MemoryBIO()
        self.tls: ssl.SSLObject | None = None
        if context is not None:
            self.tls = context.wrap_bio(self.incoming, self.outgoing, server, server_hostname)
        trio_socket = stream.socket
        self.sock: socket.socket = fork.close_on_fork(
            socket.fromfd(trio_socket.fileno(), trio_socket.family, trio_socket.type)
        )
        self.sock.setblocking(False)
        trio_socket.close()

    def __enter__(self) -> Channel:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close TLS, if that needs no waiting, and the socket."""
        if self.sock.fileno() < 0:
            return
        if self.tls is not None:
            with suppress(ssl.SSLError, ValueError):
                self.tls.unwrap()
            self.push()
        self.failure = ConnectionAbortedError("the connection was closed here")
        trio.lowlevel.notify_closing(self.sock)
        self.sock.close()

    async def handshake(self) -> None:
        """Do the TLS handshake, if there is a context. If it fails, the connection is closed and
        ``OSError`` raised (``ssl.SSLError`` is one)."""
        try:
            while self.tls is not None and not self._continue_handshake(self.tls):
                await self.drain()
                if not await self._read_handshake_data():
                    raise ConnectionResetError("the peer closed the connection")
            await self.drain()
        except BaseException:
            self.close()
            raise

    def _continue_handshake(self, tls: ssl.SSLObject) -> bool:
        """Continue the handshake; return True once it is complete."""
        try:
            tls.do_handshake()
            return True
        except ssl.SSLWantReadError:
            return False
        finally:
            self.push()  # after an error too: the alert tells the peer why

    @property
    def peer_certificate(self) -> bytes:
        """The peer's certificate, DER; empty if it has none."""
        return (self.tls and self.tls.getpeercert(binary_form=True)) or b""

    @property
    def protocol(self) -> str:
        """The application protocol negotiated over TLS (ALPN), or ""."""
        return (self.tls and self.tls.selected_alpn_protocol()) or ""

    def send(self, data: bytes) -> bool:
        """Send ``data``; False if ``drain`` must send the rest or raise an error."""
        self.queue(data)
        return self.push()

    def queue(self, data: bytes) -> None:
        """Encrypt ``data`` for the next :meth:`push`."""
        if self.tls is None:
            self.pending += data
            return
        try:
            written = self.tls.write(data)
            while written < len(data):  # one call takes at most one TLS record
                written += self.tls.write(memoryview(data)[written:])
        except ssl.SSLError as failure:
            self.failure = failure

    def push(self, flags: int = 0) -> bool:
        """Send all that is queued; False if ``drain`` must send the rest or raise an error."""
        data = self.pending + self.outgoing.read()
        try:
            sent = self.sock.send(data, flags) if flags else self.sock.send(data)
        except BlockingIOError:
            sent = 0
        except OSError as failure:
            self.failure = self.failure or failure
            return False
        self.pending = data[sent:]
        return not self.pending and self.failure is None

    async def drain(self) -> None:
        """Wait until the kernel has taken all bytes. Raises ``OSError``."""
        await trio.lowlevel.checkpoint()
        while self.pending or self.failure is not None:
            if self.failure is not None:
                raise BrokenPipeError("the connection has failed") from self.failure
            await trio.lowlevel.wait_writable(self.sock)
            self.push()

    async def receive(self) -> bytes:
        """Return the bytes that have arrived; none at the end of the stream. Raises ``OSError``."""
        data = b""
        if self.tls is not None and self.incoming.pending:  # it came with the handshake
            data = self._decrypt_records(self.tls)
        while not data and not self.ended:
            await self._wait_readable()
            if not (data := self.receive_now()):
                self.partial_record_at = trio.current_time()
        return data

    async def pass_on(self, take: Callable[[bytes], None]) -> None:
        """Call ``take`` with each chunk that :meth:`receive` would return, until the stream ends.
        This saves two coroutines for each read. Raises ``OSError``, and what ``take`` raises.

        The chunk is empty if only part of a TLS record has arrived. That shows that the peer is
        alive, while a whole record can take seconds on a slow link.
        """
        if (
            self.tls is not None
            and self.incoming.pending
            and (data := self._decrypt_records(self.tls))
        ):
            take(data)  # it came with the handshake
        while not self.ended:
            await trio.lowlevel.wait_readable(self.sock.fileno())
            if (data := self.receive_now()) or not self.ended:
                take(data)

    def receive_now(self) -> bytes:
        """Return the bytes that have arrived, if any, without waiting; ``ended`` shows whether more
        may come. Raises ``OSError``."""
        try:
            size = self.sock.recv_into(self.wire)
        except BlockingIOError:
            return b""
        self.ended = self.ended or not size
        if self.tls is None:
            return bytes(self.wire[:size])
        self.incoming.write(self.wire[:size])
        return self._decrypt_records(self.tls)

    def give_up(self) -> None:
        """Shut the stream down locally, which wakes the task that is waiting to receive."""
        self.ended = True
        with suppress(OSError):
            self.sock.shutdown(socket.SHUT_RDWR)

    def _decrypt_records(self, tls: ssl.SSLObject) -> bytes:
        """Return the content of all whole records that have arrived."""
        incoming = self.incoming
        parts: list[bytes] = []
        try:
            while incoming.pending:  # reading without data costs an exception
                # A whole record, so that no partial one stays buffered.
                part = tls.read(RECORD_BYTES)
                if not part:
                    self.ended = True
                    break
                parts.append(part)
        except ssl.SSLWantReadError:
            pass  # a partial record, or a TLS control message
        except ssl.SSLZeroReturnError:
            self.ended = True
        if self.outgoing.pending:  # TLS has a reply of its own, as after a key update
            self.push()
        return b"".join(parts)

    async def _read_handshake_data(self) -> bool:
        """Read bytes of the handshake into TLS; False at the end."""
        while True:
            await self._wait_readable()
            with suppress(BlockingIOError):
                size = self.sock.recv_into(self.wire)
                self.incoming.write(self.wire[:size])
                return size > 0

    async def _wait_readable(self) -> None:
        if self.sock.fileno() < 0:
            raise trio.ClosedResourceError("the connection was closed here")
        await trio.lowlevel.wait_readable(self.sock)
