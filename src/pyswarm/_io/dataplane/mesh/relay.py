"""Joins two sockets: data received from one is sent to the other.

Data goes straight to the other side's socket. Large transfers use ``splice(2)`` where it is
available. Other data passes through one buffer that all connections share. Only data that a slow
reader does not accept is copied, once, and nothing more is read for that reader until this data is
sent. Half-closed connections are supported: the relay closes when both directions have ended, or at
the first error.

A truncated stream must not look complete. So the mesh's sockets reset their connections when they
are closed, until their peer has been sent the whole stream. A relay has no timeout unless the node
is short of resources: TCP keepalives find the peers that are gone.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from contextlib import suppress
from os import read, write

import attrs

from pyswarm._io.dataplane.mesh.loop import CONGESTED_READ_BYTES, IN, OUT, READ_BYTES, PollLoop
from pyswarm._io.dataplane.mesh.sockets import reset_on_close

CROWDED_IDLE_S, CONGESTED_STALL_S = 60.0, 5.0
"""The idle timeout while no more clients can be accepted, and the timeout for a reader that accepts
nothing while too much data waits for slow readers. Such peers must not keep others out for long."""

SWEEP_S = 5.0  # the interval between checks for idle and stalled connections

SMALL_BYTES = CONGESTED_READ_BYTES
"""Messages below this size are read into a new ``bytes`` object, which costs less than a view of
the shared buffer."""

Bytes = bytes | memoryview


@attrs.define(eq=False, repr=False, weakref_slot=False)
class RelayEnd:
    """One side of a relay: the socket of a client or of a task."""

    loop: PollLoop
    sock: socket.socket
    send: Callable[[Bytes], int] = attrs.Factory(lambda self: self.sock.send, takes_self=True)
    """Sends as many bytes as the send window allows, and returns their number."""
    fd: int = attrs.Factory(lambda self: self.sock.fileno(), takes_self=True)
    relay: Relay = attrs.field(init=False)
    other: RelayEnd = attrs.field(init=False)
    events: int = 0
    has_ended: bool = False  # the peer sends nothing more
    is_finished: bool = False  # the sending direction has been shut down
    is_bulk: bool = False  # the last read brought more than a small message
    unsent: bytes = b""  # data that the socket has not accepted yet
    send_window: int = READ_BYTES  # how much may be sent at once
    since: float = 0.0  # when the socket last accepted some of ``unsent``

    def ready(self, event: int) -> None:
        """Handle an event of the loop. Most events are a small message that the other side accepts
        at once. This fast path needs only one read and one write."""
        other = self.other
        is_fast_path = event == IN == self.events and not (self.is_bulk or other.unsent)
        if not is_fast_path or other.send_window < SMALL_BYTES:
            self.handle(event)
            return
        try:
            data = read(self.fd, SMALL_BYTES)
        except BlockingIOError:
            return
        except OSError:
            self.relay.close()
            return
        self.relay.last_active_at = self.loop.now
        if not data:
            self.end()
            return
        self.is_bulk = len(data) == SMALL_BYTES
        if type(other) is not RelayEnd:
            other.put(data)
            return
        try:
            if (sent := write(other.fd, data)) < len(data):
                other._buffer_unsent(data[sent:])
        except BlockingIOError:
            other._buffer_unsent(data)
        except OSError:
            self.relay.close()

    def handle(self, event: int) -> None:
        """Handle an event that is not on the fast path."""
        if event & OUT and self.unsent:
            self._flush()
        if self.events & IN:
            if event & ~OUT:
                self.pump()
        elif event & ~OUT and self.relay.is_open:
            self.relay.close()  # the connection broke before all data was sent

    def pump(self) -> None:
        """Forward the available data to the other side."""
        relay, window = self.relay, self.loop.window
        try:
            if self.is_bulk and self.splice():
                return
            size = self.sock.recv_into(window, min(len(window), self.other.send_window))
        except BlockingIOError:
            return
        except OSError:
            relay.close()
            return
        relay.last_active_at, self.is_bulk = self.loop.now, size >= SMALL_BYTES
        if size:
            self.other.put(window[:size])
        else:
            self.end()

    def splice(self) -> bool:
        """Forward the available data inside the kernel; return False if nothing was spliced."""
        loop, other = self.loop, self.other
        if loop.pipe is None or type(other) is not RelayEnd or other.unsent:
            return False
        size, rest = loop.pipe.move(self.fd, other.fd, len(loop.window))
        if size:
            self.relay.last_active_at, self.is_bulk = loop.now, size >= SMALL_BYTES
        if rest:
            other.put(rest)
        return size > 0

    def put(self, data: Bytes) -> None:
        """Send data to this side's peer."""
        sent = 0
        if not self.unsent:
            try:
                sent = self.send(data)
            except BlockingIOError:
                pass
            except OSError:
                self.relay.close()
                return
            if sent == len(data) or not self.relay.is_open:
                return
        self._buffer_unsent(bytes(data[sent:]))

    def _buffer_unsent(self, rest: bytes) -> None:
        """Keep data that the socket did not accept, and stop reading the other side meanwhile."""
        if not self.unsent:
            self.since = self.loop.now
        self.unsent += rest
        self.loop.count_waiting(len(rest))
        self.wait_for(self.events | OUT)
        self.other.wait_for(self.other.events & ~IN)

    def _flush(self) -> None:
        try:
            sent = self.send(self.unsent)
        except BlockingIOError:
            return
        except OSError:
            self.relay.close()
            return
        if not self.relay.is_open:  # sending has shown that the tunnel is broken
            return
        self.loop.count_waiting(-sent)
        self.unsent = self.unsent[sent:]
        self.since = self.relay.last_active_at = self.loop.now
        if self.unsent:
            return
        self.wait_for(self.events & ~OUT)
        if self.other.has_ended:
            self.finish()
        else:
            self.other.wait_for(self.other.events | IN)

    def end(self) -> None:
        """Handle the end of this peer's data."""
        self.has_ended = True
        self.wait_for(self.events & ~IN)
        if not self.other.unsent:
            self.other.finish()

    def finish(self) -> None:
        """Signal the end of the stream to this peer."""
        self.is_finished = True
        self.shut_down_sending()
        if self.other.is_finished:
            self.relay.close()

    def shut_down_sending(self) -> None:
        """Shut down the sending direction, unless the relay is about to close the socket."""
        reset_on_close(self.sock, False)
        if not self.other.is_finished:
            with suppress(OSError):
                self.sock.shutdown(socket.SHUT_WR)

    def release(self) -> None:
        """Close the socket at the relay's end."""
        self.loop.unwatched.discard(self.fd)
        self.sock.close()

    def wait_for(self, events: int) -> None:
        """Watch the socket for these events only. With no events it is not watched at all, because
        the kernel would continue reporting that the peer has hung up."""
        former, self.events = self.events, events
        if events == former:
            return
        if not events:
            self.loop.forget(self.fd)
            self.loop.unwatched.add(self.fd)
        elif not former:
            self.loop.unwatched.discard(self.fd)
            self.loop.watch(self.fd, events, self.ready)
        else:
            self.loop.change(self.fd, events)


