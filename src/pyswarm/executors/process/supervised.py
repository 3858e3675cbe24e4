"""Connects the node to one supervisor: starts it, sends commands, and notices its end.

:mod:`pyswarm.executors.process.supervisor` is the other end and defines the messages.
"""

from __future__ import annotations

import errno
import logging
import os
import re
import signal
import socket
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import count

import attrs
import trio

from pyswarm._base.backoff import backoffs
from pyswarm._core.agent.executor import SPEC_ERROR, Exited, TaskContext
from pyswarm._io.host import fork
from pyswarm._io.host.process_table import kill_rest
from pyswarm._io.loops.thread import run_in_own_thread
from pyswarm.errors import TaskFailed, TaskGone, TemporaryFailure
from pyswarm.executors.process.execution import (
    CANNOT_RUN,
    KILLED as KILLED_CODE,
    NOT_FOUND,
    CommandFailed,
    CommandSpec,
    Execution,
    command_error,
    encode_frame,
)
from pyswarm.executors.process.launcher import Launcher, ZygoteClient
from pyswarm.executors.process.volume_mounts import VolumeMount
from pyswarm.model.engine import Command
from pyswarm.model.rules.stored_texts import OUT_OF_MEMORY, OUTPUT_LOST
from pyswarm.model.specs import PortConfig

logger: logging.Logger = logging.getLogger("pyswarm.executor")

KILLED = Exited(KILLED_CODE)
DID_NOT_START = 128  # Docker's code when a step before the program's start failed

UNSTARTED = re.compile(r"(\w+) (\d+) (.*)")
"""The supervisor's message about a step that failed before a program started."""

TASK_TOKEN_VARIABLE = "PYSWARM_MARK"
"""An environment variable with a random value for each task, which identifies the task's processes
if their supervisor was killed. ``PYSWARM_TASK_ID`` is unsuitable, because a spec can override it
and an application can reuse a task id."""

NO_PROCESS = -1  # the pid of a supervisor that is gone, or no longer belongs to the task

EXHAUSTED = (errno.EAGAIN, errno.ENOMEM, errno.EMFILE, errno.ENFILE)
"""Errors that may go away when other processes release resources."""


@contextmanager
def exhaustion_is_temporary() -> Iterator[None]:
    """Turn a lack of processes, memory or descriptors into :class:`TemporaryFailure`."""
    try:
        yield
    except OSError as error:
        if error.errno in EXHAUSTED:
            raise TemporaryFailure(f"no process could be started: {error.strerror}") from error
        raise


@attrs.frozen
class Launch:
    """Everything that a supervisor must know about its task."""

    argv: tuple[str, ...]
    env: Mapping[str, str] = attrs.field(repr=False)
    directory: str
    log_dir: str = ""
    log_size_max: int = 0
    log_files_max: int = 0
    secrets_dir: str = ""
    uid: int = -1
    gid: int = -1
    groups: tuple[int, ...] = ()
    limits: tuple[tuple[int, int, int], ...] = ()
    no_new_privileges: bool = False
    oom_score: int = 0
    check: tuple[str, ...] = ()
    """The health check's program and arguments."""
    plan: str = attrs.field(default="", repr=False)
    """The plan for the sandbox; "" for none."""
    cgroups: tuple[str, ...] = ()
    tty: bool = False
    live_dir: str = ""
    """Where a later node finds the supervisor; "" if the task ends with its node."""
    kept: tuple[str, ...] = ()
    """The temporary directories that must stay while the node is away."""
    hosts_files: tuple[str, ...] = ()
    """The task's complete hosts file and its partial one, if the node maintains them."""
    record: str = attrs.field(default="", repr=False)
    """What the supervisor tells a later node about the task."""
    stop_signal: int = 0
    grace_s: float = 0.0
    """The signal and grace period with which the supervisor stops a task that no later node can
    find."""
    log_marks_parts: bool = False
    log_stream_bytes: int = 0
    """If set, the log keeps this much of each stream, in as many files as that takes."""
    is_reusable: bool = False
    """Whether the supervisor stays for another task. This is worthwhile for jobs, which are often
    short."""
    memory_limit: int = 0
    """The bytes of memory to which the supervisor limits the task, if no cgroup does."""
    own_directory: str = ""
    """The task's private directory, in which it can start even if its user cannot get there."""

    def frame(self) -> bytes:
        """Encode the values for the supervisor as ``name=value``, once for each item of a list."""
        values = attrs.asdict(self, recurse=False) | {
            "env": tuple(f"{name}={value}" for name, value in self.env.items()),
            "limits": tuple(":".join(map(str, limit)) for limit in self.limits),
        }
        return encode_frame(
            [
                f"{name}={int(item) if isinstance(item, int) else item}"
                for name, value in values.items()
                for item in (value if isinstance(value, tuple | list) else (value,))
            ]
        )


