"""Waits for commits, and passes them to a function without waking the waiting task.

A change may go to thousands of watchers, and switching to each one's task would cost more than
sending it.
"""

from pyswarm._core.node.coordination.listeners import Interest, Listeners
from pyswarm._io.loops import TrioLoop
from pyswarm._io.loops.waiter import Waiter


async def wait_for_commit(loop: TrioLoop, listeners: Listeners, interest: Interest | None) -> int:
    """Wait for a commit of ``interest`` that its handler, if it has one, leaves to this task.
    Return a version below which every commit of interest was handled."""
    waiter = Waiter()
    wake = (
        _Relay(loop, listeners, interest, waiter) if interest and interest.handle else waiter.answer
    )
    listeners.add(wake, interest)
    try:
        version: int = await waiter.wait()
        return version
    finally:
        listeners.remove(wake, interest)


class _Relay:
    """A listener that calls the handler of its interest. It does that in the loop's next round, so
    that the commit's own callers get their answers first."""

    def __init__(
        self, loop: TrioLoop, listeners: Listeners, interest: Interest, waiter: Waiter
    ) -> None:
        assert interest.handle is not None
        self._loop = loop
        self._listeners = listeners
        self._handle = interest.handle
        self._waiter = waiter
        self._unhandled = 0  # the version of the first commit that the handler has yet to get

    def __call__(self, version: int) -> None:
        if not version:
            self._waiter.answer(self._unhandled)
        elif not self._unhandled:
            self._unhandled = version
            self._loop.soon(self._deliver)

    def _deliver(self) -> None:
        version, self._unhandled = self._unhandled, 0
        if self._waiter.answered or self._waiter.task is None:
            return  # the wait has ended, or was cancelled
        try:
            if (interest := self._handle(version)) is None:
                self._waiter.answer(version)
            else:
                self._listeners.add(self, interest)
        except Exception as error:
            self._waiter.answer(None, error)
