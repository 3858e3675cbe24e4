"""Runs a trio context manager on behalf of asyncio, another trio loop, or blocking code.

trio requires that one task enters and leaves a block. A :class:`HostedBlock` gives the block such a
task in the loop where it belongs, and lets callers elsewhere enter and leave it. :class:`Startable`
is what users see: it enters the block directly where that is possible, and hosts it otherwise.

Either way, a block behaves as "How blocks end" in docs/reference/event-loops.md describes.
"""

from __future__ import annotations

import asyncio
import atexit
import contextvars
import os
import sys
import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, NoReturn, Protocol, TypeVar, runtime_checkable

import trio

from pyswarm._base.exports import exported_by
from pyswarm._io.failures.errorgroups import is_cancellation, is_exit, leaves, prevailing_error
from pyswarm._io.failures.tracebacks import shorten_traceback
from pyswarm._io.loops import (
    SHUTDOWN_S,
    Interrupter,
    Loop,
    LoopThread,
    NodeStopped,
    TrioLoop,
    current_loop,
    is_unattended,
)
from pyswarm.errors import (
    Cancelled,
    FailedPrecondition,
    LeaseLost,
    NotStarted,
    SwarmError,
    UsageError,
)

T_co = TypeVar("T_co", covariant=True)

THREAD_NAME = "pyswarm node"

_enclosing = contextvars.ContextVar[tuple["HostedBlock[Any]", ...]]("pyswarm blocks", default=())
"""The hosted blocks inside which the current task was started, for example to run a callback."""

_open_blocks: dict[HostedBlock[Any], Interrupter] = {}
"""The hosted blocks whose bodies are running, each with its body's task."""


