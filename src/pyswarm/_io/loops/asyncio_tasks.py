"""Runs calls as tasks of the application's asyncio loop, and stops those tasks.

Unlike trio, asyncio delivers each cancellation once, and a second one interrupts the clean-up. The
application can also cancel our tasks, as ``asyncio.run`` does when it shuts down.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager
from contextvars import Context
from functools import partial
from typing import Any, TypeVar

from pyswarm._io.loops.awaited_work import AwaitedWork
from pyswarm._io.loops.calls import Call
from pyswarm.errors import Cancelled

T = TypeVar("T")

SHUTDOWN_S = 10.0
"""How long an application has to leave pyswarm's ``async with`` blocks after it has cancelled a
callback's task."""

AFTER_CANCEL_ALL_S = 30.0
"""How long our own cancellation waits after a program has cancelled all tasks. We still cancel in
the end, because a task that has swallowed the program's cancellation would keep the program from
ending."""

FORCED_CANCEL_ROUNDS = 4
"""A forced cancellation is repeated in this many consecutive iterations of the loop."""


class TaskCancelled(Cancelled):
    """Other code has cancelled the asyncio task that ran a call."""


class AsyncioTasks:
    """The tasks that run calls in one asyncio loop. Use it only in that loop's thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._tasks: dict[asyncio.Task[None], Call] = {}  # asyncio itself holds weak references
        self._sentinel: asyncio.Task[object] | None = None  # an idle task; see `_stop_once`
        self._followed: dict[asyncio.Task[Any], AwaitedWork] = {}

    def start(self, call: Call) -> None:
        """Run ``call`` in a new task."""
        try:
            if self._sentinel is None or self._sentinel.cancelling():
                self._sentinel = self._create_task(asyncio.Event().wait(), Context())
            task = self._create_task(self._serve(call), call.context)
        except Exception as error:  # from the application's task factory
            error.add_note("The event loop could not create a task for a callback of pyswarm.")
            self._dismiss_sentinel()
            call.error = error
            call.finish()
            return
        self._tasks[task] = call
        task.add_done_callback(partial(self._finish, call), context=call.context)
        call.abort = _stop_once(task, self._sentinel, partial(self._cancel, task))

    def _create_task(self, coroutine: Coroutine[Any, Any, T], context: Context) -> asyncio.Task[T]:
        try:
            return self._loop.create_task(coroutine, context=context)
        except Exception:
            coroutine.close()
            raise

    def _dismiss_sentinel(self) -> None:
        if not self._tasks and self._sentinel is not None:
            self._sentinel.cancel()

    @contextmanager
    def following(self, respects_shields: Callable[[], bool]) -> Iterator[AwaitedWork]:
        """Track the tasks and threads that the current task awaits. During the block, cancelling
        its call goes through the yielded :class:`AwaitedWork`."""
        task = asyncio.current_task()
        assert task is not None
        self._followed[task] = AwaitedWork(task, respects_shields)
        try:
            yield self._followed[task]
        finally:
            self._followed.pop(task).close()

    def _cancel(self, task: asyncio.Task[None]) -> bool:
        work = self._followed.get(task)
        return type(task).cancel(task) if work is None else work.cancel()

    async def _serve(self, call: Call) -> None:
        try:
            call.value = await call.function(*call.args)
        except BaseException as error:
            call.error = error
            if isinstance(error, asyncio.CancelledError | KeyboardInterrupt):
                raise  # Ctrl-C stops the loop, whichever task it interrupts

    def _finish(self, call: Call, task: asyncio.Task[None]) -> None:
        del self._tasks[task]
        del task.cancel
        self._dismiss_sentinel()
        if task.cancelled():
            error: Cancelled = TaskCancelled("the application's event loop cancelled the call")
            if not task.cancelling():
                error = Cancelled(
                    "the function raised CancelledError, although nobody had cancelled it",
                    hint="it may have awaited a task of its own that was cancelled",
                )
            error.__cause__, call.error = call.error, error
        else:
            task.exception()  # the caller gets it, so asyncio need not report it
        call.notify()
        # Other calls may end in this iteration of the loop, and can then share one wake-up.
        if self._tasks and call.error is None:
            self._loop.call_soon(call.flush)
        else:
            call.flush()

    def abandon(self) -> list[Call]:
        """Forget and return the calls that a closed loop has left. Any thread may call this."""
        tasks, self._tasks = self._tasks, {}
        return [*tasks.values()]

    def resume_for(self, function: Callable[[], Awaitable[object]]) -> None:
        """See :meth:`Loop.resume_for`."""
        loop = self._loop
        if not self._tasks or loop.is_running() or loop.is_closed():
            return
        # Running the loop again would also resume the application's other tasks. That is wrong in a
        # script that the user has interrupted with Ctrl-C. It is harmless in a notebook, whose
        # user never asked for the kernel's loop to stop.
        others = asyncio.all_tasks(loop) - self._tasks.keys() - {self._sentinel}
        if others and "ipykernel" not in sys.modules:
            return
        task = asyncio.ensure_future(function(), loop=loop)
        task.add_done_callback(lambda _: loop.stop())
        while not task.done():  # the application may have left further requests to stop
            loop.run_forever()
        task.result()


def _stop_once(
    task: asyncio.Task[None], sentinel: asyncio.Task[Any], deliver: Callable[[], bool]
) -> Callable[[], bool]:
    """Return a function that cancels our own ``task`` through ``deliver``, unless it has been told
    to stop already. A second cancellation would interrupt its clean-up.

    A program that shuts down cancels all tasks, including ours. That can happen in either order:

    - The program cancels first. ``task.cancelling()`` alone does not prove this, because the task's
      own timeouts also raise that count. But the idle task ``sentinel`` has no timeouts, so if it
      was cancelled too, we postpone our cancellation by ``AFTER_CANCEL_ALL_S``.
    - We cancel first, and ``asyncio.run`` then cancels all tasks as it exits. To ignore that
      request, this function replaces ``task.cancel``. It recognizes ``asyncio.run`` as the only
      caller while the loop is not running. A repeated Ctrl-C still cancels the task.
    """
    cancel, is_stopping = task.cancel, False

    def stop() -> bool:
        nonlocal is_stopping
        was_stopping, is_stopping = is_stopping, True
        if was_stopping or task.done():
            return not task.done()
        if sentinel.cancelled() and task.cancelling():
            task.get_loop().call_later(AFTER_CANCEL_ALL_S, deliver)
            return True
        return deliver()

    def cancel_or_stop(msg: object = None) -> bool:
        is_forced = is_stopping and isinstance(sys.exception(), KeyboardInterrupt)
        return cancel(msg) if is_forced or task.get_loop().is_running() else stop()

    task.cancel = cancel_or_stop  # type: ignore[method-assign]
    return stop


def cancel_repeatedly(cancel: Callable[[], bool], rounds: int = FORCED_CANCEL_ROUNDS) -> None:
    """Call ``cancel`` in several consecutive rounds of the running loop, while it returns True."""
    if cancel() and rounds > 1:
        asyncio.get_running_loop().call_soon(cancel_repeatedly, cancel, rounds - 1)
