"""Lightweight primitives with which a task waits for one answer (:class:`Waiter`) or for work
(:class:`Wakeup`)."""

from collections.abc import Awaitable, Callable
from datetime import timedelta
from math import inf
from typing import Any

import trio

from pyswarm._base.seconds import as_seconds
from pyswarm.errors import InvalidArgument

ROUNDS_MAX = 8
"""The number of rounds without sleep after which :class:`IdleHook` calls ``wake`` regardless."""


class Waiter:
    """A task that waits for one answer. There is one for every proposal and every request, so it is
    lighter than trio's event and deadline: its owner checks the deadlines a few times a second, and
    trio gets the waiter itself as the outcome to ``unwrap``."""

    __slots__ = ("answered", "deadline", "error", "task", "term", "value")

    def __init__(self, term: int = 0, deadline: float = inf) -> None:
        self.term: int = term
        self.deadline: float = deadline
        self.answered: bool = False
        self.task: trio.lowlevel.Task | None = None
        self.value: Any  # set by `answer`, as is `error`
        self.error: BaseException | None

    def answer(self, value: Any, error: BaseException | None = None) -> None:
        if not self.answered:
            self.answered, self.value, self.error = True, value, error
            if self.task is not None:
                trio.lowlevel.reschedule(self.task, self)  # type: ignore[arg-type]

    def _abort(self, _: Any) -> trio.lowlevel.Abort:
        self.task = None
        return trio.lowlevel.Abort.SUCCEEDED

    def wait(self) -> Awaitable[Any]:
        """Return an awaitable for the answer, to be awaited at once; it raises the answer's error.
        This is not a coroutine, since that would be most of the cost of waiting."""
        if self.answered:
            return self._checkpoint()
        self.task = trio.lowlevel.current_task()
        return trio.lowlevel.wait_task_rescheduled(self._abort)  # noqa: ASYNC105

    async def _checkpoint(self) -> Any:
        await trio.lowlevel.checkpoint()
        return self.unwrap()

    def unwrap(self) -> Any:
        """Return the answer, which has arrived, or raise its error."""
        if self.error is not None:
            raise self.error
        return self.value


class Wakeup:
    """Wakes one task, repeatedly. It is lighter than creating an event each time."""

    __slots__ = ("is_pending", "task")

    def __init__(self) -> None:
        self.is_pending: bool = False
        self.task: trio.lowlevel.Task | None = None

    def notify(self) -> None:
        """Wake the task: there is work."""
        self.is_pending = True
        self.wake()

    def wake(self) -> None:
        """Wake the task, though there is no new work."""
        task, self.task = self.task, None
        if task is not None:
            trio.lowlevel.reschedule(task)

    def _abort(self, _: Any) -> trio.lowlevel.Abort:
        self.task = None
        return trio.lowlevel.Abort.SUCCEEDED

    @property
    def has_sleeper(self) -> bool:
        """Whether the task still sleeps."""
        return self.task is not None

    async def wait(self) -> None:
        """Sleep until woken. Only yield if ``is_pending`` is set, which the task resets as it
        works."""
        if self.is_pending:
            await trio.lowlevel.checkpoint()
        else:
            self.task = trio.lowlevel.current_task()
            await trio.lowlevel.wait_task_rescheduled(self._abort)


class IdleHook(trio.abc.Instrument):
    """Calls ``wake`` when the loop is about to sleep while ``waits()`` is true. This suits work
    that may become unnecessary if other tasks run first. Until then it costs no task switch."""

    def __init__(self, waits: Callable[[], bool], wake: Callable[[], None]) -> None:
        self._waits = waits
        self._wake = wake
        self._rounds = 0  # iterations without sleep while `waits()` is true
        self._run_soon = trio.lowlevel.current_trio_token().run_sync_soon
        self._clock_autojumps = hasattr(trio.lowlevel.current_clock(), "autojump_threshold")

    def before_io_wait(self, timeout: float) -> None:
        """See ``trio.abc.Instrument``. Where virtual time jumps, the loop never sleeps."""
        if not self._waits():
            self._rounds = 0
            return
        self._rounds += 1
        if timeout or self._rounds == ROUNDS_MAX or (self._clock_autojumps and not self._is_busy()):
            self._rounds = 0
            self._run_soon(self._wake, idempotent=True)

    def _is_busy(self) -> bool:
        return trio.lowlevel.current_statistics().tasks_runnable > 0


class RepeatingEvent:
    """An event that the driver may set, and a task may await, repeatedly."""

    def __init__(self) -> None:
        self._event = trio.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self) -> None:
        await self._event.wait()
        self._event = trio.Event()


def checked_timeout(timeout: float | str | timedelta) -> float:
    """Return ``timeout``, a number or a duration such as ``"5s"``, in seconds from 0 (do not wait)
    to infinity. Raises ``InvalidArgument``."""
    try:
        seconds = as_seconds(timeout)
        if seconds >= 0:  # False for NaN too
            return seconds
    except TypeError, InvalidArgument:
        pass
    raise InvalidArgument(
        f"a timeout must be a number of seconds, 0 or more: {timeout!r}",
        hint='pass a number, or a duration with its unit, such as "5s" or "1m30s"',
    )


def optional_timeout(timeout: float | str | timedelta | None) -> float | None:
    """Like :func:`checked_timeout`, but None, which means no limit, stays as it is."""
    return None if timeout is None else checked_timeout(timeout)
