"""Runs tasks as operating system processes of this host, without containers.

Each task runs under a small supervisor process (:mod:`pyswarm.executors.process.supervisor`), which
ensures that no process of a task survives the task, and no task its node. A task shares the host's
file tree, network and process table. Fields that need namespaces (mounts, a read-only root, its own
address) are refused where ignoring them would be wrong, and ignored where they only restrict the
task. ``docs/executors.md`` lists both.

Blocking work (starting processes, files, the user database) runs in two threads that live as long
as the executor; ``aclose()`` ends them and every process.
"""

from __future__ import annotations

import os
import platform
import shutil
import socket
import sys
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import attrs
import trio

from pyswarm.agent.executor import (
    Exited,
    LogLine,
    Started,
    TaskContext,
    TaskFailed,
    TaskGone,
    TaskRejected,
    Usage,
)
from pyswarm.agent.health import healthcheck_of, probe_command
from pyswarm.dataplane.host_ports import (
    chosen_ports,
    in_namespace,
    on_host,
    reached_at,
    reached_inside,
)
from pyswarm.executors.credentials import User, find_user, rlimits, stop_signal
from pyswarm.executors.directories import Directories, may_enter
from pyswarm.executors.field_support import (
    NEEDS_ROOT,
    PROCESSES,
    WITHOUT_LINUX,
    Support,
    as_ordinary_user,
    refuse,
)
from pyswarm.executors.images import HOST_IMAGES, command_line, find_image
from pyswarm.executors.process.cgroups import Cgroups
from pyswarm.executors.process.execution import CommandFailed, CommandSpec, Execution, command_error
from pyswarm.executors.process.import_path import with_import_path
from pyswarm.executors.process.isolation import (
    Method,
    find_method,
    is_above_private_path,
    with_isolation,
)
from pyswarm.executors.process.launcher import Launcher
from pyswarm.executors.process.limits import address_limits, host_resources, limits_of
from pyswarm.executors.process.logfiles import LogReader, log_limits
from pyswarm.executors.process.sandbox_plan import WORK, SandboxPlan, TaskDirectories, surround
from pyswarm.executors.process.supervised import MARK, Launch, Supervised, exhaustion_is_temporary
from pyswarm.executors.process.volume_mounts import Hold, VolumeMount, VolumeMounts
from pyswarm.executors.volume_options import needs_mount, problem_of
from pyswarm.exports import exported_by
from pyswarm.ioutil import private_paths
from pyswarm.ioutil.capabilities import can_make_namespaces, numbers
from pyswarm.ioutil.paths import absolute_path, checked_path
from pyswarm.ioutil.process_table import below, usage_below
from pyswarm.ioutil.thread import OwnThread
from pyswarm.model.engine import Command, Image, Volume
from pyswarm.model.functions import RUNNER
from pyswarm.model.objects import NodeDescription, Plugin
from pyswarm.model.resources import GenericResource, Platform
from pyswarm.model.specs import Healthcheck, VolumeOptions
from pyswarm.version import version

CLOSE_SECONDS = 5.0
"""How long a supervisor may take to kill everything below it, before it is killed itself."""

INHERITED = ("PATH", "LANG", "LC_ALL", "LC_CTYPE", "TZ")
"""The variables that a task inherits from the host's environment. Others may hold secrets."""

FIELD_SUPPORT = PROCESSES if sys.platform == "linux" else {**PROCESSES, **WITHOUT_LINUX}

PLUGINS = (
    *(Plugin("Log", name) for name in ("json-file", "local", "none")),
    *(Plugin("Network", name) for name in ("bridge", "host", "null", "overlay")),
    Plugin("Volume", "local"),
)


@attrs.define(eq=False)
class _Task:
    """One task: its preparation and, once started, its process.

    ``begun`` is set when it has started, or never will.
    """

    context: TaskContext
    launch: Launch
    stop_signal: int
    volumes: tuple[str, ...] = ()
    uses: tuple[VolumeMount, ...] = ()
    paths: tuple[str, ...] = ()  # host paths that the task must see
    process: Supervised | None = None
    address: str = ""  # where the host reaches a task with a network namespace of its own
    begun: trio.Event = attrs.field(factory=trio.Event)