@attrs.define(eq=False)
class _Probe:
    """A health check in progress. It counts as failed until the supervisor reports a result."""

    answered: trio.Event = attrs.field(factory=trio.Event)
    code: int = 1
    output: str = ""


class SupervisedTask:
    """One task under its supervisor. :attr:`exited` is set once none of its processes is left."""

    def __init__(
        self,
        launch: Launch,
        launcher: Launcher,
        zygote: ZygoteClient | None,
        pid: int,
        line: socket.socket,
        on_end: Callable[[], object] = lambda: None,
    ) -> None:
        """Begin to read from the supervisor ``pid``. An adopted supervisor has no ``zygote``.
        ``on_end`` is called when no process of the task is left."""
        self._launch = launch
        self._launcher = launcher
        self._outlives_node = zygote is None or bool(launch.live_dir)
        self._is_detached = self._is_idle = False
        self._on_end = on_end
        self._zygote = zygote
        self._socket = line
        self._stream = trio.SocketStream(trio.socket.from_stdlib_socket(line))
        self._started = trio.Event()
        self._ended = trio.Event()
        self._log_grew = trio.Event()
        self.supervisor_pid: int = pid
        self.pid: int = 0
        self.exited: Exited | None = None
        self.has_lost_output: bool = False
        self.is_dropping_output: bool = False
        self.unkillable: Sequence[str] = ()  # the ids of processes that have outlasted SIGKILL
        self._error: TaskFailed | None = None
        self._probes: dict[int, _Probe] = {}
        self.probe_output: str = ""  # the end of what the last health check printed
        self._executions: dict[int, Execution] = {}
        self._numbers = count(1)  # of probes and executions
        trio.lowlevel.spawn_system_task(self._read)

    @classmethod
    def adopt(
        cls, launch: Launch, launcher: Launcher, supervisor_pid: int, pid: int, line: socket.socket
    ) -> SupervisedTask:
        """Continue with the supervisor of a task that an earlier node started."""
        supervised = cls(launch, launcher, None, supervisor_pid, line)
        supervised._on_message(["pid", str(pid)])
        return supervised

    @classmethod
    async def replay(cls, launch: Launch, launcher: Launcher, messages: bytes) -> SupervisedTask:
        """Return a task that ended while no node was there, from its supervisor's messages."""
        ours, theirs = fork.socket_pair()
        with theirs:
            theirs.sendall(messages)
        supervised = cls(launch, launcher, None, NO_PROCESS, ours)
        await supervised.wait()
        return supervised

    @property
    def is_live(self) -> bool:
        return not self._ended.is_set()

    async def wait_started(self) -> int:
        """Return the main process's pid. Raises :class:`TaskFailed` if it could not start."""
        await self._started.wait()
        if self._error is not None:
            raise self._error
        return self.pid

    async def wait(self) -> Exited:
        """Wait until the task and all its descendants have ended."""
        await self._ended.wait()
        if self.exited is None:
            raise TaskGone("the executor was closed, and has left the task running")
        return self.exited

    async def probe(self) -> int:
        """Run the health check; return its exit code. Cancellation ends it."""
        number = next(self._numbers)
        probe = self._probes[number] = _Probe()
        if self.is_live:
            self._send_command(f"probe {number}\n")
        else:
            probe.answered.set()
        try:
            await probe.answered.wait()
        except trio.Cancelled:
            self._send_command(f"unprobe {number}\n")
            raise
        finally:
            del self._probes[number]
        self.probe_output = probe.output
        return probe.code

    async def execute(self, command: Command, start: CommandSpec) -> Execution:
        """Run a command beside the task; return once it has started. Raises ``CommandFailed``."""
        frame = start.frame()
        execution = Execution(command)
        number = next(self._numbers)
        try:
            if not self.is_live:
                raise TaskFailed("the task has ended")
            try:
                socket.send_fds(self._socket, [f"execute {number}\n".encode()], execution.theirs)
            except OSError as problem:
                raise TemporaryFailure(f"exec: {problem.strerror}") from None
            self._executions[number] = execution
            execution.close_theirs()
            if report := await execution.begin(frame):
                raise _command_error(report, start)
        except BaseException:
            execution.close_theirs()
            execution.close()
            raise
        return execution

    def signal(self, number: int) -> None:
        """Send a signal to the main process."""
        self._send_command(f"signal {int(number)}\n")

    def kill(self) -> None:
        """Kill the task and all its descendants at once.

        This closes our half of the socket, as the end of the node does too. It works whatever the
        supervisor is doing. A supervisor that outlives its node also needs the ``kill`` command.
        """
        if self._is_idle:
            return
        if self._outlives_node:
            self._send_command("kill\n")
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_WR)

    async def kill_supervisor(self) -> None:
        """Kill a supervisor that does not answer, as a last resort."""
        if self._outlives_node and self._socket.fileno() >= 0:  # its zygote may be gone
            with suppress(ProcessLookupError):
                os.kill(self.supervisor_pid, signal.SIGKILL)
        elif self._zygote is not None:
            await self._launcher.thread.run(self._zygote.kill, self.supervisor_pid)

    async def detach(self) -> None:
        """Disconnect from a supervisor that outlives its node, and leave the task running."""
        self._is_detached = self._socket.fileno() >= 0
        self._stream.socket.close()
        await self._ended.wait()

    def hide_sockets(self) -> None:
        """Hide the sockets that a restarted node has recreated from the task."""
        self._send_command("hide\n")

    def remount(self, number: int, device: int, inode: int) -> None:
        """Create a mount of the task's plan again, if its source is still the given file."""
        self._send_command(f"remount {number} {device} {inode}\n")

    def notify_beyond(self, position: tuple[int, int]) -> trio.Event:
        """Return an event that is set when the log grows beyond ``position``, or ends."""
        if self._log_grew.is_set():
            self._log_grew = trio.Event()
        if self.is_live:
            self._send_command(f"tell {position[0]} {position[1]}\n")
        else:
            self._log_grew.set()
        return self._log_grew

    def _send_command(self, line: str) -> None:
        if self._is_idle:  # it may be running another task by now
            return
        # The supervisor may be ending, or may not read its full socket.
        with suppress(OSError):
            self._socket.send(line.encode())

    async def _read(self) -> None:
        """Read the supervisor's messages to the end; then ensure that no process is left."""
        rest = b""
        try:
            while not self._is_idle and (chunk := await self._stream.receive_some(4096)):
                *lines, rest = (rest + chunk).split(b"\n")
                for line in lines:
                    self._on_message(line.decode().split())
        except trio.BrokenResourceError, trio.ClosedResourceError:
            pass
        except trio.Cancelled:  # the loop ends, although the executor was not closed
            self._is_detached = self._outlives_node
            raise
        finally:
            launcher, pid, zygote = self._launcher, self.supervisor_pid, self._zygote
            if self._is_idle and zygote is not None and launcher.keep(zygote, pid, self._socket):
                self.supervisor_pid, self._zygote = NO_PROCESS, None
            else:
                self._socket.close()
            if not self._is_detached and self.supervisor_pid != NO_PROCESS:
                with trio.CancelScope(shield=True):
                    await self._reap_supervisor()
            self._finish()

    def _on_message(self, words: list[str]) -> None:
        match words:
            case ["pid", pid]:
                self.pid = int(pid)
                self._started.set()
            case ["error", step, number, *rest]:
                self._error = start_error(self._launch, step, int(number), " ".join(rest))
                self._started.set()
            case ["probed", number, code, *output]:
                if (probe := self._probes.get(int(number))) is not None:
                    probe.code = int(code)
                    text = bytes.fromhex("".join(output)).decode(errors="replace")
                    probe.output = probe_output_text(self._launch, probe.code, text)
                    probe.answered.set()
            case ["executing", number, pid]:
                self._executions[int(number)].forked(int(pid))
            case ["executed", number, code]:
                self._executions.pop(int(number)).ended(int(code))
            case ["exit", code, *reason]:
                note = OUTPUT_LOST if self.has_lost_output else ""
                self.exited = Exited(int(code), OUT_OF_MEMORY if reason else "", note)
            case ["dropping", flag]:
                self.has_lost_output, self.is_dropping_output = True, flag == "1"
            case ["unkillable", *pids]:
                self.unkillable = pids
            case ["idle"]:
                self._is_idle = True
            case _:
                self._log_grew.set()

    async def _reap_supervisor(self) -> None:
        """Reap the supervisor. Kill the task's remaining processes if the supervisor was killed, or
        if it could not be their subreaper, which only Linux supports."""
        was_killed = self.exited is None and self._error is None
        if was_killed and self._zygote is not None:
            await self._launcher.thread.run(self._zygote.kill, self.supervisor_pid)
        if was_killed or sys.platform != "linux":
            token = self._launch.env.get(TASK_TOKEN_VARIABLE)
            mark = f"{TASK_TOKEN_VARIABLE}={token}"
            for pause in backoffs(0.1, 5.0):
                try:  # this can take for ever, so it must not use the thread that starts tasks
                    await run_in_own_thread(kill_rest, self.supervisor_pid, mark)
                    break
                except (OSError, RuntimeError) as error:  # no descriptor or thread is left
                    logger.warning("the processes of a task cannot be killed yet: %s", error)
                    await trio.sleep(pause)
        if self._zygote is not None:
            await self._launcher.thread.run(self._zygote.reap, self.supervisor_pid)

    def _finish(self) -> None:
        if self.exited is None and not self._is_detached:
            self.exited = KILLED
        if self.pid == 0 and self._error is None:
            self._error = TaskFailed("starting container failed: its supervisor was killed")
        self._on_end()
        self._started.set()
        self._ended.set()
        self._log_grew.set()
        for probe in self._probes.values():
            probe.answered.set()
        while self._executions:
            self._executions.popitem()[1].ended(KILLED_CODE)


