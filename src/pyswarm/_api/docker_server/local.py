"""The Engine API's answers about this node alone: its tasks, images, volumes and logs.

They work on any node, and outside a swarm if there is an executor. An answer leaves out what the
executor does not support: a custom executor may have no images or volumes.
"""

import math
import os
import secrets
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from typing import Any, assert_never

import attrs
import trio

from pyswarm._api import sdk
from pyswarm._api.docker_server.execs import Execs
from pyswarm._base.env import Clock, system_entropy
from pyswarm._core.agent import Executor, LogLine, TaskFailed, TaskGone, TaskRejected
from pyswarm._core.agent.abilities import (
    HasImages,
    HasVolumes,
    ListsProcesses,
    RestoresTasks,
    TakesSignals,
)
from pyswarm._core.docker_api import local, operations
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.host_info import HostInfo
from pyswarm._core.docker_api.local import ProcessListing
from pyswarm._io.host.process_table import host_cpu_seconds
from pyswarm._io.observe import limit_observer
from pyswarm._runtime.node import RunningNode
from pyswarm.errors import InvalidArgument, SwarmError, Unavailable, Unimplemented
from pyswarm.executors.images import command_line, find_image
from pyswarm.model import Task, TaskState, replace
from pyswarm.model.engine import Image, Volume
from pyswarm.templating.task import expand_task

NAME_BYTES = 32  # the length of the random name of an unnamed volume, as in Docker
SAMPLE_S = 1.0  # the interval between two samples of a task's usage, as in Docker
NEVER_STARTED = (TaskState.REJECTED, TaskState.ORPHANED)
"""States of tasks that never started on their node."""


