"""An event loop in its own thread, which waits for sockets and calls their handlers.

Forwarding does not need trio's tasks, and avoids their cost: here an event costs one function call,
which reads and writes at once. Only :meth:`PollLoop.post` may be called from other threads.
"""

import heapq
import logging
import os
import select
import socket
import threading
from collections import deque
from collections.abc import Callable
from contextlib import ExitStack, suppress
from itertools import count
from math import inf
from typing import Any

from pyswarm._io.clock import monotonic
from pyswarm._io.dataplane.mesh.pipe import Pipe
from pyswarm._io.host import open_files
from pyswarm.model.rules.limits import MIB, Limit

logger: logging.Logger = logging.getLogger("pyswarm.mesh")

IN, OUT = 1, 4  # POLLIN and POLLOUT, which ``epoll`` shares and Windows lacks
READ_BYTES = 256 * 1024  # the size of a read: a quarter of what a socket's buffer grows to
PLAIN_BYTES = READ_BYTES  # the size of a read of decrypted data

WAITING_BYTES = Limit(
    "bytes that wait in a node for slow readers", 64 * MIB, "publish the port on more nodes"
)
"""Beyond this, each connection reads only what its reader has room for."""

SOCKETS_MIN = 64  # so many are opened even if the rest of the process leaves no file to spare
REPORT_EVERY_S = 1.0  # a limit can be reached by every packet, which must not wake the node

Handler = Callable[[int], None]  # called with the events that occurred


def _no_router(_: int) -> socket.socket:
    raise OSError("no task here has a network namespace")


