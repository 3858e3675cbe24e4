"""Pauses and kills the tasks that stand for one process of a ``LocalSwarm``.

The nodes of a ``LocalSwarm``, their applications and their function tasks share the test's event
loops. :data:`current_process` tells them apart: it is set where a node starts, and every task,
callback and thread that descends from there inherits it.

A paused process gets no turn in either loop, and its timers do not expire. Each task of a killed
process is cancelled at every ``await``, whatever it does to shield itself.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from itertools import takewhile
from math import inf
from types import FrameType
from typing import Any

import trio

from pyswarm._io import internals
from pyswarm._io.clock import virtual_clock

HEAD_START_S = 0.2
"""How long pyswarm's own timers stay overdue after a pause, while the application already runs.
After a real suspend, the loss of a lease is noticed up to ``SUSPEND_CHECK_S`` late."""

current_process: ContextVar[VirtualProcess | None] = ContextVar("pyswarm process", default=None)


class VirtualProcess(trio.abc.Instrument):
    """One run of a node, with everything that was started for it. Use it in the node's loop."""

    def __init__(self) -> None:
        self.pauses: int = 0
        """The number of pauses in effect, which may overlap."""
        self.is_killed: bool = False
        self.has_ended: bool = False
        """Whether the process has crashed or begun to stop, so that it cannot be paused."""
        self._held_steps: list[Callable[[], object]] = []
        self._held_inputs: list[Callable[[], object]] = []
        self._deadlines: dict[trio.CancelScope, tuple[float, bool]] = {}
        """Each stopped timer's deadline, and whether it ends a sleep of the application."""
        self._asyncio_tasks: dict[asyncio.Task[Any], None] = {}

    # -- pausing

    def hold_step(self, schedule: Callable[[], object]) -> None:
        """Call ``schedule``, which gives a task its turn, as soon as the pause ends."""
        self._held_steps.append(schedule)

    def hold_input(self, deliver: Callable[[], object]) -> None:
        """Call ``deliver`` after the pause, once the application has taken its next step."""
        self._held_inputs.append(deliver)

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        """Take a task of this process out of the run queue. trio calls this only during a pause."""
        if self.owns(task):
            self.hold_step(internals.unschedule(task))

    def is_idle(self) -> bool:
        """Return whether all trio tasks of the process wait."""
        return all(map(internals.is_waiting, self._trio_tasks()))

    def pause(self, within: trio.Nursery | None = None) -> None:
        """Begin a pause. Call this when all tasks of the process wait. The timeouts around the
        nursery ``within`` are the test's own, and keep running."""
        internals.require(internals.PAUSES)
        self.pauses += 1
        if self.pauses > 1:
            return
        trio.lowlevel.add_instrument(self)
        for task in self._trio_tasks():
            scopes = _scopes_inside(within, task)
            for scope in scopes:
                if scope.deadline < inf and not scope.cancel_called:
                    is_sleep = scope is scopes[0] and _waits_in_application(task)
                    self._deadlines[scope], scope.deadline = (scope.deadline, is_sleep), inf

    def resume(self) -> None:
        """End one pause."""
        self.pauses -= 1
        if self.pauses:
            return
        clock, now = virtual_clock(), trio.current_time()
        trio.lowlevel.remove_instrument(self)
        for schedule in self._held_steps:
            schedule()
        for scope, (deadline, is_sleep) in self._deadlines.items():
            scope.deadline = deadline if is_sleep else max(deadline, now + HEAD_START_S)
        for deliver in self._held_inputs:
            assert clock is not None  # in real time, inputs wait for the driver's task
            clock.call_at(now, deliver)
        self._held_steps, self._held_inputs, self._deadlines = [], [], {}

    # -- ending

    def begin_stop(self) -> None:
        """End all pauses, since the process needs to run in order to stop."""
        self.has_ended = True
        while self.pauses:
            self.resume()

    def kill(self) -> None:
        """Cancel the application and the function tasks at each ``await`` from now on."""
        if self.is_killed:
            return
        internals.require(internals.CRASHES)
        if self._asyncio_tasks:
            internals.require(internals.ASYNCIO_CRASHES)
        self.is_killed = True
        self._held_inputs.clear()
        self.for_asyncio_tasks(_cancel_until_done)
        # In real time, a thread may still wait for a system task of the node's loop.
        self.kill_trio_tasks(with_system_tasks=virtual_clock() is not None)
        self.begin_stop()

    def kill_trio_tasks(self, *, with_system_tasks: bool = True) -> None:
        """Do the part of :meth:`kill` that concerns the current trio loop."""
        killer = _TaskKiller(self, with_system_tasks)
        trio.lowlevel.add_instrument(killer)
        for task in self._trio_tasks():
            killer.after_task_step(task)

    def exit(self) -> None:
        """Cancel what still runs after a clean stop in virtual time, as ``asyncio.run`` would."""
        self.for_asyncio_tasks(asyncio.Task.cancel)
        for task in self._trio_tasks():
            _cancel_system_task(task)

    def adopt(self, task: asyncio.Task[Any]) -> None:
        """Record a new asyncio task. Call this in the task's loop."""
        self._asyncio_tasks[task] = None
        task.add_done_callback(self._asyncio_tasks.pop)
        if self.is_killed:
            _cancel_until_done(task)

    def for_asyncio_tasks(self, action: Callable[[asyncio.Task[Any]], object]) -> None:
        """Call ``action`` with each asyncio task of the process, in that task's loop."""
        for task in list(self._asyncio_tasks):
            if virtual_clock() is not None:  # both loops share this thread
                action(task)
            elif not task.get_loop().is_closed():
                task.get_loop().call_soon_threadsafe(action, task)

    def _trio_tasks(self) -> list[trio.lowlevel.Task]:
        """Return the tasks of this process, the oldest first."""
        tasks = _with_descendants(trio.lowlevel.current_root_task())
        return sorted(filter(self.owns, tasks), key=internals.creation_number)

    def owns(self, task: trio.lowlevel.Task) -> bool:
        """Return whether a trio task belongs to this process."""
        return task.context.get(current_process) is self


