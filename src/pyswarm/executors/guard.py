"""Notices when an executor itself fails, as opposed to one of its tasks.

A pyswarm error from ``prepare``, ``start`` or ``wait`` is a verdict on the task, whose status shows
it. Other exceptions, wrong results, and stops that fail or hang are noted for ``cluster.health()``.
A task is *stuck* while a call for it hangs, or is repeated in vain although there is no outage.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from math import inf
from typing import Protocol

import trio

from pyswarm._base.backoff import backoff
from pyswarm._core.agent import Executor, Exited, Started, TaskContext
from pyswarm._core.agent.abilities import ReportsOutages
from pyswarm.errors import (
    NotFound,
    SwarmError,
    TaskFailed,
    TaskGone,
    TaskRejected,
    TemporaryFailure,
)
from pyswarm.model.objects import Task
from pyswarm.model.rules.stored_texts import HUNG_MARK, START_HUNG
from pyswarm.model.settings.faults import EXECUTOR_PLUGIN

PLUGIN = EXECUTOR_PLUGIN

START_TIMEOUT_S = 90.0
"""With ``fail_stuck_starts``, the built-in executors give up a step of a start after this time.
Pulls and health checks do not count."""

STOPS = ("shutdown", "terminate", "remove")

HANG_S = 20.0
"""A call that should be brief is reported after this time, but it may still finish."""

SHUTDOWN_SLACK_S = 5.0  # ``terminate`` replaces a ``shutdown`` that overruns by this much

GIVE_UP_S = 300.0
"""A custom executor's ``terminate`` or ``remove`` is cancelled and repeated after this time. The
limit then doubles, so that a call that is only slow gets to its end."""


def is_custom(executor: object) -> bool:
    """Return whether an executor's class is the application's own."""
    return not type(executor).__module__.startswith("pyswarm.")


def may_give_up_start(task: Task) -> bool:
    """Return whether ``fail_stuck_starts`` applies to a task. Nothing tells a slow start from one
    that hangs, so it is given up only once, and only if another node could take the task."""
    can_move = (task.slot or task.is_in_replicated_job) and not (
        task.volume_node or task.data_nodes
    )
    has_hung = any(HUNG_MARK in failure.task_id for failure in task.failures)
    return bool(can_move) and not has_hung


@contextmanager
def start_deadline(
    is_limited: bool, kind: type[TaskRejected | TaskFailed], step: str
) -> Iterator[trio.CancelScope]:
    """Cancel a step of a start that hangs, and raise ``kind``."""
    limit_s = START_TIMEOUT_S if is_limited else inf
    with trio.move_on_after(limit_s) as scope:
        yield scope
    if scope.cancelled_caught:
        raise kind(f"{START_HUNG}: {step} took more than {limit_s:g} s")


class Faults(Protocol):
    """The node's :class:`~pyswarm._runtime.plugins.plugin_faults.PluginFaults`."""

    def note_failure(self, plugin: str, error: str, subject: str = "") -> bool: ...

    def clear(self, plugin: str, subject: str = "") -> None: ...

    def watch_call(
        self, plugin: str, call: str, limit_s: float
    ) -> AbstractContextManager[None]: ...