class HostedBlock(Generic[T_co]):
    """A block that runs in a task of ``loop``, or else in a new thread on behalf of ``owner``.

    Async callers use :meth:`aenter` and :meth:`aexit`, and threads :meth:`enter` and :meth:`exit`.
    The caller's body and the hosted block behave as if they were one:

    - An exception of the body is raised inside the hosted block.
    - A cancellation of the caller cancels the hosted block, also while that is being left. The
      block itself shields what must finish.
    - A failure of the hosted block is reported to ``on_failure``, and raised when it is left.
    - The end of the loop is such a failure, if ``if_closed`` returns one for the block's value.
    """

    def __init__(
        self,
        block: AbstractAsyncContextManager[T_co],
        loop: TrioLoop | None = None,
        owner: Loop | None = None,
        if_closed: Callable[[T_co], SwarmError | None] | None = None,
    ) -> None:
        self._block = block
        self._owner = owner
        self._thread: LoopThread | None = None
        if loop is None and owner is not None:
            loop = owner.guest()
        if loop is None:
            loop = self._thread = LoopThread(THREAD_NAME, owner)
            loop.start()
        self.loop: TrioLoop = loop
        self.on_failure: Callable[[], object] | None = None
        """Called in the block's loop if the block fails before it is left."""
        self.parents: tuple[StartedBlocks, ...] = ()
        """The groups that the block joins in :meth:`detach`."""
        self._if_closed = if_closed
        self._scope = trio.CancelScope()
        self._entered, self._leaving, self._ended = trio.Event(), trio.Event(), trio.Event()
        self._values: list[T_co] = []
        self._is_spawned = self._has_suppressed = self._has_outcome = False
        self._cause: BaseException | None = None
        self._failure: BaseException | None = None
        self._pid = os.getpid()

    # -- for callers

    @property
    def has_failed(self) -> bool:
        """Whether the block has ended with an error that leaving it will raise."""
        return self._failure is not None

    async def aenter(self) -> T_co:
        """Enter the block and return what it yields."""
        try:
            return await self.loop.run(self._enter)
        except BaseException as error:
            await self.aexit(error)
            shorten_traceback(error)
            raise

    def enter(self) -> T_co:
        """Enter the block and return what it yields."""
        try:
            return self.loop.call(self._enter)
        except BaseException as error:
            self.exit(error)
            shorten_traceback(error)
            raise

    async def aexit(self, cause: BaseException | None = None) -> bool:
        """Leave the block; return whether it suppressed ``cause``. Cancellation waits for this."""
        if not self._begin_exit():
            return False
        try:
            try:
                await self.loop.run(self._leave, cause)
            except Cancelled:
                self._note_closed()
            finally:
                if (thread := self._thread_to_join()) is not None:
                    await thread.aclose()
        except trio.Cancelled:
            if cause is None and not self.has_failed:
                raise  # otherwise, trio repeats it at the caller's next checkpoint
        return self._outcome(cause)

    def exit(self, cause: BaseException | None = None) -> bool:
        """Leave the block; return whether it suppressed ``cause``."""
        try:
            if not self._begin_exit():
                return False
            self.loop.call(self._leave, cause)
        except Cancelled:
            self._note_closed()
        except BaseException:  # Ctrl-C may have come before the loop learned of the call
            self.loop.soon(self._abort)
            raise
        if (thread := self._thread_to_join()) is not None:
            thread.stop()
        return self._outcome(cause)

    def detach(self) -> None:
        """Let the block run without a body, until it is left, or a parent or the process ends."""
        self.exit_with_interpreter()
        for parent in self.parents:
            self.loop.soon(partial(parent.add, self))

    def exit_with_interpreter(self) -> None:
        """Leave the block when the interpreter exits, unless it was left before."""
        atexit.register(self._exit_with_interpreter)

    def _exit_with_interpreter(self) -> None:
        with suppress(LeaseLost):  # a lock's cluster was closed; nobody can react any more
            if self._owner is not None:
                # Jupyter stops its loop without cancelling the callbacks that run in it.
                self._owner.resume_for(self.aexit)
            self.exit()

    def _begin_exit(self) -> bool:
        """Return whether the caller can wait for the end of the block."""
        is_callback = any(block is self or block.loop is self._thread for block in _enclosing.get())
        if is_callback and not self._ended.is_set():
            self.loop.soon(self._leaving.set)  # the block waits for the callback that closes it
            return False
        atexit.unregister(self._exit_with_interpreter)
        return os.getpid() == self._pid  # in a forked child, the block is the parent's

    def _thread_to_join(self) -> LoopThread | None:
        """Return the block's own thread, unless that thread is waiting for the caller, as it does
        for a callback."""
        if any(block.loop is self._thread for block in _enclosing.get()):
            return None  # it stops by itself
        return self._thread

    def _outcome(self, cause: BaseException | None) -> bool:
        failure, self._failure, self._cause = self._failure, None, None
        if failure is None:
            return cause is not None and self._has_suppressed
        if cause is not None and _leaf_ids(failure) == _leaf_ids(cause):
            return False  # nurseries may have wrapped it, but the caller expects the original
        if prevailing_error(cause, failure) is cause:
            return False
        shorten_traceback(failure)
        raise failure

    def _note_closed(self) -> None:
        """Record that the loop has ended, which is how a block learns of its cluster's end."""
        if self._values and not self._has_outcome and self._if_closed is not None:
            self._failure = self._if_closed(self._values[0])
        self._has_outcome = True

    # -- in the block's loop

    def _abort(self) -> None:
        self._scope.cancel()
        self._leaving.set()

    def _end_with_parent(self, on_lost: Callable[[Any], SwarmError]) -> None:
        if self._leaving.is_set():
            return
        if self._if_closed is not None:  # a singleton cannot be lost
            self._failure = on_lost(self._values[0])
        atexit.unregister(self._exit_with_interpreter)
        self._abort()

    async def _enter(self) -> T_co:
        if self._leaving.is_set():  # the caller was interrupted, and its exit has run first
            raise Cancelled("the block was left before it was entered")
        context = contextvars.copy_context()
        context.run(_enclosing.set, (*_enclosing.get(), self))
        context.run(is_unattended.set, self.on_failure is None)
        try:
            trio.lowlevel.spawn_system_task(self._host, context=context)
        except RuntimeError:  # the loop is ending
            raise NodeStopped() from None
        self._is_spawned = True
        await self._entered.wait()
        if not self._values:
            failure, self._failure = self._failure, None
            raise failure or NodeStopped()
        return self._values[0]

    async def _leave(self, cause: BaseException | None) -> None:
        if not self._is_spawned:
            self._leaving.set()
            return
        traceback = None if cause is None else cause.__traceback__
        if isinstance(cause, Exception):
            self._cause = cause
        elif cause is not None:
            self._scope.cancel()
        self._leaving.set()
        try:
            await self._ended.wait()
        finally:
            if not self._ended.is_set():
                self._scope.cancel()
                with trio.CancelScope(shield=True):
                    await self._ended.wait()
            if cause is not None:
                cause.__traceback__ = traceback  # without the frames of this thread
        self._stop_thread_if_left()

    async def _host(self) -> None:
        try:
            with self._scope:
                async with self._block as value:
                    self._values.append(value)
                    self._entered.set()
                    await self._leaving.wait()
                    await trio.lowlevel.checkpoint_if_cancelled()
                    if self._cause is not None:
                        raise self._cause
                self._has_suppressed = self._cause is not None
        except BaseException as failure:
            if is_cancellation(failure):  # only the end of the loop cancels a system task
                self._note_closed()
            else:
                self._failure = failure
        self._has_outcome = True
        if self.has_failed and self._values and not self._leaving.is_set() and self.on_failure:
            self.on_failure()
        for parent in self.parents:
            parent.discard(self)
        self._entered.set()
        self._ended.set()
        self._stop_thread_if_left()

    def _stop_thread_if_left(self) -> None:
        if self._thread is not None and self._leaving.is_set():
            self._thread.stop(wait=False)


