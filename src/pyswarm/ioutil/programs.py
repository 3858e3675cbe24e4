"""Runs helper programs, independently of the host program's SIGCHLD handling and locale.

It also reads the source code of the modules that are run as separate programs.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from importlib.resources import files
from typing import Any

from pyswarm.ioutil.fork import no_fork

# If the host program ignores SIGCHLD or reaps all children, the exit code is lost and `subprocess`
# reports 0. A shell still learns it, and passes it on as the last line of the error output.
REPORT_EXIT_CODE = '"$@"; printf "\\n%s" $? >&2'


def source(module: str) -> str:
    """Return a program's source code for Python's ``-c``, because the package may be inside an
    archive."""
    package, _, name = module.rpartition(".")
    return (files(package) / f"{name}.py").read_text(encoding="utf-8")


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
