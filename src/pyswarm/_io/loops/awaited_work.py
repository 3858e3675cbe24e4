"""Follows the work that an asyncio task awaits, in order to stop it as reliably as trio would.

Under trio, a cancelled function ends only after its threads and child tasks, a shield delays the
cancellation, and the cancellation cannot get lost. asyncio guarantees none of this:

- The thread of ``to_thread``, the task of ``shield`` and the children of ``gather`` can outlive the
  task that awaited them.
- ``Task.cancel`` passes through anyio's shields, which also protect anyio's threads.

:class:`AwaitedWork` therefore examines a task after each of its steps, and does the same for the
tasks that it awaits. It cannot put that off until the cancellation, because a timeout or a failing
sibling also abandons work, and a cancelled future no longer refers to its thread.
"""

import asyncio
from collections.abc import Callable
from concurrent import futures
from concurrent.futures import thread as executors
from contextlib import suppress
from enum import IntEnum
from typing import Any

from pyswarm._io import internals


class Relation(IntEnum):
    """How a task is awaited. The children of a task inherit its relation."""

    CHILD = 0
    """Directly, or through ``gather``, ``wait_for`` or a task group. Cancellation reaches it."""
    SHIELDED = 1
    """Through ``shield``, so it is meant to finish."""
    WATCHED = 2
    """Through ``asyncio.wait``. Such a task often only waits for an event, and may never end."""


class AwaitedWork:
    """The tasks and threads that ``task`` awaits from now until :meth:`close`. anyio's shields
    delay a cancellation only while ``respects_shields()``. Use this only in the task's loop."""

    def __init__(self, task: asyncio.Task[Any], respects_shields: Callable[[], bool]) -> None:
        self.respects_shields = respects_shields
        self.is_cancelled: bool = False
        self.followers: dict[asyncio.Task[Any], Follower] = {}
        self.delayed: dict[Follower, None] = {}
        """The tasks whose cancellation waits for the end of a shield."""
        self.interrupted: dict[futures.Future[Any], asyncio.Task[Any]] = {}
        """The threads whose tasks got the cancellation instead of their result."""
        self._task = task
        self._threads: dict[futures.Future[Any], None] = {}
        self._on_cancel: Callable[[], object] | None = None  # set during `finish`
        if internals.is_available(internals.AWAITED_WORK):
            self.add(task, Relation.CHILD, None)

    def add(self, work: internals.AnyFuture, relation: Relation, parent: Follower | None) -> None:
        """Follow the task or thread that ``parent`` awaits, or those that a future stands for."""
        if work.done() or work in self._threads:
            return
        if isinstance(work, futures.Future):
            self._threads[work] = None
            work.add_done_callback(self._threads.pop)
        elif isinstance(work, asyncio.Task) and work in self.followers:
            self.followers[work].relate(relation, parent)
        elif isinstance(work, asyncio.Task):
            self.followers[work] = Follower(self, work, relation, parent)
            self.followers[work].after_step()
        else:
            for source, is_shielded in internals.sources_of(work):
                if parent and work is parent.awaited and isinstance(source, futures.Future):
                    parent.thread = source
                self.add(source, Relation.SHIELDED if is_shielded else relation, parent)

    def cancel(self) -> bool:
        """Cancel the task once, and make sure that the cancellation arrives."""
        for follower in [*self.followers.values()]:
            follower.examine()
        self.is_cancelled = True
        for follower in self.followers.values():
            follower.expect_cancellation()
        if self._on_cancel is not None:
            self._on_cancel()
            return True
        root = self.followers.get(self._task)
        return type(self._task).cancel(self._task) if root is None else root.cancel()

    def insist(self) -> None:
        """Stop waiting for shields, and cancel each task again that has ignored its cancellation.
        This does not interrupt a clean-up."""
        self.respects_shields = lambda: False
        for follower in [*self.followers.values()]:
            follower.insist()

    def force(self) -> bool:
        """Cancel again, even if that interrupts a clean-up, and return whether to repeat that. Once
        the task waits in :meth:`finish`, which must go on, only its children are cancelled."""
        self.respects_shields = lambda: False
        if self._on_cancel is None:
            return self._task.cancel()
        for follower in self._children():
            follower.cancel()
        return False

    async def finish(
        self,
        seconds: float,
        *,
        has_raised: bool,
        stop_threads: Callable[[], object],
        on_error: Callable[[BaseException], object],
    ) -> bool:
        """Wait up to ``seconds`` for the work that the task has left behind, and return whether it
        has ended. The task itself awaits this last.

        If the task ``has_raised`` or is cancelled, its children are cancelled and ``stop_threads``
        is called. ``on_error`` gets the exceptions of work that fails after the cancellation.
        """
        if (root := self.followers.get(self._task)) is not None:
            root.close()
        lost = (one for one, task in self.interrupted.items() if not _was_handled(one, task))
        threads = {thread: asyncio.wrap_future(thread) for thread in lost}
        if not (self.followers or self._threads or threads):
            return True

        def stop() -> None:
            for follower in self._children():
                if follower.is_orphan and not follower.is_stopping:
                    follower.cancel()
            if self._threads:
                stop_threads()

        self._on_cancel, was_cancelled = stop, self.is_cancelled
        if has_raised or was_cancelled:
            self.cancel()
        loop = self._task.get_loop()
        deadline, requests = loop.time() + seconds, self._task.cancelling()
        # A program that shuts down may cancel all tasks once. Only a second request ends the wait.
        while self._task.cancelling() < requests + 2 and (pending := self._unfinished(threads)):
            with suppress(asyncio.CancelledError):
                _, late = await asyncio.wait(pending, timeout=deadline - loop.time())
                threads.clear()
                for error in _errors_of(pending):
                    if was_cancelled:
                        on_error(error)
                if late:
                    return False
        return True

    def close(self) -> None:
        """Stop following."""
        self._on_cancel = None
        for follower in [*self.followers.values()]:
            follower.close()

    def _children(self) -> list[Follower]:
        return [one for one in self.followers.values() if one.relation is Relation.CHILD]

    def _unfinished(self, threads: dict[Any, asyncio.Future[Any]]) -> list[asyncio.Future[Any]]:
        # A function that returns has left a shielded task behind on purpose, as when it polls one.
        furthest = Relation.SHIELDED if self.is_cancelled else Relation.CHILD
        tasks = [
            task
            for task, follower in self.followers.items()
            if not task.done() and (follower.relation <= furthest or follower.is_stopping)
        ]
        new = [one for one in self._threads.copy() if not (one.done() or one in threads)]
        threads.update({one: asyncio.wrap_future(one) for one in new})
        return [*tasks, *threads.values()]