@attrs.define(eq=False)
class ProcessTask:
    """One task: its preparation and, once started, its process.

    ``begun`` is set once the task has started, or once it is certain that it never will.
    """

    context: TaskContext
    launch: Launch
    stop_signal: int
    volumes: tuple[str, ...] = ()
    uses: tuple[VolumeMount, ...] = ()
    paths: tuple[str, ...] = ()  # host paths that the task must see
    ports: tuple[PortConfig, ...] = ()  # the host ports that were chosen for it
    process: SupervisedTask | None = None
    address: str = ""  # where the host reaches a task with a network namespace of its own
    begun: trio.Event = attrs.field(factory=trio.Event)
    host_mounts: Mapping[str, Sequence[int]] = attrs.field(factory=dict)
    """Its mounts whose targets exist on the host; see :func:`.upkeep.host_mounts`."""
    files: Sequence[str] = ()  # the host paths of its secrets and configs


STEPS_OF_SPEC = ("oom_score_adj", "spec", "limits", "chdir", "user")
"""The steps of a start that apply a setting of the task, rather than what every task needs."""


def start_error(launch: Launch, step: str, number: int, detail: str) -> TaskFailed:
    """Return the error of a task that could not start, with Docker's messages and exit codes."""
    code = DID_NOT_START
    if step == "exec":
        code = NOT_FOUND if number == errno.ENOENT else CANNOT_RUN
    reason = describe_step_error(step, number, launch.argv[0], launch.directory, detail)
    lacks_own_directory = step == "chdir" and launch.directory == launch.own_directory
    details = SPEC_ERROR if step in STEPS_OF_SPEC and not lacks_own_directory else None
    return TaskFailed(f"starting container failed: {reason}", exit_code=code, details=details)


