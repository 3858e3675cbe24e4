"""A stop flag for application code that cannot be cancelled, such as a function in a thread."""

from datetime import timedelta
from math import inf

import trio

from pyswarm._io.loops import TrioLoop
from pyswarm._io.loops.waiter import checked_timeout
from pyswarm.errors import Cancelled


class StopSignal:
    """A flag that is set in ``loop``, and that any task or thread can wait for. The end of the loop
    sets it too."""

    def __init__(self, loop: TrioLoop) -> None:
        self._loop = loop
        self._event = trio.Event()
        self.is_set: bool = False

    def set(self) -> None:
        """Set the flag. Call this in its loop."""
        self.is_set = True
        self._event.set()

    async def wait(self, timeout: float | str | timedelta | None) -> None:
        """Wait until the flag is set, for at most ``timeout`` seconds."""
        try:
            await self._loop.run(self._wait, timeout)
        except Cancelled:
            self.is_set = True

    def wait_blocking(self, timeout: float | str | timedelta | None) -> None:
        """Do what :meth:`wait` does, for a thread."""
        try:
            self._loop.call(self._wait, timeout)
        except Cancelled:
            self.is_set = True

    async def _wait(self, timeout: float | str | timedelta | None) -> None:
        with trio.move_on_after(inf if timeout is None else checked_timeout(timeout)):
            await self._event.wait()
