"""The files in the previous release's ``examples`` that have changed since still work."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.documented import PREVIOUS, place_of, previous_case, previous_examples
from support.swarms import free_ports

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="processes are for Linux"),
]

ARGUMENTS = {
    "ci_system": [],
    "database_operator": [],
    "failover_operator": [],
    "gpu_queue": [],
    "job_farm": ["echo hello"],
    "names": [],
    "notebook_servers": [],
    "own_orchestrator": [],
    "own_scheduler": ["2"],
    "quickstart": [],
    "session_servers": [],
    "stack": [],
    "workflow_engine": [],
}
"""The programs that end by themselves and need no other software. The rest are only imported."""

OWN_TESTS = {"replicated_dict", "routing_mesh"}
"""The tests of these examples also run the previous release's version."""


@pytest.mark.parametrize(
    "example",
    [previous_case(place_of(one), one) for one in previous_examples() if one.stem not in OWN_TESTS],
)
def test_a_previous_example_runs(example: Path, tmp_path: Path) -> None:
    shutil.copytree(PREVIOUS / "examples", tmp_path, dirs_exist_ok=True)
    if example.stem in ARGUMENTS:
        arguments = [example.name, *ARGUMENTS[example.stem]]
    elif example.stem.startswith("test_"):
        arguments = ["-m", "pytest", "-p", "no:asyncio", "--swarm-seed=0", example.name]
    else:
        arguments = ["-c", f"import {example.stem}"]
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=tmp_path,
        env={**os.environ, "PORTS": ",".join(map(str, free_ports(3)))},
        capture_output=True,
        text=True,
        timeout=300,
    )
    output = done.stdout + done.stderr
    if absent := re.search(r"ModuleNotFoundError: No module named '(?!pyswarm)(\w+)", output):
        pytest.skip(f"{absent[1]} is not installed")
    assert done.returncode == 0, output