def _was_handled(thread: futures.Future[Any], task: asyncio.Task[Any]) -> bool:
    """Return whether ``result()`` has raised a thread's exception, without ending the task. The
    traceback then no longer begins in the executor, which has caught the exception first."""
    error = thread.exception() if thread.done() and not thread.cancelled() else None
    if error is None or error.__traceback__ is None or error in _errors_of([task]):
        return False
    return error.__traceback__.tb_frame.f_globals is not vars(executors)


def _errors_of(work: list[asyncio.Future[Any]]) -> list[BaseException]:
    """Return each exception once, although a thread and its task raise the same one."""
    errors = [one.exception() for one in work if one.done() and not one.cancelled()]
    return [*{id(error): error for error in errors if error is not None}.values()]


class Follower:
    """Examines one task of ``work`` after each of its steps.

    asyncio runs callbacks in order. A callback that is added to the future which the task awaits
    therefore runs directly after the task's next step.
    """

    def __init__(
        self,
        work: AwaitedWork,
        task: asyncio.Task[Any],
        relation: Relation,
        parent: Follower | None,
    ) -> None:
        self.task = task
        self.relation = relation
        self.thread: futures.Future[Any] | None = None  # the one that the task awaits directly
        self._work = work
        self._parent = parent
        self._is_closed = self._has_replaced_cancel = False
        self._subscribed: asyncio.Future[Any] | None = None
        self.awaited: asyncio.Future[Any] | None = None
        self._received = task.cancelling()  # how many requests to cancel it have arrived
        self._position: object = None  # where the task is suspended, once the work is cancelled
        self._cancelled_at: object = None  # where the last request arrived
        self._insists = False
        self._times_ignored = 0
        self._cancels_handler = False  # whether the next request is followed by another

    @property
    def is_orphan(self) -> bool:
        """Whether the task has no parent left to pass on a cancellation. That happens to the other
        children of a ``gather`` when one child fails."""
        return self._parent is None or self._parent._is_closed

    @property
    def is_stopping(self) -> bool:
        """Whether someone has asked to cancel the task."""
        return self.task.cancelling() > 0 or self in self._work.delayed

    def relate(self, relation: Relation, parent: Follower | None) -> None:
        """Note that the task is also awaited in this way. The closest relation counts."""
        if relation < self.relation:
            self.relation, self._parent, self.awaited = relation, parent, None
            self.examine()  # its children inherit the relation

    def after_step(self, _: object = None) -> None:
        """Examine the task, and arrange to be called after its next step."""
        if self._is_closed:
            return
        if self.task.done():
            self.close()
        else:
            self.examine()
            self._subscribed = self.awaited
            if self._subscribed is None:
                self.task.get_loop().call_soon(self.after_step)
            else:
                self._subscribed.add_done_callback(self.after_step)
        for follower in [*self._work.delayed]:
            follower.cancel()

    def examine(self) -> None:
        """Follow what the task awaits now, unless that is unchanged."""
        work, awaited = self._work, internals.awaited_future(self.task)
        if awaited is not None and awaited is self.awaited:
            return
        self.awaited = awaited
        self._leave_thread()
        children, watched = internals.awaited_in_frames(self.task)
        for child in (awaited, *children):
            if child is not None:
                work.add(child, self.relation, self)
        for future in watched:
            work.add(future, Relation.WATCHED, self)
        if work.is_cancelled and self.relation is Relation.CHILD:
            self._check_cancellation()
        else:
            self._received = self.task.cancelling()

    def _leave_thread(self) -> None:
        thread, self.thread = self.thread, None
        if thread and self._work.is_cancelled and self.task.cancelling() > self._received:
            self._work.interrupted[thread] = self.task
        elif thread:  # the task has awaited it again, and got its result
            self._work.interrupted.pop(thread, None)

    def _check_cancellation(self) -> None:
        """Note where a cancellation has arrived, and repeat it if the last step has ignored it."""
        before, self._position = self._position, internals.position_of(self.task)
        if self.task.cancelling() > self._received:
            self._cancelled_at = self._cancelled_at or before
        self._received = self.task.cancelling()
        if self._cancels_handler:
            self._cancels_handler = False
            self.cancel()
        else:
            self._cancel_if_ignored()

    def expect_cancellation(self) -> None:
        """Prepare for the cancellation, which the task's parent may be the one to pass on."""
        self._position = internals.position_of(self.task)
        is_original = getattr(self.task.cancel, "__self__", None) is self.task
        if is_original and internals.uses_anyio() and self._work.respects_shields():
            self.task.cancel = self.cancel  # type: ignore[method-assign]
            self._has_replaced_cancel = True

    def cancel(self, msg: object = None) -> bool:
        """Cancel the task as soon as it is outside anyio's shields. anyio's own requests, which
        have a message, respect them already."""
        if msg is None:
            if self._work.respects_shields() and _is_behind_shield(self.task):
                self._work.delayed[self] = None
                return True
            self._work.delayed.pop(self, None)
        return type(self.task).cancel(self.task, msg)

    def insist(self) -> None:
        """See :meth:`AwaitedWork.insist`."""
        if self in self._work.delayed:
            self.cancel()
        elif self.task.cancelling() == self._received:
            self._insists = True
            self._cancel_if_ignored()

    def _cancel_if_ignored(self) -> None:
        # A task that is back at the `await` where it was cancelled has gone on with its loop.
        if self._insists and self._cancelled_at and self._position == self._cancelled_at:
            self._insists = False
            self._times_ignored += 1
            # A loop that catches every exception can only be left from an `await` in its handler.
            self._cancels_handler = self._times_ignored > 1
            self.cancel()

    def close(self) -> None:
        """Stop following the task, and deliver its cancellation if that was delayed."""
        self._is_closed = True
        self._leave_thread()
        del self._work.followers[self.task]
        if self._subscribed is not None:
            self._subscribed.remove_done_callback(self.after_step)
        if self._has_replaced_cancel:
            del self.task.cancel
        if self in self._work.delayed:
            del self._work.delayed[self]
            if self.task is not asyncio.current_task(self.task.get_loop()):
                self.task.cancel()


def _is_behind_shield(awaited: asyncio.Future[Any] | None) -> bool:
    """Return whether a task, or one that it awaits directly, is inside a shield of anyio."""
    while isinstance(awaited, asyncio.Task):
        if internals.has_anyio_shield(awaited):
            return True
        awaited = internals.awaited_future(awaited)
    return False
