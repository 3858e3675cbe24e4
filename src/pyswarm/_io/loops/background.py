"""The trio loops that run nodes on behalf of an application's own loop, or of blocking code."""

import threading
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Any, TypeVar

import trio

from pyswarm._io.host.wsgi_servers import adapt_to_gevent, adapt_to_server
from pyswarm._io.loops.calls import Call
from pyswarm._io.loops.handles import Loop, TrioLoop, current_loop
from pyswarm._io.trio_clock import RealTrioClock
from pyswarm.errors import Unavailable

T = TypeVar("T")


class BackgroundLoop(TrioLoop):
    """A trio loop that runs on behalf of the loop ``owner``, which is None for blocking code."""

    def __init__(self, owner: Loop | None) -> None:
        super().__init__()
        self.owner = owner


class LoopThread(BackgroundLoop):
    """A trio loop in a thread of its own, from :meth:`start` to :meth:`stop` or :meth:`aclose`."""

    nursery: trio.Nursery
    """For background tasks, which are cancelled when the loop stops."""

    def __init__(self, name: str = "pyswarm", owner: Loop | None = None) -> None:
        super().__init__(owner)
        self._thread = threading.Thread(target=self._main, name=name, daemon=True)
        self._started = threading.Event()
        self._end = trio.Event()
        self._has_ended = False
        self._closers: list[Call] = []
        self._thread_id = 0

    def start(self) -> None:
        """Start the thread, and return as soon as it accepts calls."""
        adapt_to_gevent()
        adapt_to_server()
        self._thread.start()
        self._started.wait()
        if self._token is None:
            raise Unavailable("an event loop could not be started", hint="check `ulimit -n`")

    def _main(self) -> None:
        try:
            trio.run(self._serve_until_stopped, clock=RealTrioClock())
        finally:
            self._thread_id = 0  # a later thread may get the same id
            self._has_ended = True
            self._started.set()
            for closer in self._closers:
                closer.finish()

    async def _serve_until_stopped(self) -> None:
        self._attach()
        async with trio.open_nursery() as self.nursery:
            self._started.set()
            await self._end.wait()
            self.nursery.cancel_scope.cancel()

    def stop(self, *, wait: bool = True) -> None:
        """Cancel everything that runs in the loop; with ``wait``, block until the thread ends."""
        self.soon(self._end.set)
        if wait:
            self.join()

    def join(self) -> None:
        """Block until the thread has ended."""
        if self._thread.is_alive():
            with self._without_wake_lock():
                self._thread.join()

    async def aclose(self) -> None:
        """Do what :meth:`stop` does, from a task of another loop. This cannot be cancelled."""
        closer = Call(trio.sleep_forever, ())

        def send() -> None:
            self._closers.append(closer)
            self.stop(wait=False)
            if self._has_ended:
                closer.finish()

        try:
            await current_loop()._await_call(closer, self, send)
        finally:
            if self._has_ended:
                self._thread.join()  # the thread is about to exit, so this barely blocks


async def run_under_trio(function: Callable[..., Awaitable[T]], *args: Any) -> T:
    """Run ``await function(*args)``, which needs trio but no particular loop, from a task of any
    loop."""
    caller_loop = current_loop()
    if isinstance(caller_loop, TrioLoop):
        return await function(*args)
    thread = LoopThread(owner=caller_loop)
    thread.start()
    try:
        return await thread.run(function, *args)
    finally:
        await thread.aclose()


def user_loop() -> Loop | None:
    """Return the loop of the application that started this one; None for blocking code."""
    loop: Loop | None = current_loop()
    while isinstance(loop, BackgroundLoop):
        loop = loop.owner
    return loop


is_unattended: ContextVar[bool] = ContextVar("pyswarm unattended", default=False)
"""Whether the current task works for a block whose body cannot be cancelled, because it is blocking
code or because the block was started with ``start()``."""
