"""Starts the node's child process.

It also detects whether the application is a worker of a server such as gunicorn, and whether a
process is a container's main program.
"""

from __future__ import annotations

import fcntl
import os
import pickle
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import trio

from pyswarm._api.control.rendezvous import LOCK
from pyswarm._api.control.shared_options import SharedOptions
from pyswarm._api.sdk.backends.child.description import NodeLaunch
from pyswarm._api.sdk.backends.child.methods import OUTPUT
from pyswarm._io.host import fork
from pyswarm._io.host.interpreter import Interpreter, host_environment
from pyswarm._io.host.programs import ReapedProcess

MODULE = "pyswarm._api.daemon.child"
PROGRAM = f"import pyswarm, {MODULE}; {MODULE}.main(pyswarm.Cluster)"
EXIT_POLL_S = 0.01
OUTPUT_CHARACTERS_MAX = 2000  # how much of a crashed process's output an error quotes

_FORKED_WITHOUT_EXEC = 0x40  # Linux's PF_FORKNOEXEC


class ChildProcess:
    """A child process that runs a node."""

    def __init__(
        self, process: subprocess.Popen[bytes] | ReapedProcess, stdin: socket.socket, output: Path
    ) -> None:
        self._process = process
        self._stdin = trio.SocketStream(fork.close_on_fork(trio.socket.from_stdlib_socket(stdin)))
        self._output = output
        # A shared node may outlive this client's block, and must not become a zombie then.
        self._reaper = threading.Thread(target=process.wait, name="pyswarm reaper", daemon=True)
        self._reaper.start()

    @classmethod
    def start(
        cls,
        python: Interpreter,
        module_path: list[str],
        directory: Path,
        cwd: str,
        options: SharedOptions | None,
    ) -> ChildProcess | None:
        """Start a process that inherits the directory's lock. Returns None if another process holds
        that lock, or is to start the node with its options. Raises ``OSError``."""
        program = f"{python.import_path_code(module_path)}; {PROGRAM}"
        is_below_init = os.getpid() == 1 or server_pid() == 1
        start = partial(ReapedProcess, python) if is_below_init else subprocess.Popen
        with fork.no_fork, ExitStack() as inherited:
            lock = os.open(directory / LOCK, os.O_RDWR | os.O_CREAT, 0o600)
            inherited.callback(os.close, lock)
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                if options is not None:
                    options.note_running()
                return None
            if options is not None and not options.may_start():
                return None
            output = os.open(directory / OUTPUT, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
            inherited.callback(os.close, output)
            for descriptor in (lock, output):
                with suppress(OSError):  # some file systems have no modes
                    os.fchmod(descriptor, 0o600)  # regardless of the umask
            ours, theirs = fork.socket_pair()
            inherited.enter_context(theirs)
            try:
                process = start(
                    python.application_command(program, str(lock)),
                    env=host_environment(),
                    stdin=theirs.fileno(),
                    stdout=output,
                    stderr=output,
                    pass_fds=[lock],
                    cwd=cwd if os.path.isdir(cwd) else "/",
                    start_new_session=True,  # Ctrl-C is for the application, which stops the node
                )
            except BaseException:
                ours.close()
                raise
        return cls(process, ours, directory / OUTPUT)

    async def send(self, launch: NodeLaunch) -> None:
        """Tell the process what to run."""
        with suppress(trio.BrokenResourceError):  # it has died, which `has_exited` shows
            await self._stdin.send_all(pickle.dumps(launch))

    @property
    def pid(self) -> int:
        """The process's id."""
        return self._process.pid

    @property
    def has_exited(self) -> bool:
        """Whether the process has ended."""
        return not self._reaper.is_alive()

    async def wait(self) -> None:
        """Wait until the process has ended."""
        while not self.has_exited:  # noqa: ASYNC110 - the reaper thread sets no trio event
            await trio.sleep(EXIT_POLL_S)

    def kill(self) -> None:
        """End the process at once."""
        if not self.has_exited:
            self._process.kill()

    def close(self) -> None:
        """Close the child's stdin. While it is open, the child expects this process to connect."""
        self._stdin.socket.close()

    def describe_exit(self) -> str:
        """Return the exit status of the process, with the end of its output."""
        code, output = self._process.returncode or 0, ""
        with suppress(OSError):
            output = self._output.read_text("utf-8", "replace")[-OUTPUT_CHARACTERS_MAX:].strip()
        status = f"was killed by signal {-code}" if code < 0 else f"exited with status {code}"
        return f"{status}: {output}" if output else status


def server_pid() -> int:
    """Return the pid of the server that started this process as a worker, or 0 if there is none.

    Servers create their workers by ``fork`` (gunicorn, uWSGI) or by ``multiprocessing`` (uvicorn).
    """
    multiprocessing = sys.modules.get("multiprocessing")
    is_worker = multiprocessing is not None and multiprocessing.parent_process() is not None
    if fields := _proc_stat("self"):
        is_worker |= bool(int(fields[7]) & _FORKED_WITHOUT_EXEC)
    else:
        is_worker |= "gunicorn.arbiter" in sys.modules
    return os.getppid() if is_worker else 0


def ends_container(pid: int) -> bool:
    """Return whether the process ``pid`` is probably a container's main program, whose exit kills
    all other processes."""
    stat, init_stat = _proc_stat(pid), _proc_stat(1)
    if not stat or not init_stat or init_stat[0] in ("systemd", "init"):
        return False
    return pid == 1 or int(stat[2]) == 1


def _proc_stat(pid: int | str) -> list[str]:
    """Return the fields of ``/proc/PID/stat``, starting with the program's name, or an empty list
    if the file cannot be read."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text("utf-8", "replace")
    except OSError:
        return []
    name, _, rest = text.partition("(")[2].rpartition(")")
    return [name, *rest.split()]