@exported_by("pyswarm.executors")
class ProcessExecutor:
    """Runs each task as a process of this host. One executor belongs to one node.

    ``state_dir`` keeps volumes and the tasks' logs over a restart; without it they are in a
    temporary directory that is removed with the executor. ``images`` adds to the names that
    services may use (see :class:`Image`). The other arguments describe the node; by default they
    are the host's own values.

    Tasks cannot see the node's keys and sockets or the files of other tasks, unless they mount
    them. ``isolate=False`` turns this off, for example for tasks that call ``sudo``.
    """

    def __init__(
        self,
        state_dir: str | os.PathLike[str] | None = None,
        *,
        images: Mapping[str, Image] | None = None,
        hostname: str | None = None,
        labels: Mapping[str, str] | None = None,
        cpus: float | None = None,
        memory_bytes: int | None = None,
        generic: Sequence[GenericResource] = (),
        python: str | None = None,
        isolate: bool = True,
    ) -> None:
        place = checked_path(state_dir, "state_dir") if state_dir else None
        self._directories = Directories(place)
        self._images = {**HOST_IMAGES, **(images or {})}
        self._hostname = hostname
        self._labels = dict(labels or {})
        self._resources = host_resources(cpus, memory_bytes, generic)
        self._confined = can_make_namespaces()
        self._limits = Cgroups.find() if os.geteuid() == 0 else Cgroups(0)
        self._limits.sweep()
        self._tasks: dict[str, _Task] = {}
        if python and os.sep in os.fspath(python):  # a bare name is looked up in PATH
            python = str(absolute_path(python, "python"))
        self._python = python or sys.executable or shutil.which("python3") or "python3"
        self._is_own_python = not python
        self._isolate = isolate
        self._launcher = Launcher(self._python)
        self._files = OwnThread("pyswarm files")
        self._mounts = VolumeMounts()
        self._closed = False
        self._launching = 0
        self._launched = trio.Event()

    @property
    def honours(self) -> Mapping[str, Support]:
        """How this executor treats each field of a spec."""
        return FIELD_SUPPORT if self._confined else as_ordinary_user(FIELD_SUPPORT)

    @property
    def joins_networks(self) -> bool:
        """Whether tasks may have network namespaces of their own."""
        return True

    @property
    def enters_user_namespaces(self) -> bool:
        """Whether these network namespaces may belong to a user namespace."""
        return self.joins_networks

    def describe(self) -> NodeDescription:
        machine = Platform(platform.system().lower(), platform.machine())
        hostname = self._hostname or socket.gethostname()  # the host may have been renamed
        return NodeDescription(
            hostname, machine, self._resources, version(), dict(self._labels), PLUGINS
        )

    # -- one task

    async def prepare(self, task: TaskContext, /) -> None:
        if self._closed:
            raise TaskFailed("the executor was closed")
        if task.id not in self._tasks:
            task = on_host(task) if task.attach is None else in_namespace(task)
            image = find_image(self._images, task.container.image)
            argv = command_line(image, task)
            if argv[: len(RUNNER)] == RUNNER:
                argv = (self._python, *argv[1:])
                task = with_import_path(task) if self._is_own_python else task
            refuse(task.container, FIELD_SUPPORT, confined=self._confined)
            check_directory(task.container.dir)
            try:
                self._tasks[task.id] = await self._files.run(self._make, task, image, argv)
            except OSError as error:  # for example a full disk; another node may have space
                reason = error.strerror or str(error)
                raise TaskRejected(f"cannot make the task's files: {reason}") from error
        else:
            await trio.lowlevel.checkpoint()

    async def start(self, task_id: str, /) -> Started:
        task = self._get(task_id)
        if task.process is None:
            await self._launch(task)
        assert task.process is not None
        return Started(task_id, await task.process.begun(), chosen_ports(task.context))

    async def wait(self, task_id: str, /) -> Exited:
        return await self._process(task_id).wait()

    async def probe(self, task_id: str, /) -> int:
        """Run the health check with the task's user, directory, environment and limits."""
        return await self._process(task_id).probe()

    def probe_output(self, task_id: str, /) -> str:
        return self._process(task_id).probe_output

    async def execute(self, task_id: str, command: Command) -> Execution:
        """Run a command beside a task, in its namespaces and under its limits; return once it has
        started.

        It ends with the task at the latest. Raises :class:`CommandFailed` if it cannot start,
        :class:`TaskFailed` for a task that does not run.
        """
        task, process = self._get(task_id), self._process(task_id)
        await process.begun()
        return await process.execute(command, await self._files.run(self._resolve, task, command))

    async def reach(self, task_id: str, port: int, protocol: str, /) -> tuple[str, int] | None:
        """Return the address at which the task's processes serve the target port."""
        task = self._get(task_id)
        if task.process is None or not task.process.is_live:
            return None
        return await self._files.run(self._reach, task, task.process, (port, protocol))

    def images(self) -> Mapping[str, Image]:
        """Return the image names that services may use."""
        return self._images

    def signal(self, task_id: str, name: str) -> None:
        """Send a signal (``SIGHUP``, ``HUP`` or 1) to the main process. Raises
        :class:`TaskRejected`.
        """
        self._process(task_id).signal(stop_signal(name))

    def image_healthcheck(self, name: str) -> Healthcheck | None:
        """Return an image's health check, for services that define none."""
        return find_image(self._images, name).healthcheck

    async def shutdown(self, task_id: str, /) -> None:
        task = self._get(task_id)
        if task.process is not None:
            task.process.signal(task.stop_signal)
            with trio.move_on_after(task.context.stop_grace_seconds):
                await task.process.wait()
        await self._end(task)

    async def terminate(self, task_id: str, /) -> None:
        await self._end(self._get(task_id))

    async def remove(self, task_id: str, /) -> None:
        task = self._tasks.get(task_id)
        if task is not None:
            await self._end(task)
        cgroups = task.launch.cgroups if task is not None else ()
        await self._files.run(self._remove, task_id, cgroups)
        self._tasks.pop(task_id, None)

    async def logs(
        self, task_id: str, /, *, since: float = 0.0, follow: bool = False, tail: int | None = None
    ) -> AsyncGenerator[LogLine, None]:
        """Yield the task's log lines, also those from before a restart of this node."""
        task = self._tasks.get(task_id)
        if task is None and not await self._files.run(self._directories.has, task_id):
            raise TaskGone(f"No such container: {task_id}")
        reader = LogReader(self._directories.logs(task_id))
        try:
            end = await self._files.run(reader.seek, since, tail)
            while lines := await self._files.run(reader.read, end):
                for line in lines:
                    yield line
            if follow and task is not None:
                await task.begun.wait()
            while follow and task is not None and task.process is not None:
                ended = not task.process.is_live
                while lines := await self._files.run(reader.read):
                    for line in lines:
                        yield line
                if ended:
                    return
                await task.process.notify_beyond(reader.position).wait()
        finally:
            reader.close()

    async def stats(self, task_id: str, /) -> Usage:
        process = self._process(task_id)
        return await self._files.run(usage_below, process.supervisor_pid)

    async def processes(self, task_id: str, /) -> list[int]:
        """Return the process ids of a task, as this host sees them."""
        process = self._process(task_id)
        return await self._files.run(below, process.supervisor_pid)

    # -- volumes

    async def volumes(self) -> list[Volume]:
        """Return the volumes of this node, by name."""
        return await self._files.run(self._directories.volumes.all)

    async def create_volume(
        self, name: str, labels: Mapping[str, str], options: Mapping[str, str] | None = None
    ) -> None:
        """Create a volume, unless it exists. Raises :class:`TaskRejected`."""
        made = VolumeOptions(labels=labels, driver_options=options or {})
        is_mounted = needs_mount(made.driver_options) and not problem_of(made.driver_options)
        if is_mounted and not self._confined:
            raise TaskRejected(f"create {name}: its driver is to mount something: {NEEDS_ROOT}")
        await self._files.run(self._directories.volumes.ensure, name, made)

    @property
    def volumes_in_use(self) -> tuple[str, ...]:
        """The names of the volumes that tasks here use."""
        return tuple(name for task in self._tasks.values() for name in task.volumes)

    async def remove_volume(self, name: str) -> None:
        """Remove a volume. Raises ``NotFound``, or ``FailedPrecondition`` if it is in use."""
        await self._files.run(self._directories.volumes.remove, name, self.volumes_in_use)

    async def prune_volumes(self) -> list[str]:
        """Remove every volume that no task here uses; return their names."""
        return await self._files.run(self._directories.volumes.prune, self.volumes_in_use)

    @property
    def is_closed(self) -> bool:
        """Whether the executor was closed, with its node."""
        return self._closed

    async def aclose(self) -> None:
        """Kill all tasks. Return when no process, thread or temporary file is left."""
        if self._closed:
            return
        self._closed = True
        with trio.CancelScope(shield=True):
            while self._launching:
                await self._launched.wait()
            async with trio.open_nursery() as nursery:
                for task in self._tasks.values():
                    nursery.start_soon(self._end, task)
            await self._files.run(self._directories.close)
            await self._files.run(self._limits.close)
            await self._launcher.aclose()
        self._tasks.clear()
        self._files.stop()

    def kill(self) -> None:
        """Kill every task at once, without waiting, as when a node is killed."""
        for task in self._tasks.values():
            if task.process is not None:
                task.process.kill()

    async def __aenter__(self) -> ProcessExecutor:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    # -- inside

    def _reach(
        self, task: _Task, process: Supervised, wanted: tuple[int, str]
    ) -> tuple[str, int] | None:
        pids = below(process.supervisor_pid)
        if task.address:
            return reached_inside(pids, task.context, wanted, task.address)
        return reached_at(pids, task.context, wanted)

    def _get(self, task_id: str) -> _Task:
        task = self._tasks.get(task_id)
        if task is None:
            raise TaskGone(f"No such container: {task_id}")
        return task

    def _process(self, task_id: str) -> Supervised:
        process = self._get(task_id).process
        if process is None:
            raise TaskFailed("the task was not started")
        return process

    async def _launch(self, task: _Task) -> None:
        """Start a supervisor, with the mounts for its task."""
        self._check_may_start(task)
        await private_paths.wait_complete()
        with exhaustion_is_temporary():
            launch = await self._files.run(self._final_launch, task)
        own: tuple[int, ...] = ()
        if task.context.attach is not None:
            attachment = await task.context.attach()
            own, task.address = (attachment.namespace,), attachment.address
            own += (attachment.owner,) if attachment.owner >= 0 else ()
        hold = await self._mounts.hold(task.uses)
        try:
            self._check_may_start(task)  # a file server may have been slow
            task.process = await self._supervised(launch, hold, own)
        finally:
            hold.close()
            if task.process is None:
                hold.release()
        task.begun.set()

    def _check_may_start(self, task: _Task) -> None:
        if self._closed or task.begun.is_set():
            raise TaskFailed("the task was stopped before it was started")

    async def _supervised(self, launch: Launch, hold: Hold, own: tuple[int, ...]) -> Supervised:
        """Wait for a supervised task. Closing the executor waits for this."""
        self._launching += 1
        self._launched = trio.Event()
        try:
            return await Supervised.launch(
                launch, self._launcher, (*hold.descriptors, *own), at_end=hold.release
            )
        finally:
            self._launching -= 1
            if not self._launching:
                self._launched.set()

    async def _end(self, task: _Task) -> None:
        """Kill a task's processes. A task that has not started never will."""
        process = task.process
        task.begun.set()
        if process is None:
            await self._files.run(self._directories.remove_files, task.context.id)
            await self._files.run(self._limits.remove, task.launch.cgroups)
        elif process.is_live:
            process.kill()
            with trio.move_on_after(CLOSE_SECONDS):
                await process.wait()
            if process.is_live:
                await process.kill_supervisor(self._launcher)
                await process.wait()
        else:
            await trio.lowlevel.checkpoint()

    def _make(self, task: TaskContext, image: Image, argv: tuple[str, ...]) -> _Task:
        """Create directories and files, and resolve all names. Runs in the files thread."""
        container = task.container
        user = find_user(container.user or image.user, container.groups)
        limits = rlimits(container.ulimits)
        number = stop_signal(container.stop_signal or image.stop_signal)
        size_max, files_max = log_limits(task.task.log_driver or task.task.spec.log_driver)
        uses_landlock = False
        with suppress(OSError, TaskFailed):  # a broken interpreter is reported at the start
            uses_landlock = self._method() is Method.LANDLOCK
        if uses_landlock:
            self._directories.avoid_shared_memory()
        cgroups: tuple[str, ...] = ()
        try:
            work = self._directories.make(task.id, user)
            named = self._directories.write_files(task.id, task.files.values(), user)
            is_closed = self._confined and not may_enter(work, user)
            around = self._surround(task, user, work, is_closed)
            if self._limits.version:
                cgroups = self._limits.make(task.id, limits_of(task))
            else:
                limits += address_limits(limits_of(task))
        except BaseException:
            self._remove(task.id, cgroups)
            raise
        paths = [str(work), self._directories.secrets_dir(task.id)]
        paths += () if self._confined else around.env.values()
        if uses_landlock and is_above_private_path("/tmp"):
            named["TMPDIR"] = str(work)
        privileges = container.privileges
        check = container.healthcheck or image.healthcheck
        check = healthcheck_of(attrs.evolve(container, healthcheck=check))
        launch = Launch(
            argv=argv,
            env=self._environment(task, image, user, {**named, **around.env}),
            directory=container.dir or image.dir or (WORK if is_closed else str(work)),
            log_dir=str(self._directories.logs(task.id)),
            log_size_max=size_max,
            log_files_max=files_max,
            secrets_dir=self._directories.secrets_dir(task.id),
            uid=user.uid,
            gid=user.gid,
            groups=user.groups,
            limits=limits,
            no_new_privileges=privileges is not None and privileges.no_new_privileges,
            oom_score=container.oom_score_adj,
            check=probe_command(check) if check is not None else (),
            plan=around.plan,
            cgroups=cgroups,
            tty=container.tty,
        )
        launch.frame()  # refuses here what cannot be encoded for a supervisor
        return _Task(task, launch, number, around.volumes, around.uses, tuple(filter(None, paths)))

    def _method(self) -> Method:
        if not self._isolate:
            return Method.NONE
        return find_method(self._python, os.geteuid(), self._confined)

    def _final_launch(self, task: _Task) -> Launch:
        """Return the launch with the paths to hide at this moment. Runs in the files thread."""
        context = task.context
        if not task.begun.is_set() and not all(map(os.path.exists, task.paths)):
            # A cleaner of temporary files has removed them since the task was prepared.
            made = self._make(
                context, find_image(self._images, context.container.image), task.launch.argv
            )
            task.launch, task.paths = made.launch, made.paths
        if (method := self._method()) is Method.NONE:
            return task.launch
        hidden = self._directories.secret_roots()
        if method is not Method.LANDLOCK:
            hidden += self._directories.data_roots()
        own = [*task.paths, *filter(None, [context.env.get("PYSWARM_HOSTS")])]
        may_trace = numbers(["SYS_PTRACE"]) <= numbers(context.container.capability_add, "CapAdd")
        plan = with_isolation(task.launch.plan, method, hidden, own, may_trace=may_trace)
        return attrs.evolve(task.launch, plan=plan)

    def _resolve(self, task: _Task, command: Command) -> CommandSpec:
        """Resolve the user and environment of a command beside a task. Runs in the files thread."""
        launch, env = task.launch, dict(task.launch.env)
        directory = command.directory or launch.directory
        uid, gid, groups = launch.uid, launch.gid, launch.groups
        if command.directory and not command.directory.startswith("/"):
            raise command_error("Cwd must be an absolute path")
        if command.user:
            try:
                user = find_user(command.user, task.context.container.groups)
            except TaskRejected as problem:
                raise CommandFailed(problem.message) from None
            if user.uid not in (0, uid) and self._is_own(task, directory):
                directory = "/"  # the task's own directory belongs to the task's user
            uid, gid, groups = user.uid, user.gid, user.groups
            if "HOME" not in task.context.env:
                env["HOME"] = user.home
        if command.tty:
            env["TERM"] = "xterm"
        for one in command.env:
            name, is_value, value = one.partition("=")
            env.pop(name, None)
            if is_value:
                env[name] = value
        return CommandSpec(command.argv, env, directory, uid, gid, groups)

    def _is_own(self, task: _Task, directory: str) -> bool:
        """Return whether the path is the task's own directory."""
        return directory in (WORK, str(self._directories.task(task.context.id) / "work"))

    def _surround(self, task: TaskContext, user: User, work: Path, is_closed: bool) -> SandboxPlan:
        directories = self._directories
        place = TaskDirectories(
            volumes=directories.volumes,
            directory=directories.task(task.id),
            work=work,
            is_closed=is_closed,
            memory=lambda: directories.memory(task.id, user),
            files={file.path: directories.file(task.id, file) for file in task.files.values()},
        )
        return surround(task, place, confined=self._confined)

    def _remove(self, task_id: str, cgroups: tuple[str, ...]) -> None:
        """Remove all files of a task that has ended. Runs in the files thread."""
        self._limits.remove(cgroups)
        self._directories.remove(task_id)

    def _environment(
        self, task: TaskContext, image: Image, user: User, places: Mapping[str, str]
    ) -> dict[str, str]:
        env = {name: os.environ[name] for name in INHERITED if name in os.environ}
        env.setdefault("PATH", os.defpath)
        env |= {"HOME": user.home, "HOSTNAME": task.container.hostname or task.id[:12]}
        return env | dict(image.env) | dict(places) | dict(task.env) | {MARK: os.urandom(8).hex()}


def check_directory(path: str) -> None:
    """Raise :class:`TaskRejected` for a relative directory."""
    if path and not path.startswith("/"):
        raise TaskRejected(
            f"the working directory '{path}' is invalid, it needs to be an absolute path"
        )