class LocalNode:
    """Answers ``LocalOperation``, and the streams of one task here."""

    def __init__(
        self, node: Callable[[], sdk.Member | None], executor: Callable[[], Executor], clock: Clock
    ) -> None:
        self._node = node
        self._executor = executor
        self._clock = clock
        self.execs: Execs = Execs(executor, clock, system_entropy, limit_observer("daemon", node))

    def defines_image(self, name: str) -> bool:
        """Return whether the executor knows this image itself, so that no registry has it."""
        with suppress(SwarmError):
            find_image(images_of(self._executor()), name)
            return True
        return False

    async def answer(self, operation: operations.LocalOperation) -> Any:
        """Return the answer to ``operation``. Raises the executor's errors."""
        if isinstance(operation, operations.ListAttachedNetworks):  # it needs no executor
            return self.networks()
        executor = self._executor()
        match operation:
            case operations.ListContainers():
                return local.Containers(self._clock.realtime(), self.containers())
            case operations.SignalTask(task_id, signal):
                await self._signal(executor, task_id, signal)
            case operations.StopTask(task_id, seconds):
                await self._stop(executor, task_id, seconds)
            case operations.RemoveContainer(task_id):
                await self._remove(executor, task_id)
            case operations.ListProcesses(task_id, ps_arguments):
                if not isinstance(executor, ListsProcesses):
                    raise Unimplemented("tasks of this node are not processes")
                return await list_processes(await executor.processes(task_id), ps_arguments)
            case operations.ListImages():
                return images_of(executor)
            case operations.ListLocalVolumes():
                return await volumes_of(executor)
            case operations.CreateLocalVolume(name, labels, driver_options):
                return await self._create_volume(executor, name, labels, driver_options)
            case operations.RemoveLocalVolume(name):
                await _require_volumes(executor).remove_volume(name)
            case operations.CreateExec(task_id, container_id, command):
                return self.execs.create(task_id, container_id, command)
            case operations.ShowExec(exec_id):
                return self.execs.show(exec_id)
            case operations.StartExec(exec_id):
                await self.execs.start(exec_id)
            case operations.ResizeExec(exec_id, rows, columns):
                self.execs.resize(exec_id, rows, columns)
            case _:
                assert_never(operation)
        return None

    def networks(self) -> local.AttachedNetworks:
        """Return the networks of this node, as the leader described them."""
        member = self._node()
        if member is None:
            return local.AttachedNetworks()
        agent = member.node.machine.agent
        attached = [network for network in agent.networks if not network.is_node_local]
        tasks = [
            replace(task, state=TaskState.RUNNING, container_id=container_id)
            for container_id in member.node.attachments.containers()
            for task in member.node.attachments.of(container_id)
        ]
        return local.AttachedNetworks(agent.node, tuple(attached), tuple(tasks))

    # -- containers

    def with_counts(self, facts: HostInfo) -> HostInfo:
        """Return ``facts`` with the numbers of containers and images, and the live restore flag."""
        local_containers = self.containers()
        running = sum(
            1 for container in local_containers if container.task.state is TaskState.RUNNING
        )
        try:
            executor = self._executor()
            images = len(images_of(executor))
            if isinstance(executor, RestoresTasks):
                facts = attrs.evolve(facts, live_restore=executor.live_restore)
        except Unavailable:
            images = 0
        return attrs.evolve(
            facts, running=running, stopped=len(local_containers) - running, images=images
        )

    def containers(self) -> tuple[local.Container, ...]:
        """Return this node's prepared tasks, newest first."""
        member = self._node()
        if member is None:
            return ()
        node = member.node
        agent = node.machine.agent
        local_containers = []
        for task_id, status in agent.tasks():
            task = agent.task(task_id)
            times = node.bridge.task_times.of(task_id)
            if task is None or task.spec.container is None or times.is_removed:
                continue
            if status.state >= TaskState.READY and status.state not in NEVER_STARTED:
                local_containers.append(_container(node, _expand_task(node, task, status)))
        local_containers.sort(
            key=lambda container: (
                container.created_at,
                container.task.created_at,
                container.task.id,
            ),
            reverse=True,
        )
        return tuple(local_containers)

    async def _signal(self, executor: Executor, task_id: str, name: str) -> None:
        if not name or name.upper().removeprefix("SIG") in ("KILL", "9"):
            await executor.terminate(task_id)
            return
        if not isinstance(executor, TakesSignals):
            raise Unimplemented("this node's executor cannot send signals to tasks")
        try:
            executor.signal(task_id, name)
        except TaskRejected as unknown:
            raise InvalidArgument(unknown.message) from None

    async def _stop(self, executor: Executor, task_id: str, seconds: float | None) -> None:
        with trio.move_on_after(math.inf if seconds is None else seconds) as waiting:
            await executor.shutdown(task_id)
        if waiting.cancelled_caught:
            await executor.terminate(task_id)

    async def _remove(self, executor: Executor, task_id: str) -> None:
        with suppress(TaskGone):
            await executor.terminate(task_id)
        member = self._node()
        if member is not None:
            member.node.bridge.task_times.removed(task_id)

    # -- volumes

    async def _create_volume(
        self, executor: Executor, name: str, labels: Mapping[str, str], options: Mapping[str, str]
    ) -> Volume:
        name = name or secrets.token_hex(NAME_BYTES)
        try:
            await _require_volumes(executor).create_volume(name, labels, options)
        except SwarmError as problem:
            raise InvalidArgument(problem.message) from None
        return next(volume for volume in await volumes_of(executor) if volume.name == name)

    # -- streams

    async def lines(self, operation: operations.ReadLocalLogs) -> AsyncGenerator[LogLine]:
        """Yield the output of a task on this node."""
        options = operation.options
        lines = self._executor().logs(
            operation.task_id, since=options.since, follow=options.follow, tail=options.tail
        )
        with suppress(TaskGone):
            async with aclosing(lines) as open_lines:
                async for line in open_lines:
                    if options.until is not None and line.time > options.until:
                        break
                    if options.stderr if line.stream == "stderr" else options.stdout:
                        yield line

    async def usage(
        self, operation: operations.WatchUsage
    ) -> AsyncGenerator[tuple[local.UsageSample | None, local.UsageSample | None]]:
        """Yield the resource usage of a task on this node, every second."""
        before = now = None
        while (sample := await self._sample(operation.task_id)) is not None:
            before, now = now, sample
            if before is not None or not operation.is_primed:
                yield before, now
                if operation.once:
                    return
            await trio.sleep(SAMPLE_S)
        if operation.once:
            yield None, now  # it has ended meanwhile

    async def _sample(self, task_id: str) -> local.UsageSample | None:
        """Return a sample of a task's usage; None if the task does not run."""
        try:
            usage = await self._executor().stats(task_id)
        except TaskGone, TaskFailed:
            return None
        if not usage.processes:
            return None
        return local.UsageSample(
            at=self._clock.realtime(),
            cpu_seconds=usage.cpu_seconds,
            memory_bytes=usage.memory_bytes,
            processes=usage.processes,
            host_cpu_seconds=host_cpu_seconds(),
        )

    async def end(self, operation: operations.WaitForExit) -> AsyncGenerator[int]:
        """Wait for the end of a task on this node; yield its exit code."""
        member = self._node()
        status = member.node.machine.agent.status(operation.task_id) if member is not None else None
        try:
            yield (await self._executor().wait(operation.task_id)).code
        except TaskGone:
            yield status.exit_code if status is not None else 0


