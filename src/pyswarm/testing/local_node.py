"""One node of a ``LocalSwarm``, with the applications and the function tasks that run on it."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AbstractContextManager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeAlias

import trio

from pyswarm._api.sdk.backends.local.member import Member
from pyswarm._api.sdk.sync import to_blocking
from pyswarm._core.agent import TaskContext
from pyswarm._io.clock import virtual_clock
from pyswarm._io.failures.errorgroups import plain_errors
from pyswarm._io.loops import trio_loop, user_loop
from pyswarm._io.loops.stop_signal import StopSignal
from pyswarm._io.loops.user_calls import SupervisedCall, call_user, can_use_threads, is_async
from pyswarm._io.virtual.virtual_process import VirtualProcess, current_process
from pyswarm._io.virtual.virtual_threads import ProcessExit, VirtualThread, current_virtual_thread
from pyswarm.cluster import Cluster
from pyswarm.errors import FailedPrecondition, SwarmError, TaskRejected, exception_text
from pyswarm.executors import CallableExecutor
from pyswarm.executors.function import TaskFunction
from pyswarm.runner.functions import load
from pyswarm.testing.real_time_pause import RealTimePauser

if TYPE_CHECKING:
    from pyswarm import blocking

Application: TypeAlias = Callable[
    [Cluster], Awaitable[object] | AbstractAsyncContextManager[object]
]

PROMOTION_POLL_S = 1.0  # how often a worker's applications check whether it has become a manager

KILL_AFTER_S = 120.0
"""In virtual time, a node whose application has not stopped after this long is crashed, as a
platform would kill it. Otherwise a function that ignores its cancellation would hang the test."""

THREAD_GRACE_S = 10.0  # how long a node that stops waits for a blocking application, as Docker does
KILLED_THREAD_S = 1.0  # the same after a crash: in real time, nothing can end a thread that sleeps


class LocalExecutor(CallableExecutor):
    """Also runs the services that have ``function=``. Other nodes must not import whatever a spec
    names into their own process, but in a test, the specs and the nodes have the same author."""

    def _named_function(self, task: TaskContext, name: str) -> TaskFunction:
        try:
            return self._images.get(name) or load(name)
        except Exception as error:
            reason = exception_text(error)
            raise TaskRejected(f"the function {name} cannot be imported: {reason}") from error


class LocalNode:
    """One run of a node, in the swarm's nursery."""

    def __init__(
        self, cluster: Cluster, applications: trio.Nursery, process: VirtualProcess
    ) -> None:
        self.cluster = cluster
        self.process = process
        self.ended: trio.Event = trio.Event()
        self._applications = applications
        self._leave = trio.Event()
        self._pauser = RealTimePauser(process)
        self._threads = 0  # the number of blocking applications that run

    @classmethod
    @trio.lowlevel.enable_ki_protection
    async def run(cls, block: Any, *, task_status: trio.TaskStatus[LocalNode]) -> None:
        """Run the node until it is stopped or crashed."""
        node: LocalNode | None = None
        current_process.set(process := VirtualProcess())
        try:
            with plain_errors():
                async with block as cluster, trio.open_nursery() as applications:
                    node = cls(cluster, applications, process)
                    task_status.started(node)
                    await node._leave.wait()
        finally:
            if virtual_clock() is not None:
                process.exit()
            if node is not None:
                node.ended.set()

    def start_application(
        self, application: Callable[[Any], object], on_error: Callable[[Exception], bool]
    ) -> None:
        """Run ``application`` from when this node is a manager until it stops. ``on_error`` gets
        an error of the application, and returns whether to end the swarm with it."""
        token = current_process.set(self.process)  # the new task copies it
        try:
            self._applications.start_soon(self._run_application, application, on_error)
        finally:
            current_process.reset(token)

    async def _run_application(
        self, application: Callable[[Any], object], on_error: Callable[[Exception], bool]
    ) -> None:
        while not self.cluster.is_manager:  # noqa: ASYNC110 (no event announces a promotion)
            await trio.sleep(PROMOTION_POLL_S)
        try:
            if not (_may_block(application) and await self._run_in_thread(application)):
                name = self.cluster._backend.log_name
                await SupervisedCall(name, "the application").run(self._run_in_loop, application)
        except Exception as error:
            # A real program would have died with its node.
            is_moot = isinstance(error, SwarmError) and self.cluster._store_backend.has_stopped
            if not is_moot and on_error(error):
                raise

    async def _run_in_loop(self, application: Application) -> None:
        started = application(self.cluster)
        if not isinstance(started, AbstractAsyncContextManager):
            await started
            return
        async with started:
            await self.cluster.wait_stopped()

    async def _run_in_thread(self, application: Callable[[blocking.Cluster], object]) -> bool:
        """Run a blocking application. Return False if it has turned out to be asynchronous, as a
        lambda that calls an async function is."""
        loop, ended = trio_loop(), trio.Event()
        stopping = StopSignal(loop)
        busy_threads: list[VirtualThread | None] = []
        errors: list[BaseException] = []

        def run() -> bool:
            busy_threads.append(current_virtual_thread())
            try:
                with suppress(ProcessExit):
                    return stopping.is_set or host(application(to_blocking(loop, self.cluster)))
            except BaseException as error:  # nobody may wait for this thread's result any more
                errors.append(error)
            finally:
                loop.soon(ended.set)
            return True

        def host(started: object) -> bool:
            if isinstance(started, AbstractAsyncContextManager) or inspect.isawaitable(started):
                if inspect.iscoroutine(started):
                    started.close()
                return False
            if isinstance(started, AbstractContextManager):
                with started:
                    busy_threads[0] = None
                    stopping.wait_blocking(None)
                    if self.process.is_killed:
                        raise ProcessExit
            return True

        self._threads += 1
        try:
            return bool(await call_user(run))
        except trio.Cancelled:
            stopping.set()
            for thread in busy_threads:
                if thread is not None:
                    thread.interrupt(ProcessExit())
                grace = KILLED_THREAD_S if self.process.is_killed else THREAD_GRACE_S
                with trio.move_on_after(grace, shield=True):
                    await ended.wait()
            raise
        finally:
            self._threads -= 1
            if errors:
                raise errors[0]

    async def pause_in_real_time(self, seconds: float, swarm: trio.Nursery) -> None:
        """Pause the node, which runs in the nursery ``swarm``, unless it depends on a thread."""
        backend = self.cluster._backend
        if self._threads or not (isinstance(backend, Member) and backend.loop is trio_loop()):
            raise FailedPrecondition(
                "this node or its application runs in a thread of its own, which cannot be paused "
                "in real time",
                hint="create the swarm with LocalSwarm(virtual_time=True)",
            )
        await self._pauser.pause(seconds, swarm)

    @trio.lowlevel.enable_ki_protection
    async def stop(self) -> None:
        """Stop the node cleanly, after its applications."""
        self.process.begin_stop()
        self._applications.cancel_scope.cancel()
        self._leave.set()
        if virtual_clock() is not None and not self.process.is_killed:
            with trio.move_on_after(KILL_AFTER_S):
                await self.ended.wait()
            if not self.ended.is_set():
                await self.crash()
        await self.ended.wait()

    @trio.lowlevel.enable_ki_protection
    async def crash(self) -> None:
        """Crash the node. Its applications are killed at the same moment, and cannot clean up
        through it."""
        self._applications.cancel_scope.cancel()
        self.process.kill()
        backend = self.cluster._backend
        executor = backend.executor if isinstance(backend, Member) else None
        if isinstance(executor, CallableExecutor) and (thread := executor._thread) is not None:
            thread.soon(self.process.kill_trio_tasks)
        with trio.CancelScope(shield=True):
            if isinstance(backend, Member):  # `cluster.crash` would first wait for clean-ups
                await backend.loop.run(backend.crash)
            else:
                await self.cluster.crash()
        await self.stop()


def _may_block(application: Callable[..., object]) -> bool:
    """Return whether ``application`` is a plain function of a blocking test."""
    while isinstance(application, partial):
        application = application.func
    function = inspect.unwrap(application)
    is_plain = not (is_async(application) or inspect.isasyncgenfunction(function))
    return is_plain and user_loop() is None and can_use_threads()
