"""Runs tasks' health checks, by the rules of :mod:`pyswarm._core.agent.health`.

A task with a health check counts as started when its first probe succeeds. If the task exits before
that, the START operation reports its exit. A task that becomes unhealthy at any time is shut down
within its grace period. It ends with code 137, Docker's error message, and a note about the last
probe. TCP and HTTP probes work with every executor. Command checks need the executor's ``probe``
method, except with a container engine, which runs them itself.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial

import attrs
import trio

from pyswarm._core.agent.abilities import HasImageChecks, ReachesTasks
from pyswarm._core.agent.executor import Executor, Exited, Started
from pyswarm._core.agent.health import (
    UNHEALTHY_CODE,
    Health,
    HealthState,
    Prober,
    ReportsProbeOutput,
    healthcheck_of,
    probe_failure,
)
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm.errors import SwarmError, TaskGone
from pyswarm.executors.field_support import ignores_health_check
from pyswarm.executors.function import CallableExecutor
from pyswarm.executors.guard import SHUTDOWN_SLACK_S, ExecutorGuard
from pyswarm.executors.probes import Address, NetworkProbes, OpenSocket
from pyswarm.model.objects import Task
from pyswarm.model.rules.stopping import grace_period_of
from pyswarm.model.rules.stored_texts import UNHEALTHY_REASON
from pyswarm.model.settings.probes import is_probe
from pyswarm.model.specs import Healthcheck, PortConfig

logger: logging.Logger = logging.getLogger("pyswarm.executor")

TIMEOUT_EXIT_CODE = 124  # the exit code of a probe that timed out, as in timeout(1)

NOTE_INTERVAL_S = 1.0
"""The minimum interval between two progress notes of a starting task, since each is a write to the
Raft log."""


def unhealthy_exit(health: Health) -> Exited:
    """Return the exit status of a task that was stopped because it was unhealthy."""
    return Exited(UNHEALTHY_CODE, UNHEALTHY_REASON, health.note)


class HealthWatch:
    """The health of one executor's tasks."""

    def __init__(self, executor: Executor, open_in_router: OpenSocket | None = None) -> None:
        self._executor = executor
        self.guard: ExecutorGuard = ExecutorGuard(executor)
        self._network_probes = NetworkProbes(executor, open_in_router)
        self._health: dict[str, Health] = {}
        self.expected_address: (
            Callable[[Task, Iterable[PortConfig], int, Address], Address | None] | None
        ) = None
        """Returns where other hosts expect a task to listen; set if the node has a routing mesh."""
        # isinstance() is slow for protocols, so it is called once and not for each task.
        self._can_probe = isinstance(executor, Prober)
        self._has_warned = False
        self._must_warn_about_reach = not isinstance(executor, ReachesTasks)
        self._images = executor if isinstance(executor, HasImageChecks) else None

    def of(self, task_id: str) -> Health | None:
        """Return the health of a watched task."""
        return self._health.get(task_id)

    def forget(self, task_id: str) -> None:
        """Forget a removed task."""
        self._health.pop(task_id, None)
        self._network_probes.forget(task_id)

    async def start(
        self,
        task: Task,
        on_start: Callable[[str], None] = lambda task_id: None,
        report: Callable[[str], None] = lambda note: None,
    ) -> Started | Exited:
        """Start the task and wait until it is healthy, or return how it ended.

        ``on_start`` is called as soon as the task runs, ``report`` with a note after failed probes.
        """
        started = await self.guard.start(task.id)
        on_start(task.id)
        health = self._track(task, healthy=False)
        if health is None:
            return started
        if self.expected_address is not None:
            expected = partial(self.expected_address, task, started.ports)
            self._network_probes.expect(task.id, expected)
        ended = await self._probe_until_decided(task.id, health, report)
        if health.state is HealthState.UNHEALTHY:
            await self._shut_down(task)
            return unhealthy_exit(health)
        return ended if ended is not None and ended.code else started

    async def wait(
        self, task: Task, *, is_stopping: Callable[[], bool], report: Callable[[], None]
    ) -> Exited:
        """Wait for the task's end. ``report`` is called as soon as it is unhealthy, before it is
        shut down. While it ``is_stopping``, it is not probed.
        """
        health = self._health.get(task.id) or self._track(task, healthy=True)
        if health is None:
            return await self.guard.wait(task.id)
        async with run_alongside(partial(self._watch, task, health, is_stopping, report)):
            exited = await self.guard.wait(task.id)
        self.forget(task.id)
        if health.state is HealthState.UNHEALTHY and not is_stopping():
            return unhealthy_exit(health)
        return exited

    def _check_of(self, task: Task) -> Healthcheck | None:
        container = task.spec.container
        if container is not None and is_probe(container.healthcheck):
            if self._must_warn_about_reach:
                self._must_warn_about_reach = False
                message = "%s has no reach(), so a task with `ready` such as %s never becomes ready"
                logger.warning(message, type(self._executor).__name__, task.name)
            return container.healthcheck
        if container is None:
            return None
        if not self._can_probe:
            if not self._has_warned and ignores_health_check(self._executor, container):
                self._has_warned = True  # the service's warnings cover only a manager's executor
                message = "%s has no probe(), so it ignores health checks such as that of task %s"
                logger.warning(message, type(self._executor).__name__, task.name)
            return None
        if container.healthcheck is None and self._images is not None:
            image_check = self._images.image_healthcheck(container.image)
            if image_check is not None:
                container = attrs.evolve(container, healthcheck=image_check)
        return healthcheck_of(container)

    def _track(self, task: Task, *, healthy: bool) -> Health | None:
        check = self._check_of(task)
        if check is None:
            return None
        return self._health.setdefault(task.id, Health(check, trio.current_time(), healthy=healthy))

    async def _probe_until_decided(
        self, task_id: str, health: Health, report: Callable[[str], None]
    ) -> Exited | None:
        """Probe until the health is decided, or until the task has ended."""
        exited: Exited | None = None
        reported, reported_at = (-1, ""), -math.inf

        async def wait() -> None:
            nonlocal exited
            exited = await self.guard.wait(task_id)
            scope.cancel()

        with trio.CancelScope() as scope:
            async with run_alongside(wait):
                while health.state is HealthState.STARTING:
                    await self._probe(task_id, health)
                    now = trio.current_time()
                    # The output of a command may differ each time, and is not worth a new note.
                    progress = health.failures, health.why if is_probe(health.check) else ""
                    has_changed = health.state is HealthState.STARTING and progress != reported
                    if has_changed and now - reported_at >= NOTE_INTERVAL_S:
                        reported, reported_at = progress, now
                        report(health.note)
        return exited

    async def _watch(
        self,
        task: Task,
        health: Health,
        is_stopping: Callable[[], bool],
        report: Callable[[], None],
    ) -> None:
        while health.state is HealthState.HEALTHY:
            await self._probe(task.id, health)
            if is_stopping():
                return
        report()
        await self._shut_down(task)

    async def _probe(self, task_id: str, health: Health) -> None:
        await trio.sleep_until(health.due)
        code = TIMEOUT_EXIT_CODE
        reason = f"no answer within {health.timeout:g} s"
        with trio.move_on_after(health.timeout):
            try:
                code, reason = await self._probe_once(task_id, health.check)
            except SwarmError as error:
                logger.info("the health check of task %s cannot be run: %s", task_id, error)
                code, reason = 1, f"it cannot be run: {error}"
        health.probed(trio.current_time(), code, reason)

    async def _probe_once(self, task_id: str, check: Healthcheck) -> tuple[int, str]:
        executor = self._executor
        simulates = isinstance(executor, CallableExecutor) and executor._simulates_probes(task_id)
        if is_probe(check) and not simulates:
            reason = await self._network_probes.probe(task_id, check)
            return int(bool(reason)), reason
        assert isinstance(executor, Prober)
        code = await executor.probe(task_id)
        output = executor.probe_output(task_id) if isinstance(executor, ReportsProbeOutput) else ""
        return code, probe_failure(code, output)

    async def _shut_down(self, task: Task) -> None:
        self.forget(task.id)
        with suppress(TaskGone):
            await self.guard.stop(task.id, grace_period_of(task) + SHUTDOWN_SLACK_S)
