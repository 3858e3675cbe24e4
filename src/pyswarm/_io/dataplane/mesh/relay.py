"""Joins two sockets: data received from one is sent to the other.

Data goes straight to the other side's socket. Large transfers use ``splice(2)`` where it is
available. Other data passes through one buffer that all connections share. Only data that a slow
reader does not accept is copied, once, and nothing more is read for that reader until this data is
sent. Half-closed connections are supported: the relay closes when both directions have ended.

A truncated stream must not look complete. So the mesh's sockets reset their connections when they
are closed, until their peer has been sent the whole stream. A reset also destroys unsent data. When
one side *breaks*, the relay therefore first delivers what that side has sent, and then resets the
other. Meanwhile it discards the other's data, because many clients read only after they have sent.

A relay has no timeout unless the node is short of files: TCP keepalives find the peers that are
gone.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable
from contextlib import suppress
from os import read, write

import attrs

from pyswarm._io.dataplane.mesh import sockets
from pyswarm._io.dataplane.mesh.loop import IN, OUT, READ_BYTES, PollLoop

CROWDED_IDLE_S = 60.0  # the idle timeout while no more clients can be accepted

DISCARD_S = 5.0
"""How long a peer may keep sending to a broken one, without taking any of that one's last data."""

DELIVERY_POLL_S, DELIVERY_POLL_MAX_S = 0.001, 1.0  # no event tells that data was acknowledged

SWEEP_S = 5.0  # the interval between checks for idle connections

