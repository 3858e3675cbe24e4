"""Runs a trio context manager on behalf of asyncio, another trio loop, or blocking code.

trio requires that one task enters and leaves a block. A :class:`HostedBlock` gives the block such a
task in the loop where it belongs, and lets callers elsewhere enter and leave it. :class:`Startable`
is what users see: it enters the block directly where that is possible, and hosts it otherwise.
"""

from __future__ import annotations

import atexit
import contextvars
import os
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from types import TracebackType
from typing import TYPE_CHECKING, Any, Generic, NoReturn, TypeVar

import trio

from pyswarm.errors import Cancelled, FailedPrecondition, NotStarted
from pyswarm.exports import exported_by
from pyswarm.ioutil.errorgroups import leaves
from pyswarm.ioutil.loops import STOPPED, Interrupter, Loop, LoopThread, TrioLoop, current_loop

T_co = TypeVar("T_co", covariant=True)

THREAD_NAME = "pyswarm node"


class HostedBlock(Generic[T_co]):
    """A block that runs in a task of ``loop``, or else in a new thread on behalf of ``owner``.

    Async callers use :meth:`aenter` and :meth:`aexit`, and threads :meth:`enter` and :meth:`exit`.
    An exception of the caller's block is raised inside the hosted block, as if they were one.
    """

    def __init__(
        self,
        block: AbstractAsyncContextManager[T_co],
        loop: TrioLoop | None = None,
        owner: Loop | None = None,
    ) -> None:
        self._block = block
        self._thread: LoopThread | None = None
        if loop is None:
            loop = self._thread = LoopThread(THREAD_NAME, owner)
            loop.start()
        self.loop: TrioLoop = loop
        self.on_failure: Callable[[], object] | None = None
        """Called in the block's loop if the block fails before it is left."""
        self._scope = trio.CancelScope()
        self._entered, self._leaving, self._ended = trio.Event(), trio.Event(), trio.Event()
        self._values: list[T_co] = []
        self._is_spawned = self._has_suppressed = False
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
            raise

    def enter(self) -> T_co:
        """Enter the block and return what it yields."""
        try:
            return self.loop.call(self._enter)
        except BaseException as error:
            self.exit(error)
            raise

    async def aexit(self, cause: BaseException | None = None) -> bool:
        """Leave the block; return whether it suppressed ``cause``. Cancellation waits for this."""
        atexit.unregister(self._exit_with_interpreter)
        if os.getpid() != self._pid:
            return False
        try:
            with suppress(Cancelled):  # the loop has ended, and the block with it
                await self.loop.run(self._leave, cause)
        finally:
            if self._thread is not None:
                await self._thread.aclose()
        return self._outcome(cause)

    def exit(self, cause: BaseException | None = None) -> bool:
        """Leave the block; return whether it suppressed ``cause``."""
        atexit.unregister(self._exit_with_interpreter)
        if os.getpid() != self._pid:
            return False  # a forked child has no thread to stop, and the node is its parent's
        with suppress(Cancelled):
            self.loop.call(self._leave, cause)
        if self._thread is not None:
            self._thread.stop()
        return self._outcome(cause)

    def exit_with_interpreter(self) -> None:
        """Leave the block when the interpreter exits, unless it was left before."""
        atexit.register(self._exit_with_interpreter)

    def _exit_with_interpreter(self) -> None:
        self.exit()

    def _outcome(self, cause: BaseException | None) -> bool:
        failure, self._failure, self._cause = self._failure, None, None
        if failure is None:
            return cause is not None and self._has_suppressed
        if cause is not None and _leaf_ids(failure) == _leaf_ids(cause):
            return False  # nurseries may have wrapped it, but the caller expects the original
        raise failure

    # -- in the block's loop

    async def _enter(self) -> T_co:
        trio.lowlevel.spawn_system_task(self._host, context=contextvars.copy_context())
        self._is_spawned = True
        await self._entered.wait()
        if not self._values:
            failure, self._failure = self._failure, None
            raise failure or Cancelled(STOPPED)
        return self._values[0]

    async def _leave(self, cause: BaseException | None) -> None:
        if not self._is_spawned:
            return
        traceback = None if cause is None else cause.__traceback__
        if isinstance(cause, Exception):
            self._cause = cause
        elif cause is not None:
            self._scope.cancel()
        self._leaving.set()
        with trio.CancelScope(shield=True):
            await self._ended.wait()
        if cause is not None:
            cause.__traceback__ = traceback  # without the frames of this thread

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
        except trio.Cancelled:
            raise
        except BaseException as failure:
            self._failure = failure
            if self._values and not self._leaving.is_set() and self.on_failure is not None:
                self.on_failure()
        finally:
            self._entered.set()
            self._ended.set()