class StartedBlocks(ABC):
    """The blocks that ``start()`` has begun under one lease. Use this in their loop."""

    def __init__(self) -> None:
        self._blocks: dict[HostedBlock[Any], None] = {}
        self._has_ended = False

    @abstractmethod
    def on_lost(self, inner: Any) -> SwarmError:
        """Note a lock or held object that the lease's end takes from its holder, and return the
        error that closing it raises."""

    def add(self, block: HostedBlock[Any]) -> None:
        """Make a block end with this group, or at once if the group has ended."""
        if self._has_ended:
            block._end_with_parent(self.on_lost)
        elif not block._ended.is_set():
            self._blocks[block] = None

    def discard(self, block: HostedBlock[Any]) -> None:
        """Forget a block that has ended."""
        self._blocks.pop(block, None)

    def end(self) -> None:
        """Cancel the blocks."""
        self._has_ended = True
        for block in self._blocks:
            block._end_with_parent(self.on_lost)


async def _wait_for_unwinding_blocks(loop: TrioLoop) -> None:
    """Keep a node running until other tasks that are being cancelled have left their blocks on it.
    ``asyncio.run`` cancels all tasks at once, and their clean-up may still need a lease."""
    open_blocks = _open_blocks.copy().items()
    ends = [block._ended for block, body in open_blocks if block.loop is loop and body.is_unwinding]

    async def wait() -> None:
        # The caller's parent may pass on the same cancellation while this waits.
        with trio.move_on_after(SHUTDOWN_S, shield=True):
            for ended in ends:
                await ended.wait()

    if ends:
        await loop.run(wait)


def _leaf_ids(error: BaseException) -> set[int]:
    return set(map(id, leaves(error))) if isinstance(error, BaseExceptionGroup) else {id(error)}


def _application_line() -> tuple[str, int]:
    """Return the file and line at which the application has called pyswarm."""
    frame = sys._getframe(1)
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("pyswarm."):
        frame = frame.f_back
    return frame.f_code.co_filename, frame.f_lineno


@runtime_checkable
class Started(Protocol):
    """An object that knows its block if :meth:`Startable.start` has returned it."""

    _hosted: HostedBlock[Any] | None


class Closeable:
    """An object that :meth:`Startable.start` returns, and that can stop itself."""

    _hosted: HostedBlock[Any] | None = None

    async def aclose(self) -> None:
        """Stop what ``start()`` started, as the end of an ``async with`` block does.

        Further calls do nothing. Raises ``FailedPrecondition`` if ``async with`` started it.
        """
        if self._hosted is None:
            raise FailedPrecondition(
                f"this {type(self).__name__} was not started with start()",
                hint="it stops at the end of the `async with` block that started it",
            )
        await self._hosted.aexit()