def _expand_task(node: RunningNode, task: Task, status: Any) -> Task:
    """Return the task with its placeholders expanded, and its status on this node."""
    with suppress(SwarmError):
        task = expand_task(task, node.machine.agent.description)
    return replace(
        task,
        state=status.state,
        message=status.message,
        err=status.err,
        container_id=status.container_id,
        pid=status.pid,
        exit_code=status.exit_code,
        port_status=status.ports,
    )


def _container(node: RunningNode, task: Task) -> local.Container:
    times, health = node.bridge.task_times.of(task.id), node.bridge.health.of(task.id)
    return local.Container(
        task=task,
        node_id=node.machine.node_id,
        created_at=times.created_at or task.created_at,
        started_at=times.started_at,
        ended_at=times.ended_at,
        health=str(health.state) if health is not None else "",
        failures=health.failures if health is not None else 0,
        argv=_argv(node.bridge.executor, task),
    )


def _argv(executor: Executor, task: Task) -> tuple[str, ...]:
    """Return a task's command line, as far as its executor reports images."""
    container = task.spec.container
    if not isinstance(executor, HasImages) or container is None:
        return ()
    with suppress(SwarmError):
        return command_line(find_image(executor.images(), container.image), container)
    return ()


def images_of(executor: Executor) -> Mapping[str, Image]:
    """Return the executor's images."""
    return executor.images() if isinstance(executor, HasImages) else {}


async def volumes_of(executor: Executor) -> tuple[Volume, ...]:
    """Return the executor's volumes, if it supports them."""
    if not isinstance(executor, HasVolumes):
        return ()
    in_use = executor.volumes_in_use
    return tuple(
        attrs.evolve(volume, in_use=volume.name in in_use) for volume in await executor.volumes()
    )


def _require_volumes(executor: Executor) -> HasVolumes:
    if not isinstance(executor, HasVolumes):
        raise Unimplemented("tasks of this node have no volumes")
    return executor


PS_TIMEOUT_S = 10.0


async def list_processes(pids: Sequence[int], arguments: str) -> ProcessListing:
    """Return a task's processes as ``ps`` of this host prints them.

    Raises ``Refused`` for unsuitable arguments of ``ps``.
    """
    if "\0" in arguments:  # no argument can contain NUL
        raise Refused(500, "ps: invalid argument")
    try:
        with trio.fail_after(PS_TIMEOUT_S):
            result = await trio.run_process(
                ["ps", *arguments.split()],
                capture_stdout=True,
                capture_stderr=True,
                check=False,
                env={**os.environ, "LC_ALL": "C"},
            )
    except FileNotFoundError:
        raise Unavailable("there is no ps on this node") from None
    except trio.TooSlowError:
        raise Unavailable("ps takes too long") from None
    if result.returncode != 0:
        first_line = result.stderr.decode("utf-8", "replace").strip().partition("\n")[0]
        raise Refused(500, f"ps: {first_line}")
    return select_rows(result.stdout.decode("utf-8", "replace"), pids)


def select_rows(table: str, pids: Sequence[int]) -> ProcessListing:
    """Return the rows of ``table`` about ``pids``."""
    head, *lines = table.splitlines() or [""]
    titles = tuple(head.split())
    if "PID" not in titles:
        raise Refused(500, "Couldn't find PID field in ps output")
    position, wanted = titles.index("PID"), frozenset(map(str, pids))
    rows = (tuple(line.split(maxsplit=len(titles) - 1)) for line in lines)
    return ProcessListing(
        titles, tuple(row for row in rows if len(row) > position and row[position] in wanted)
    )