def _leaf_ids(error: BaseException) -> set[int]:
    return set(map(id, leaves(error))) if isinstance(error, BaseExceptionGroup) else {id(error)}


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
    asyncio and trio, once.
    """

    def __init__(
        self,
        noun: str,
        block: AbstractAsyncContextManager[T_co],
        loop: TrioLoop | None = None,
        *,
        own_thread: bool = False,
    ) -> None:
        """``block`` runs in ``loop``. Without one, it runs in the caller's trio loop, or in a new
        thread if the caller uses asyncio or asks for ``own_thread``."""
        self._noun = noun
        self._block = block
        self._loop = loop
        self._own_thread = own_thread
        self._is_used = False
        self._hosted: HostedBlock[T_co] | None = None
        self._interrupter: Interrupter | None = None

    async def start(self) -> T_co:
        """Start without a block, as in a notebook. A node then runs in a thread of its own.

        It runs until ``aclose()``, or until the interpreter exits.
        """
        self._claim()
        hosted = self._hosted = HostedBlock(self._block, self._loop, current_loop())
        value = await hosted.aenter()
        hosted.exit_with_interpreter()
        if isinstance(value, Closeable):
            value._hosted = hosted
        return value

    async def aclose(self) -> None:
        """Stop what :meth:`start` started. Further calls do nothing."""
        if self._hosted is not None:
            await self._hosted.aexit()

    async def __aenter__(self) -> T_co:
        self._claim()
        here = current_loop()
        wants_thread = self._own_thread or not isinstance(here, TrioLoop)
        if self._loop is here or (self._loop is None and not wants_thread):
            return await self._block.__aenter__()
        hosted = self._hosted = HostedBlock(self._block, self._loop, here)
        hosted.on_failure = lambda: here.soon(self._interrupt)
        value = await hosted.aenter()
        self._interrupter = here.interrupter()
        if hosted.has_failed:
            here.soon(self._interrupt)
        return value

    def _interrupt(self) -> None:
        """Cancel the caller's block because the hosted one failed, as a nursery would."""
        if self._interrupter is not None:
            self._interrupter.interrupt()

    async def __aexit__(
        self,
        cls: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        if self._hosted is None:
            return await self._block.__aexit__(cls, error, traceback)
        interrupter, self._interrupter = self._interrupter, None
        if interrupter is not None:
            interrupter.close()
        return await self._hosted.aexit(error)

    def _claim(self) -> None:
        if self._is_used:
            raise RuntimeError(f"this {self._noun} was started once already: create another")
        self._is_used = True

    @property
    def _usage(self) -> str:
        name = self._noun.lower()
        return f"`async with … as {name}:` or `{name} = await ….start()`"

    def __repr__(self) -> str:
        return f"<{self._noun}, not started: use {self._usage}>"

    if not TYPE_CHECKING:  # type checkers should report these mistakes themselves

        def __getattr__(self, name: str) -> NoReturn:
            if name.startswith("_"):
                raise AttributeError(name)
            if self._is_used:
                raise NotStarted(
                    f"`{name}` belongs to the started {self._noun}, not to the object that "
                    f"started it: use the result of {self._usage}"
                )
            raise NotStarted(
                f"this {self._noun} was not started, so it has no `{name}` yet: use {self._usage}"
            )

        def __await__(self) -> NoReturn:
            raise TypeError(f"a {self._noun} is not awaited but started: use {self._usage}")

        def __enter__(self) -> NoReturn:
            raise TypeError(
                f"this {self._noun} is asynchronous: use {self._usage}, "
                "or pyswarm.blocking for a plain `with`"
            )

        def __exit__(self, *_: object) -> None:
            """Exist, so that ``with`` reaches :meth:`__enter__` and its explanation."""
