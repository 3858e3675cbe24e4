"""The quickstart and ``pyswarm demo`` show what they promise, and leave nothing behind."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
from glob import glob
from pathlib import Path

import pytest

QUICKSTART = Path(__file__).parents[3] / "examples" / "quickstart.py"
DEMO = ["-m", "pyswarm", "demo"]

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="processes are for Linux")


def heed_interrupts() -> None:
    """Restore the default SIGINT handler, which a shell's background job inherits as ignored."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)


def start(tmp_path: Path, *program: Path | str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-u", *program],
        env={**os.environ, "TMPDIR": str(tmp_path)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=heed_interrupts,
    )


def read_until(program: subprocess.Popen[str], words: str) -> list[str]:
    assert program.stdout is not None
    lines: list[str] = []
    for line in program.stdout:
        lines.append(line)
        if words in line:
            return lines
    raise AssertionError("".join(lines))


def below(pid: int) -> set[int]:
    """Return the ids of all descendants of a process."""
    parents = {}
    # Path.glob fails if a process exits meanwhile.
    for stat in map(Path, glob("/proc/[0-9]*/stat")):
        try:
            parents[int(stat.parent.name)] = int(stat.read_text().rpartition(")")[2].split()[1])
        except OSError:
            continue
    found, new = set(), {pid}
    while new:
        new = {one for one, parent in parents.items() if parent in new}
        found |= new
    return found


def runs(pid: int) -> bool:
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
    return stat.rpartition(")")[2].split()[0] not in "ZX"


def wait_until_gone(pids: set[int]) -> None:
    give_up = time.monotonic() + 100
    while left := [pid for pid in pids if runs(pid)]:
        assert time.monotonic() < give_up, left


@pytest.mark.long
def test_the_quickstart_recovers_from_each_failure(tmp_path: Path) -> None:
    program = start(tmp_path, QUICKSTART)
    out, err = program.communicate(timeout=300)
    assert program.returncode == 0, out + err
    assert re.findall(r"^(\d)\. ", out, re.MULTILINE) == list("1234567")
    placements = re.findall(r"^   web: (\d on .*)", out, re.MULTILINE)
    assert [sum(map(int, re.findall(r"(\d) on", one))) for one in placements] == [5] * 4
    for shown in ("is the new leader", "logs: good morning", "db: no suitable", "db: 1 on node-5"):
        assert shown in out
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_the_demonstration_runs_all_its_steps(tmp_path: Path) -> None:
    program = start(tmp_path, *DEMO)
    out, err = program.communicate(timeout=300)
    assert program.returncode == 0, out + err
    assert re.findall(r"^\[ *[\d.]+\] (\d)\. ", out, re.MULTILINE) == list("0123456789")
    for shown in (
        r"web: node-1 \d, node-2 \d, node-3 \d, node-4 \d, node-5 \d$",
        r"slot \d runs again: pid \d+$",
        r"([12]) of its \1 processes ended with it$",
        r"[45] processes on the other nodes ran on, untouched$",
        r"node-\d is back from its state directory$",
        r"nothing moves back",
        r"updated: /bin/sh runs$",
        rf"rolled back: {re.escape(sys.executable)} runs$",
        r"fast: no suitable node \(scheduling constraints not satisfied on 5 nodes\)$",
        r"fast: node-5 2$",
        r"network front: 10\.20\.0\.0/26$",
        r"network back: 10\.20\.0\.64/26$",
        r"reader says: good morning; the password has 28 bytes; my address is 10\.20\.0\.\d+$",
        r"\d tasks? would stop, and \d would start$",
        r"no process, no thread and no file is left; \d+\.\d s in all$",
    ):
        assert re.search(shown, out, re.MULTILINE), f"{shown}\n{out}"
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_ctrl_c_leaves_no_processes_or_files(tmp_path: Path) -> None:
    program = start(tmp_path, *DEMO)
    read_until(program, "accepted by the new leader")
    pids = below(program.pid)
    assert len(pids) >= 8  # supervisors and tasks
    program.send_signal(signal.SIGINT)
    out, err = program.communicate(timeout=100)
    assert program.returncode == 130, out + err
    assert "no process, no thread and no file is left" in out
    said = [line for line in err.splitlines() if not line.startswith("loop.late ")]
    assert said == []  # a busy machine may log loop.late
    assert [pid for pid in pids if runs(pid)] == []
    assert list(tmp_path.iterdir()) == []


@pytest.mark.long
def test_kill_9_leaves_no_process(tmp_path: Path) -> None:
    program = start(tmp_path, *DEMO)
    read_until(program, "web: node-1")
    pids = below(program.pid)
    assert len(pids) >= 10
    program.kill()
    program.communicate(timeout=100)
    wait_until_gone(pids)