SMALL_BYTES = 4 * 1024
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
    is_broken: bool = False  # the peer accepts nothing more
    is_truncated: bool = False  # the peer's data ends with a reset, and not with a FIN
    is_bulk: bool = False  # the last read brought more than a small message
    unsent: bytes = b""  # data that the socket has not accepted yet
    send_window: int = READ_BYTES  # how much may be sent at once
    since: float = 0.0  # when the other side broke, or this one last accepted some of ``unsent``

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
            self.abort()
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
        except OSError as error:
            other._on_send_error(error)

    def handle(self, event: int) -> None:
        """Handle an event that is not on the fast path."""
        if event & OUT and self.unsent:
            self._flush()
        if self.events & IN:
            if event & ~OUT:
                self.pump()
        elif event & ~(IN | OUT) and self.unsent:
            self.relay.close()  # sending has not shown the error, which would be reported for ever

    def pump(self) -> None:
        """Forward the available data to the other side."""
        loop, other = self.loop, self.other
        most = min(READ_BYTES, other.send_window) or SMALL_BYTES
        if loop.is_congested:
            most = min(most, max(other.count_room(), SMALL_BYTES))
        try:
            if self.is_bulk and self.splice(most):
                return
            size = self.sock.recv_into(loop.window, most)
        except BlockingIOError:
            return
        except OSError:
            self.abort()
            return
        self.relay.last_active_at, self.is_bulk = loop.now, size >= SMALL_BYTES
        if size:
            other.put(loop.window[:size])
        else:
            self.end()

    def splice(self, most: int = READ_BYTES) -> bool:
        """Forward the available data inside the kernel; return False if nothing was spliced."""
        loop, other = self.loop, self.other
        if loop.pipe is None or type(other) is not RelayEnd or other.unsent:
            return False
        # A splice can swallow the error that tells whether a FIN has preceded a reset.
        if not other.has_ended and sockets.has_peer_ended(other.sock):
            return False
        size, rest = loop.pipe.move(self.fd, other.fd, most)
        if size:
            self.relay.last_active_at, self.is_bulk = loop.now, size >= SMALL_BYTES
        if rest:
            other.is_truncated |= not (other.has_ended or sockets.is_connected(other.sock))
            other.put(rest)
        return size > 0

    def count_room(self) -> int:
        """Return how many bytes can be sent to this peer without waiting in this process."""
        return sockets.count_room(self.sock)

    def put(self, data: Bytes) -> None:
        """Send data to this side's peer."""
        if self.is_broken:
            self._discard()
            return
        sent = 0
        if not self.unsent:
            try:
                sent = self.send(data)
            except BlockingIOError:
                pass
            except OSError as error:
                self._on_send_error(error)
                return
            if sent == len(data) or self.is_broken:
                return
        self._buffer_unsent(bytes(data[sent:]))

    def _buffer_unsent(self, rest: bytes) -> None:
        """Keep data that the socket did not accept, and stop reading the other side meanwhile."""
        self.unsent += rest
        self.loop.count_waiting(len(rest))
        self.wait_for(self.events | OUT)
        self.other.wait_for(self.other.events & ~IN)

    def _flush(self) -> None:
        try:
            sent = self.send(self.unsent)
        except BlockingIOError:
            return
        except OSError as error:
            self._on_send_error(error)
            return
        if self.is_broken:  # sending has shown that the tunnel is lost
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
        """Pass on the end of the other side, all of whose data this one has accepted."""
        if not (self.is_finished or self.other.is_truncated):
            self.is_finished = True
            self.shut_down_sending()
        if self.is_finished and self.other.is_finished:
            self.relay.close()
        elif self.other.is_broken:
            self._close_when_delivered()

    def shut_down_sending(self) -> None:
        """Shut down the sending direction, unless the relay is about to close the socket."""
        sockets.reset_on_close(self.sock, False)
        if not self.other.is_finished:
            with suppress(OSError):
                self.sock.shutdown(socket.SHUT_WR)

    def abort(self) -> None:
        """Handle this peer's reset, after all of its data has been read."""
        self.is_truncated |= not self.has_ended
        self.has_ended = True
        self._break()

    def _on_send_error(self, error: OSError) -> None:
        if self.is_broken:
            self._discard()
        elif sockets.is_connected(self.sock):
            self.relay.close()  # the failure is local, so the peer's data would never end
        else:
            # The error is reported only once, so reading will find what looks like a regular end.
            self.is_truncated |= error.errno != errno.EPIPE and not self.has_ended
            self._break()

    def _break(self) -> None:
        other = self.other
        if other.is_broken:
            self.relay.close()
            return
        self.stop_sending()
        other.since = self.loop.now
        self.wait_for(0 if self.has_ended else self.events & IN)
        if not other.has_ended:
            other.wait_for(other.events | IN)
        if self.has_ended and not other.unsent:
            other.finish()

    def stop_sending(self) -> None:
        """Drop the data that waits for this peer, and all that follows."""
        self.is_broken = True
        if self.unsent:
            self.loop.count_waiting(-len(self.unsent))
            self.unsent = b""

    def _discard(self) -> None:
        if self.loop.now - self.other.since > DISCARD_S:
            self.relay.close()

    def is_delivered(self) -> bool:
        """Return whether a reset would destroy none of the data that this side has accepted."""
        return not (sockets.count_undelivered(self.sock) and sockets.is_connected(self.sock))

    def _close_when_delivered(self, pause: float = DELIVERY_POLL_S) -> None:
        if not self.relay.is_open or self.is_delivered():
            self.relay.close()
        else:
            longer = min(2 * pause, DELIVERY_POLL_MAX_S)
            self.loop.call_later(pause, lambda: self._close_when_delivered(longer))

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
        """Return whether the relay holds files that others need, and is idle. A relay whose reader
        has paused is not idle."""
        if self.loop.now - self.last_active_at <= CROWDED_IDLE_S or not self.loop.lacks_files():
            return False
        sides = self.client, self.task
        return all(side.send_window and not side.unsent and side.is_delivered() for side in sides)

    def close(self) -> None:
        """End both sides now."""
        if not self.is_open:
            return
        self.is_open = False
        for side in (self.client, self.task):
            side.wait_for(0)
            side.stop_sending()
        for side in (self.client, self.task):
            side.release()
        self.on_end(self)