@exported_by("pyswarm")
class Startable(AbstractAsyncContextManager[T_co]):
    """Something that is not running yet, such as the result of ``Cluster.init()``.

    Enter it with ``async with``, or call :meth:`start` and later ``aclose()``. Both work under
    asyncio and trio. It can be started only once. If it is never started, it causes a
    ``RuntimeWarning``, like a coroutine that is never awaited.
    """

    def __init__(
        self,
        noun: str,
        block: AbstractAsyncContextManager[T_co],
        loop: TrioLoop | None = None,
        *,
        own_thread: bool = False,
        if_closed: Callable[[T_co], SwarmError | None] | None = None,
        cancels_body: bool = True,
    ) -> None:
        """``block`` runs in ``loop``. Without one, it runs in the caller's trio loop, or in a new
        thread if the caller uses asyncio or asks for ``own_thread``.

        If ``loop`` ends first, the block fails with ``if_closed(value)``. A failure cancels the
        caller's body, unless ``cancels_body`` is false.
        """
        self._noun = noun
        self._advice = ""  # added to the error for an attribute that this object lacks
        self._parents: tuple[StartedBlocks, ...] = ()
        self._block = block
        self._loop = loop
        self._own_thread = own_thread
        self._if_closed = if_closed
        self._cancels_body = cancels_body
        self._created_at = _application_line()
        self._is_used = False
        self._hosted: HostedBlock[T_co] | None = None
        self._interrupter: Interrupter | None = None

    async def start(self) -> T_co:
        """Start without a block, as in a notebook. A node then runs in a thread of its own.

        It runs until ``aclose()``, or until the interpreter exits.
        """
        hosted = self._host(current_loop())
        value = await hosted.aenter()
        hosted.detach()
        if isinstance(value, Started):
            value._hosted = hosted
        return value

    async def aclose(self) -> None:
        """Stop what :meth:`start` started. Further calls do nothing."""
        if self._hosted is not None:
            await self._hosted.aexit()

    async def __aenter__(self) -> T_co:
        caller_loop = current_loop()
        wants_thread = self._own_thread or not isinstance(caller_loop, TrioLoop)
        if self._loop is caller_loop or (self._loop is None and not wants_thread):
            self._claim()
            try:
                return await self._block.__aenter__()
            except SwarmError as error:
                shorten_traceback(error)
                raise
        hosted = self._host(caller_loop)
        if not self._cancels_body:
            return await hosted.aenter()
        hosted.on_failure = lambda: caller_loop.soon(self._interrupt)
        value = await hosted.aenter()
        self._interrupter = _open_blocks[hosted] = caller_loop.interrupter()
        if hosted.has_failed:
            caller_loop.soon(self._interrupt)
        return value

    def _host(self, owner: Loop | None, default: TrioLoop | None = None) -> HostedBlock[T_co]:
        """Return the block, hosted for a caller in the loop ``owner`` (None: blocking code)."""
        self._claim()
        self._hosted = HostedBlock(self._block, self._loop or default, owner, self._if_closed)
        self._hosted.parents = self._parents
        return self._hosted

    def _interrupt(self) -> None:
        """Cancel the caller's body because the hosted block has failed, as a nursery would."""
        if self._interrupter is not None:
            self._interrupter.interrupt()

    async def __aexit__(
        self,
        cls: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        if self._hosted is None:
            try:
                return await self._block.__aexit__(cls, error, traceback)
            except BaseException as failure:
                # The block's tasks are cancelled with the body, which must not hide its exception.
                is_own = isinstance(error, Exception) and not isinstance(error, SwarmError)
                if is_own and is_cancellation(failure) and not is_exit(failure):
                    return False
                shorten_traceback(failure)
                raise
        interrupter, self._interrupter = self._interrupter, None
        _open_blocks.pop(self._hosted, None)
        rest = error if interrupter is None else interrupter.close(error)
        if self._loop is None and isinstance(rest, asyncio.CancelledError):
            with suppress(Cancelled, asyncio.CancelledError):
                await _wait_for_unwinding_blocks(self._hosted.loop)
        if await self._hosted.aexit(rest):
            return True
        if rest is not None and rest is not error:
            raise rest  # a group, without this block's own cancellation
        return rest is not error

    def _claim(self) -> None:
        if self._is_used:
            raise UsageError(
                f"this {self._noun} was started once already: create another for each use"
            )
        self._is_used = True

    @property
    def _usage(self) -> str:
        name = self._noun.lower()
        return f"`async with … as {name}:` or `{name} = await ….start()`"

    def __repr__(self) -> str:
        return f"<{self._noun}, not started: use {self._usage}>"

    def __del__(self) -> None:
        if not vars(self).get("_is_used", True):
            message = f"this {self._noun} was never entered, so it did nothing: use `with` "
            message += "or `async with`, or call start()"
            warnings.warn_explicit(message, RuntimeWarning, *self._created_at)

    if not TYPE_CHECKING:  # type checkers should report these mistakes themselves

        def __getattr__(self, name: str) -> NoReturn:
            if name.startswith("_"):
                raise AttributeError(name)
            advice = self._advice and f". {self._advice}"
            if self._is_used:
                raise NotStarted(
                    f"`{name}` belongs to the started {self._noun}, not to the object that "
                    f"started it: use the result of {self._usage}{advice}"
                )
            raise NotStarted(
                f"this {self._noun} was not started, so it has no `{name}` attribute: "
                f"use {self._usage}{advice}"
            )

        def __await__(self) -> NoReturn:
            raise TypeError(f"a {self._noun} is not awaited but started: use {self._usage}")

        def __enter__(self) -> NoReturn:
            raise TypeError(
                f"this {self._noun} is asynchronous: use {self._usage}, "
                "or pyswarm.blocking for a plain `with`"
            )

        def __exit__(self, *_: object) -> None:
            """Do nothing. This exists so that ``with`` reaches the error in :meth:`__enter__`."""
