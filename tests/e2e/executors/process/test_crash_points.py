"""A node that is killed at any step of starting a task leaves nothing of the task behind."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from pyswarm._io.host.capabilities import can_make_namespaces

pytestmark = pytest.mark.release

TESTS = Path(__file__).parents[3]
STEPS_MIN = 15
"""The fewest steps expected, so that the test fails if the audit hook sees nothing."""


@pytest.mark.skipif(not can_make_namespaces(), reason="its task has mounts, which only root makes")
@pytest.mark.parametrize(("whose", "state_dir"), [("node", True), ("node", False), ("below", True)])
def test_node_killed_between_any_two_steps_leaves_nothing_behind(
    tmp_path: Path, whose: str, state_dir: bool
) -> None:
    temporary, own = tmp_path / "temporary", tmp_path / "own"
    temporary.mkdir()
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "e2e.process_crash_points",
            whose,
            *([str(own)] if state_dir else []),
        ],
        cwd=TESTS,
        env={**os.environ, "TMPDIR": str(temporary)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) >= STEPS_MIN