class ExecutorGuard:
    """Calls an executor's operations, and notes their failures once :attr:`faults` is set."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._reports_outages = isinstance(executor, ReportsOutages)
        self.is_custom: bool = is_custom(executor)
        self.faults: Faults | None = None
        self.task_faults: Faults | None = None
        self.names: dict[str, str] = {}  # by task id, until the task is removed
        self.unstopped: set[str] = set()  # the tasks whose last stop has not succeeded
        self._pids: dict[str, int] = {}
        self._timeouts: dict[str, int] = {}  # by task id; see ``GIVE_UP_S``
        self._not_found: set[str] = set()  # the tasks whose `remove` has raised `NotFound`

    async def prepare(self, task: TaskContext) -> None:
        may_pull = self.is_custom or self._reports_outages  # an image can have any size
        with self._watch("prepare", inf if may_pull else START_TIMEOUT_S, task.id):
            await self._executor.prepare(task)

    async def pull_for_update(self, task: Task, image: str, auth: str) -> None:
        """Pull the image of a task that waits for room, if the executor has images. A custom
        ``prepare`` may change the image or its login, so its executor pulls only in that call."""
        pull = getattr(self._executor, "_pull_for_update", None)
        if pull is not None and _has_own_prepare(self._executor):
            with self._watch_task("prepare", inf, task.name):
                await pull(image, auth)

    async def start(self, task_id: str) -> Started:
        # A container's start lasts until it is healthy. An engine that hangs is an outage instead.
        with self._watch("start", inf if self._reports_outages else HANG_S, task_id):
            started = await self._executor.start(task_id)
            if isinstance(started, Started) and not (
                isinstance(started.container_id, str) and isinstance(started.pid, int)
            ):
                raise TypeError(f"start() returned {started!r}; expected a string and an integer")
            self._pids[task_id] = getattr(started, "pid", 0)
            return started

    async def wait(self, task_id: str) -> Exited:
        with self._watch("wait", inf, task_id):
            exited = await self._executor.wait(task_id)
            if not isinstance(getattr(exited, "code", None), int):
                raise TypeError(f"wait() returned {exited!r}; expected Exited with an exit code")
            return exited

    async def send_stop_signal(self, task_id: str) -> None:
        """Deliver the stop signal ahead of ``shutdown``, if the executor can be slow to do so."""
        if send := getattr(self._executor, "_signal_before_shutdown", None):
            with self._watch("shutdown", HANG_S, task_id):
                await send(task_id)

    async def shutdown(self, task_id: str) -> None:
        # The bridge limits its time.
        with self._track_stop(task_id), self._watch("shutdown", inf, task_id):
            await self._executor.shutdown(task_id)

    async def stop(self, task_id: str, limit_s: float) -> None:
        """Shut a task down, and terminate it if that takes more than ``limit_s`` or fails
        temporarily."""
        await self.send_stop_signal(task_id)  # a slow engine must not use up the period
        try:
            with trio.fail_after(limit_s):
                await self.shutdown(task_id)
        except (trio.TooSlowError, TemporaryFailure) as error:
            if isinstance(error, TemporaryFailure) and self._reports_outages:
                raise  # the stop is repeated, and has its grace period after the outage
            await self.terminate(task_id)

    async def terminate(self, task_id: str, *, is_reported: bool = True) -> None:
        watch = self._watch("terminate", HANG_S, task_id) if is_reported else nullcontext()
        tracking = self._track_stop(task_id) if is_reported else nullcontext()
        with tracking, watch, self._limit(task_id):
            await self._executor.terminate(task_id)

    async def remove(self, task_id: str) -> None:
        with suppress(TaskGone), self._watch("remove", HANG_S, task_id), self._limit(task_id):
            try:
                await self._executor.remove(task_id)
            except NotFound:
                # An executor may mean `TaskGone`, but a cloud may also not list a new machine yet.
                if task_id not in self._not_found:
                    self._not_found.add(task_id)
                    raise
        self._not_found.discard(task_id)
        for table in (self.names, self._pids, self._timeouts):
            table.pop(task_id, None)
        self.unstopped.discard(task_id)

    @contextmanager
    def _track_stop(self, task_id: str) -> Iterator[None]:
        self.unstopped.add(task_id)
        try:
            yield
        except TaskGone:
            self.unstopped.discard(task_id)
            raise
        self.unstopped.discard(task_id)

    @contextmanager
    def _limit(self, task_id: str) -> Iterator[None]:
        timeouts = self._timeouts.get(task_id, 0)
        limit_s = backoff(GIVE_UP_S, inf, timeouts) if self.is_custom else inf
        with trio.move_on_after(limit_s) as scope:
            yield
        if scope.cancelled_caught:
            self._timeouts[task_id] = timeouts + 1
            raise TemporaryFailure(f"it was cancelled after {limit_s:g} s")

    @contextmanager
    def _watch(self, method: str, limit_s: float, task_id: str) -> Iterator[None]:
        with self._watch_task(method, limit_s, task_id):
            is_stop = method in STOPS
            if is_stop and not self.is_custom:
                yield
                return
            limit_s = limit_s if self.is_custom else inf
            with self._watch_executor(method, limit_s, task_id if is_stop else ""):
                yield

    @contextmanager
    def _watch_task(self, method: str, limit_s: float, task_id: str) -> Iterator[None]:
        if self.task_faults is None:
            yield
            return
        name, call = f"task {self.names.get(task_id, task_id)}", f"{method}()"
        if pid := self._pids.get(task_id):
            call += f" for process {pid}"
        try:
            with self.task_faults.watch_call(name, call, limit_s):
                yield
        except Exception as error:
            is_temporary = isinstance(error, TemporaryFailure)
            is_repeated = is_temporary or (method in STOPS and not isinstance(error, TaskGone))
            # A `wait` that works again does not return, so its report can only expire.
            is_brief = method == "wait" and "stuck" not in getattr(error, "details", ())
            if is_repeated and not is_brief:
                text = error.message if isinstance(error, SwarmError) else type(error).__name__
                self.task_faults.note_failure(name, f"{call} failed: {text}")
            elif not is_repeated:
                self.task_faults.clear(name)
            raise
        self.task_faults.clear(name)

    @contextmanager
    def _watch_executor(self, method: str, limit_s: float, stopped_id: str) -> Iterator[None]:
        """A stop is repeated until it works, so the stops of other tasks do not end its failure."""
        if self.faults is None:
            yield
            return
        subject = stopped_id or method
        try:
            with self.faults.watch_call(PLUGIN, f"{method}()", limit_s):
                yield
        except SwarmError as error:
            is_outage = self._reports_outages and isinstance(error, TemporaryFailure)
            if stopped_id and not (is_outage or isinstance(error, TaskGone)):
                self.faults.note_failure(PLUGIN, f"{method}() failed: {error.message}", subject)
            else:
                self.faults.clear(PLUGIN, subject)
            raise
        except Exception as error:
            self.faults.note_failure(PLUGIN, f"{method}() raised {type(error).__name__}", subject)
            raise
        self.faults.clear(PLUGIN, subject)


def _has_own_prepare(executor: Executor) -> bool:
    """Return whether an executor's ``prepare`` is that of the class that knows how to pull."""
    kinds = map(vars, type(executor).__mro__)
    own = [members.get("prepare") for members in kinds if "_pull_for_update" in members]
    return getattr(executor.prepare, "__func__", None) in own
