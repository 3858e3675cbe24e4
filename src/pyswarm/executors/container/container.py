"""The life cycle of one task's container: start, health and exit."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import attrs
import trio

from pyswarm._core.agent import Exited, Started, TaskFailed, TaskGone, TemporaryFailure
from pyswarm._core.agent.executor import drop_line
from pyswarm._core.agent.progress import exit_error_text
from pyswarm._io.docker_client.engine import (
    EngineClient,
    EngineRefusal,
    NoSuchObject,
    fields,
    has_timed_out,
    items,
)
from pyswarm._io.docker_client.output import seconds
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm.errors import Unavailable
from pyswarm.executors.blame import details_of_refusal
from pyswarm.executors.container.execs import CANNOT_RUN, NOT_FOUND
from pyswarm.executors.container.field_support import dropped_limits
from pyswarm.executors.container.healthchecks import (
    has_healthcheck,
    health_of,
    report_failures,
    run_checks,
    unhealthy_exit,
)
from pyswarm.executors.container.states import (
    KILLED,
    engine_errors,
    exit_status,
    gone_error,
    has_ended,
    is_live,
    start_status,
)
from pyswarm.executors.container.watch import EngineWatch

RETRY_DELAY_S = 1.0  # the delay before retrying an engine that did not answer

LOST_BY_ENGINE = 255  # the exit code that Docker records for a container after a power cut

START_ERRORS = {"a command that was not found": NOT_FOUND, "OCI permission denied": CANNOT_RUN}
"""Podman records no exit code for a program that could not start, so the code is inferred from the
end of its error message."""


@attrs.define(eq=False)
class TaskContainer:
    """The container of one task. ``began`` is set once the container has started, or once it is
    certain that it never will."""

    client: EngineClient
    watch: EngineWatch
    task_id: str
    container_id: str
    stop_signal: str = "SIGTERM"
    grace_s: float = 10.0
    is_terminal: bool = False
    volumes: tuple[str, ...] = ()
    # the address at which this host reaches the container, if it is attached to its task's networks
    address: str = ""
    started: Started | None = None
    is_over: bool = False
    began: trio.Event = attrs.field(factory=trio.Event)
    progress: Callable[[str], None] = drop_line
    requested_host_config: Mapping[str, Any] = attrs.field(factory=dict)
    """The ``HostConfig`` that the container was created with."""
    warn: Callable[[str], None] = drop_line
    disconnects_seen: int | None = None
    """The value of ``watch.disconnects`` when the container was last seen running."""
    is_start_sent: bool = False
    awaits_health: bool = False
    has_ended_with_host: bool = False  # whether it was found ended, and predates the last boot
    kill_at: float | None = None
    """The end of the grace period, once the stop signal has been delivered."""
    code_eraser: bytes = b""
    """An archive that overwrites the task's code, as long as the container has any."""

    def adopt(self, details: Mapping[str, Any]) -> None:
        """Take over the settings and the state of a container that another process created."""
        config = fields(details, "Config")
        self.stop_signal = str(config.get("StopSignal") or self.stop_signal)
        grace = config.get("StopTimeout")
        self.grace_s = self.grace_s if grace is None else float(grace)
        self.is_terminal = bool(config.get("Tty"))
        mounts = [mount for mount in items(details.get("Mounts")) if mount.get("Type") == "volume"]
        self.volumes = tuple(str(mount.get("Name")) for mount in mounts)
        if fields(details, "State").get("Status") != "created":
            state, booted_at = fields(details, "State"), time.time() - time.monotonic()
            is_older = seconds(str(state.get("StartedAt"))) < booted_at
            self.has_ended_with_host = is_older and has_ended(state)
            self.started = start_status(details)
            self._start_podman_health_checks(details)
            self.began.set()

    async def start(self, mounted: Callable[[], None]) -> Mapping[str, Any]:
        """Start the container and return its description. ``mounted`` is called once its secrets
        and configs are mounted."""
        try:
            # An engine would start a container again that has ended since an earlier request.
            is_repeated, self.is_start_sent = self.is_start_sent, True
            if not is_repeated or (await self._inspect_started())["State"]["Status"] == "created":
                await self.client.ask("POST", f"/containers/{self.container_id}/start")
        except EngineRefusal as refusal:
            self.is_over = True
            self.began.set()
            state = fields(await self.inspect(), "State")
            implied = (code for end, code in START_ERRORS.items() if refusal.message.endswith(end))
            code = int(state.get("ExitCode") or next(implied, 0))
            cause = details_of_refusal(refusal.message, refusal.status, self.requested_host_config)
            raise TaskFailed(refusal.message, exit_code=code, details=cause) from None
        mounted()
        details = await self._inspect_started()
        self.started = start_status(details)
        if lost := dropped_limits(self.requested_host_config, details, self.client.lacks):
            self.warn(f"the engine does not apply its {', '.join(lost)}")
        self._start_podman_health_checks(details)
        self.began.set()
        return details

    async def _inspect_started(self) -> Mapping[str, Any]:
        try:
            return await self.inspect()
        except EngineRefusal as refusal:  # the container may run, so its task must not be replaced
            raise TemporaryFailure(refusal.message) from refusal

    async def wait_healthy(self, details: Mapping[str, Any]) -> None:
        """Wait until the container is healthy, and report failed checks."""
        self.awaits_health = True
        async with run_alongside(partial(report_failures, self.client, details, self.progress)):
            details = await self.until(lambda details: health_of(details) != "starting")
        state = fields(details, "State")
        if health_of(details) == "unhealthy":
            await self.end()
            ended = unhealthy_exit(details)
            raise TaskFailed(exit_error_text(ended), exit_code=ended.code, note=ended.note)
        if has_ended(state) and health_of(details) and state.get("ExitCode"):
            ended = exit_status(details)
            raise TaskFailed(exit_error_text(ended), exit_code=ended.code)
        if self.started is not None and health_of(details) == "healthy":
            self.started = attrs.evolve(self.started, has_passed_check=True)
        self.awaits_health = False

    async def wait(self) -> Exited:
        """Wait for the container to exit. Stop it if it becomes unhealthy."""
        try:
            details = await self.until(lambda details: health_of(details) == "unhealthy")
        except TaskGone:  # removed by ``docker rm --force`` before its exit was seen
            return Exited(KILLED, "its container was removed")
        if has_ended(fields(details, "State")):
            ended = exit_status(details)
            if ended.code == LOST_BY_ENGINE and self.has_ended_with_host:
                raise gone_error(self.task_id)
            if ended.code == 0 and self._has_ended_with_engine():
                return Exited(KILLED, "it was stopped with its engine")
            return ended
        await self.end()
        return unhealthy_exit(details)

    def _has_ended_with_engine(self) -> bool:
        """Return whether the container exited during an outage of an engine that stops its
        containers when it shuts down. A program that exits with 0 on its stop signal has then not
        finished its work."""
        was_disconnected = self.disconnects_seen not in (None, self.watch.disconnects)
        return was_disconnected and self.watch.stops_containers

    async def ask_to_stop(self) -> None:
        """Send the stop signal, unless that has been done."""
        if self.kill_at is None and await self._send_signal(self.stop_signal):
            self.kill_at = trio.current_time() + self.grace_s

    async def end(self) -> None:
        """Send the stop signal, and kill the container after its grace period."""
        await self.ask_to_stop()
        if self.kill_at is not None:
            with trio.move_on_at(self.kill_at):
                await self.until()
            await self.kill()

    async def kill(self) -> None:
        """Kill the container, and wait for it to exit."""
        if await self._send_signal("SIGKILL"):
            await self.until()

    async def _send_signal(self, name: str) -> bool:
        """Send a signal, and return whether the container is running. A container that has not
        started yet can no longer be started afterwards."""
        self.is_over = True
        with engine_errors(TaskFailed):
            try:
                state = fields(await self.inspect(), "State")
                if is_live(state):
                    query = {"signal": name}
                    await self.client.ask("POST", f"/containers/{self.container_id}/kill", query)
            except EngineRefusal:
                state = fields(await self.inspect(), "State")
                if is_live(state):
                    raise
        self.began.set()
        return is_live(state)

    def _start_podman_health_checks(self, details: Mapping[str, Any]) -> None:
        if self.client.is_podman and has_healthcheck(details):
            report = partial(self.watch.notify, str(details["Id"]))
            trio.lowlevel.spawn_system_task(run_checks, self.client, details, report)

    async def inspect(self) -> Mapping[str, Any]:
        """Return the engine's description. Raises :class:`TaskGone`."""
        try:
            details = await self.client.ask("GET", f"/containers/{self.container_id}/json")
        except NoSuchObject:
            raise gone_error(self.task_id) from None
        assert isinstance(details, dict)
        if is_live(fields(details, "State")):
            self.disconnects_seen = self.watch.disconnects
        return details

    async def until(
        self, is_decided: Callable[[Mapping[str, Any]], bool] = lambda details: False
    ) -> Mapping[str, Any]:
        """Return the engine's description once the container has exited or ``is_decided`` returns
        True for it. An unreachable engine is retried, because its containers may still run."""
        with self.watch.of(self.container_id) as notifier:
            while True:
                pause = math.inf
                await self.watch.wait_open()
                try:
                    details = await self.inspect()
                    if has_ended(fields(details, "State")) or is_decided(details):
                        return details
                except (Unavailable, EngineRefusal) as error:  # the container may still run
                    if isinstance(error, EngineRefusal) or has_timed_out(error):
                        raise TemporaryFailure(error.message, details={"stuck": True}) from error
                    pause = RETRY_DELAY_S
                with trio.move_on_after(pause):
                    await notifier.wait()