class Relay:
    """Joins a client's connection to a task's connection. ``on_end`` is called once, when both
    sides are released."""

    __slots__ = ("client", "is_open", "last_active_at", "loop", "on_end", "task")

    def __init__(self, client: RelayEnd, task: RelayEnd, on_end: Callable[[Relay], object]) -> None:
        self.loop: PollLoop = client.loop
        self.last_active_at: float = self.loop.now  # when data was last transferred
        self.on_end: Callable[[Relay], object] = on_end
        self.is_open: bool = True
        self.client: RelayEnd = client
        self.task: RelayEnd = task
        client.other, task.other = task, client
        for side in (client, task):
            side.relay = self
            side.wait_for(IN | OUT if side.unsent else IN)

    def is_stale(self) -> bool:
        """Return whether the relay is idle or stalled, and holds resources that others need."""
        loop = self.loop
        if loop.is_congested and any(
            end.unsent and loop.now - end.since > CONGESTED_STALL_S
            for end in (self.client, self.task)
        ):
            return True
        return loop.is_full and loop.now - self.last_active_at > CROWDED_IDLE_S

    def close(self) -> None:
        """End both sides now."""
        if not self.is_open:
            return
        self.is_open = False
        for side in (self.client, self.task):
            side.wait_for(0)
            if side.unsent:
                self.loop.count_waiting(-len(side.unsent))
        for side in (self.client, self.task):
            side.release()
        self.on_end(self)