def probe_output_text(launch: Launch, code: int, output: str) -> str:
    """Return what a health check printed, or why it could not start."""
    if code == NOT_FOUND and (match := UNSTARTED.fullmatch(output)):
        program = "".join(launch.check[:1])
        return describe_step_error(match[1], int(match[2]), program, launch.directory, match[3])
    return output


def _command_error(report: str, start: CommandSpec) -> CommandFailed:
    """Return the error of a command that could not start, as :func:`start_error` does for a
    task."""
    step, text, *rest = report.split()
    number = int(text)
    if step == "chdir":
        error_text = os.strerror(number).lower()
        return command_error(
            f'chdir to cwd ("{start.directory}") set in config.json failed: {error_text}', number
        )
    reason = describe_step_error(step, number, start.argv[0], start.directory, " ".join(rest))
    return command_error(reason, number if step == "exec" else 0)


def describe_step_error(step: str, number: int, program: str, directory: str, detail: str) -> str:
    """Describe the error of a step in the supervisor's child."""
    error_text = os.strerror(number).lower()
    match step, number:
        case "exec", errno.ENOENT if "/" in program:
            return f'exec: "{program}": stat {program}: no such file or directory'
        case "exec", errno.ENOENT:
            return f'exec: "{program}": executable file not found in $PATH'
        case "exec", _:
            return f'exec: "{program}": {error_text}'
        case "chdir", _:
            return f'chdir to "{directory}": {error_text}'
        case "sandbox", _ if detail:
            return detail
        case "limits", 0:
            return f"limits: {detail}"
    return f"{step}: {error_text if number else 'invalid value'}"
