"""Runs helper programs, independently of the host program's SIGCHLD handling and locale.

It also reads the source code of the modules that are run as separate programs.
"""

import os
import signal
import subprocess
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import cache
from importlib.resources import files
from typing import Any

from pyswarm._io.host.fork import no_fork
from pyswarm._io.host.interpreter import Interpreter

# If the host program ignores SIGCHLD or reaps all children, the exit code is lost and `subprocess`
# reports 0. A shell still learns it, and passes it on as the last line of the error output.
REPORT_EXIT_CODE = '"$@"; printf "\\n%s" $? >&2'


@cache
def source(module: str) -> str:
    """Return a program's source code for Python's ``-c``, because the package may be inside an
    archive. It is read once, like an imported module, since the host may drop its privileges."""
    package, _, name = module.rpartition(".")
    return (files(package) / f"{name}.py").read_text(encoding="utf-8")


class ReapedProcess:
    """A process that runs below :mod:`.reaper`, so that it leaves no zombies to PID 1.

    It has the methods of ``subprocess.Popen`` that its users need, and takes the same ``options``.
    """

    def __init__(
        self,
        python: Interpreter,
        command: Sequence[str],
        *,
        pass_fds: Sequence[int] = (),
        **options: Any,
    ) -> None:
        ours, theirs = os.pipe()
        self._reports = open(ours, "rb")  # noqa: SIM115 - the thread closes it
        try:
            reaper = python.helper_command("-c", source("pyswarm._io.host.reaper"), str(theirs))
            self._reaper = subprocess.Popen(
                [*reaper, *command], pass_fds=[*pass_fds, theirs], **options
            )
        except BaseException:
            self._reports.close()
            raise
        finally:
            os.close(theirs)
        self.pid: int = int(self._reports.readline() or self._reaper.pid)
        self.returncode: int | None = None
        self._ended = threading.Event()
        threading.Thread(target=self._watch, name="pyswarm reaper", daemon=True).start()

    def _watch(self) -> None:
        with self._reports:
            code = self._reports.readline()
        if not code and self.pid != self._reaper.pid:  # the reaper was killed
            self.kill()
        self.returncode = int(code) if code else self._reaper.wait()
        self._ended.set()
        self._reaper.wait()

    def poll(self) -> int | None:
        """Return the exit code, or None while the process runs."""
        return self.returncode

    def wait(self) -> None:
        """Block until the process has ended."""
        self._ended.wait()

    def kill(self) -> None:
        """End the process at once."""
        if self.returncode is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)


def run_program(
    command: Sequence[str],
    *,
    text: str = "",
    env: Mapping[str, str] | None = None,
    timeout: float | None = None,
    **options: Any,
) -> subprocess.CompletedProcess[str]:
    """Run a program with ``text`` as its input, and return its exit code and output. Blocks.

    The program must read its input before it writes much. The exit code of a missing program is
    127. ``options`` are those of ``subprocess.Popen``.
    """
    with no_fork:
        process = subprocess.Popen(
            ["/bin/sh", "-c", REPORT_EXIT_CODE, "sh", *command],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            errors="replace",
            env={**(os.environ if env is None else env), "LC_ALL": "C"},
            **options,
        )
        pipe, process.stdin = process.stdin, None
        assert pipe is not None
        with suppress(BrokenPipeError), pipe:
            pipe.write(text)
    with process:
        try:
            output, stderr = process.communicate(timeout=timeout)
        except BaseException:
            process.kill()
            raise
    errors, _, code = stderr.rpartition("\n")
    status = int(code) if code.isdecimal() else process.returncode or 1  # the shell was killed
    return subprocess.CompletedProcess(command, status, output, errors)
