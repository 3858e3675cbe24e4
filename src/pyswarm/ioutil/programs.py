"""Runs helper programs, whatever the host program has done to its signals and locale."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping, Sequence
from typing import Any

# If the host program ignores SIGCHLD or reaps all children, the exit code is lost and `subprocess`
# reports 0. A shell still learns it, and passes it on as the last line of the error output.
REPORT_EXIT_CODE = '"$@"; printf "\\n%s" $? >&2'


def run_program(
    command: Sequence[str], *, text: str = "", env: Mapping[str, str] | None = None, **options: Any
) -> subprocess.CompletedProcess[str]:
    """Run a program with ``text`` as its input, and return its exit code and output. Blocks.

    The exit code of a missing program is 127. ``options`` are those of ``subprocess.run``.
    """
    done = subprocess.run(
        ["/bin/sh", "-c", REPORT_EXIT_CODE, "sh", *command],
        input=text,
        capture_output=True,
        encoding="utf-8",
        errors="replace",
        env={**(os.environ if env is None else env), "LC_ALL": "C"},
        check=False,
        **options,
    )
    errors, _, code = done.stderr.rpartition("\n")
    status = int(code) if code.isdecimal() else done.returncode or 1  # the shell was killed
    return subprocess.CompletedProcess(command, status, done.stdout, errors)