class PollLoop:
    """The event loop and its thread. Its owner calls ``start`` and ``stop``."""

    def __init__(
        self,
        name: str,
        open_in_router: Callable[[int], socket.socket] = _no_router,
        on_limit: Callable[[Limit], None] = lambda limit: None,
    ) -> None:
        self._on_limit = on_limit
        self._reported_at: dict[str, float] = {}
        self.open_in_router = open_in_router
        """Opens a socket of the given kind in the router namespace
        (:mod:`pyswarm._io.dataplane.rootless.userns`)."""
        self.now: float = monotonic()  # the time of the current iteration of the loop
        # A shared buffer, which a handler may use until it returns.
        self.window: memoryview = memoryview(bytearray(READ_BYTES))
        self.plain: memoryview = memoryview(bytearray(PLAIN_BYTES))  # a shared buffer for plaintext
        self._waiting = 0
        self.is_congested: bool = False  # whether too much data waits for slow readers
        self.granted_bytes: int = 0  # by how much the windows of all tunnels' streams have grown
        self._handlers: dict[int, Handler] = {}
        self.unwatched: set[int] = set()  # the sockets of relays that wait for no event
        self._inbox: deque[Callable[[], None]] = deque()
        self._timers: list[tuple[float, int, Callable[[], None]]] = []
        self._sequence = count()
        self._end_of_turn_calls: list[Callable[[], None]] = []
        self._is_stopping = False
        self._timeout_scale = 1.0 if hasattr(select, "epoll") else 1000.0
        with ExitStack() as undo:  # the process may have no free descriptors
            limit = open_files.raise_limit()
            undo.callback(open_files.release_limit)
            self.files_max: int = limit - open_files.reserve()  # for clients and tasks
            self._read_fd, self._write_fd = os.pipe()
            undo.callback(os.close, self._read_fd)
            undo.callback(os.close, self._write_fd)
            self._poll: Any = select.epoll() if hasattr(select, "epoll") else select.poll()
            self.pipe: Pipe | None = Pipe.open(READ_BYTES)
            undo.pop_all()
        os.set_blocking(self._read_fd, False)
        os.set_blocking(self._write_fd, False)
        self.watch(self._read_fd, IN, self._run_inbox)
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    # -- from any thread

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def post(self, function: Callable[..., None], *args: Any) -> None:
        """Call ``function(*args)`` in the thread."""
        self._inbox.append(lambda: function(*args))
        # If the pipe is full, the thread wakes up anyway. If it is closed, the thread has ended.
        with suppress(OSError):
            os.write(self._write_fd, b"\0")

    def stop(self) -> None:
        """End the thread after all posted calls, and wait for its end."""
        self.post(self._end)
        self._thread.join()
        os.close(self._write_fd)
        open_files.release_limit()

    # -- in the thread

    def lacks_files(self, promised: int = 0) -> bool:
        """Return whether no further client should get a socket, besides ``promised`` ones."""
        count = len(self._handlers) + len(self.unwatched) + promised
        if count < SOCKETS_MIN or count >= self.files_max:
            return count >= self.files_max
        # The rest of the process has files too. Clients may use a quarter of the reserve, so that
        # followers of logs cannot keep them out, and they cannot keep out the node's own callers.
        return open_files.estimate_free(self._read_fd) - promised <= open_files.reserve() * 3 // 4

    def report(self, limit: Limit) -> None:
        """Tell the node that a limit has delayed, refused or displaced something."""
        if self.now - self._reported_at.get(limit.quantity, -inf) >= REPORT_EVERY_S:
            self._reported_at[limit.quantity] = self.now
            self._on_limit(limit)

    def watch(self, fd: int, events: int, handler: Handler) -> None:
        """Call ``handler`` for each of ``events`` on a socket, and always for errors."""
        self._handlers[fd] = handler
        self._poll.register(fd, events)

    def change(self, fd: int, events: int) -> None:
        """Change the events of a socket."""
        self._poll.modify(fd, events)

    def forget(self, fd: int) -> None:
        """Stop watching a socket. Call this before closing it."""
        if self._handlers.pop(fd, None) is not None:
            self._poll.unregister(fd)

    def call_later(self, seconds: float, function: Callable[[], None]) -> None:
        """Call ``function`` after ``seconds``. The call cannot be cancelled, so ``function`` must
        check whether it is still needed.
        """
        heapq.heappush(self._timers, (self.now + seconds, next(self._sequence), function))

    def at_end_of_turn(self, function: Callable[[], None]) -> None:
        """Call ``function`` after all events that are ready now."""
        self._end_of_turn_calls.append(function)

    def count_waiting(self, size: int) -> None:
        """Add ``size``, which may be negative, to the bytes that wait for slow readers."""
        self._waiting += size
        self.is_congested = self._waiting > WAITING_BYTES.maximum
        if self.is_congested:
            self.report(WAITING_BYTES)

    def _run(self) -> None:
        poll, handlers = self._poll.poll, self._handlers
        while not self._is_stopping:
            events = poll(self._run_timers())
            self.now = monotonic()  # a timeout that a handler sets must not count the wait
            for fd, event in events:
                handler = handlers.get(fd)
                if handler is not None:  # an earlier event of this round may have removed it
                    try:
                        handler(event)
                    except Exception:
                        logger.exception("the routing mesh: a connection failed")
                        self.forget(fd)
        self._close()

    def _run_timers(self) -> float:
        """Run the timers that are due; return how long to wait for events."""
        self.now = monotonic()
        while self._timers and self._timers[0][0] <= self.now:
            self._call(heapq.heappop(self._timers)[2])
        while self._end_of_turn_calls:
            self._call(self._end_of_turn_calls.pop())
        if not self._timers:
            return -1
        return max(0.0, self._timers[0][0] - self.now) * self._timeout_scale

    def _call(self, function: Callable[[], None]) -> None:
        try:
            function()
        except Exception:
            logger.exception("the routing mesh: unexpected error")

    def _run_inbox(self, _: int) -> None:
        with suppress(BlockingIOError):
            os.read(self._read_fd, 4096)
        while self._inbox:
            self._call(self._inbox.popleft())

    def _end(self) -> None:
        self._is_stopping = True

    def _close(self) -> None:
        if hasattr(self._poll, "close"):
            self._poll.close()
        if self.pipe is not None:
            self.pipe.close()
        os.close(self._read_fd)