class _TaskKiller(trio.abc.Instrument):
    """Removes the shields of a killed application. The node's own tasks keep theirs, because they
    have to release the node's address and disk."""

    def __init__(self, process: VirtualProcess, with_system_tasks: bool) -> None:
        self._process = process
        self._with_system_tasks = with_system_tasks

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        if not self._process.owns(task) or all(map(_is_library, _awaiting_modules(task))):
            return
        # `to_thread.run_sync` ignores a cancellation once its thread runs.
        is_after_thread = internals.gets_result_of_thread(task) and _waits_in_application(task)
        if is_after_thread and internals.is_cancelled(task):
            internals.skip_next_step(task)
        else:
            internals.intercept_cancellation_checks(task, partial(_remove_new_shields, task))

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        if not self._process.owns(task):
            return
        if self._with_system_tasks:
            _cancel_system_task(task)
        if not all(map(_is_library, _awaiting_modules(task))):
            _remove_shields(task)

    def task_exited(self, task: trio.lowlevel.Task) -> None:
        tasks = _with_descendants(trio.lowlevel.current_root_task())
        if not any(map(self._process.owns, tasks)):
            trio.lowlevel.remove_instrument(self)


def _remove_shields(task: trio.lowlevel.Task) -> None:
    scopes = list(internals.scopes_around(task))
    cancelled = [n for n, scope in enumerate(scopes) if scope.cancel_called]
    # An expired timeout, such as that of a sleep, would catch the cancellation.
    lasting = (n for n in cancelled if scopes[n].deadline > trio.current_time())
    for scope in scopes[: next(lasting, min(cancelled, default=0))]:
        scope.shield = False


def _remove_new_shields(task: trio.lowlevel.Task, stack: list[FrameType]) -> None:
    """Remove the shields that a task has set up during its current step. ``to_thread.run_sync``,
    ``send`` and the like check for a cancellation once, before they first suspend, and then do
    their work."""
    if not all(map(_is_library, _modules_of(stack))):
        _remove_shields(task)


def _with_descendants(root: trio.lowlevel.Task | None) -> Iterator[trio.lowlevel.Task]:
    pending = [] if root is None else [root]
    while pending:
        yield (task := pending.pop())
        for nursery in task.child_nurseries:
            pending += nursery.child_tasks


def _scopes_inside(
    nursery: trio.Nursery | None, task: trio.lowlevel.Task
) -> list[trio.CancelScope]:
    """Return the cancel scopes around a task, innermost first, up to ``nursery``."""
    end = None if nursery is None else nursery.cancel_scope
    return list(takewhile(lambda scope: scope is not end, internals.scopes_around(task)))


def _cancel_system_task(task: trio.lowlevel.Task) -> None:
    """Cancel a task that no node encloses: a call from another loop, a block that was started with
    ``start()``, or a thread."""
    if internals.is_system_task(task):
        for scope in _scopes_inside(task.parent_nursery, task)[-1:]:
            scope.cancel()


def _awaiting_modules(task: trio.lowlevel.Task) -> list[str]:
    """Return the modules in a waiting task's call stack, outermost first, without trio's own."""
    if getattr(task.coro, "cr_frame", True) is None:
        return []  # older versions of trio raise for a task that has just ended
    return _modules_of(frame for frame, _ in task.iter_await_frames() if frame is not None)


def _modules_of(frames: Iterable[FrameType]) -> list[str]:
    modules = (frame.f_globals.get("__name__", "") for frame in frames)
    return [name for name in modules if name.partition(".")[0] not in ("trio", "contextlib")]


def _is_library(module: str) -> bool:
    return module.startswith("pyswarm.")


def _waits_in_application(task: trio.lowlevel.Task) -> bool:
    return any(
        not _is_library(module) or module == "pyswarm._io.virtual.virtual_threads"
        for module in _awaiting_modules(task)[-1:]
    )


def _cancel_until_done(task: asyncio.Task[Any]) -> None:
    """Cancel a task now, and again after each of its steps."""
    if task.cancel():
        awaited = internals.awaited_future(task)
        if awaited is None:
            task.get_loop().call_soon(_cancel_until_done, task)
        else:
            awaited.add_done_callback(lambda _: _cancel_until_done(task))


@contextmanager
def adopting_tasks(loop: asyncio.AbstractEventLoop) -> Iterator[None]:
    """Let each process know its asyncio tasks."""
    previous: Any = loop.get_task_factory()

    def create_task(loop: asyncio.AbstractEventLoop, coro: Any, **options: Any) -> Any:
        if previous is None:
            task = asyncio.Task(coro, loop=loop, **options)
        else:
            task = previous(loop, coro, **options)
        context = options.get("context")
        process = current_process.get() if context is None else context.get(current_process)
        if process is not None:
            process.adopt(task)
        return task

    loop.set_task_factory(create_task)
    try:
        yield
    finally:
        if (factory := loop.get_task_factory()) is create_task:
            loop.set_task_factory(previous)
        elif getattr(factory, "__module__", None) != __name__:  # swarms may overlap
            logging.getLogger("pyswarm").warning(
                "the event loop's task factory was replaced while a LocalSwarm ran, so crashes and "
                "pauses may have missed later tasks; set the factory before you start the swarm"
            )
