"""The engines that tests start do not outlive the test run."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from support import engines

pytestmark = pytest.mark.release

KILLED_RUN = """
import pathlib, sys
from support import engines
engine = engines.EngineProcess("docker", pathlib.Path(sys.argv[1]))
engine.start()
print(engine.process.pid, flush=True)
sys.stdin.read()
"""


def test_dockerd_stops_when_the_test_run_is_killed(tmp_path_factory) -> None:
    if reason := engines.missing("docker"):
        pytest.skip(reason)
    directory = tmp_path_factory.mktemp("d")  # a short path, because it holds sockets
    with subprocess.Popen(
        [sys.executable, "-c", KILLED_RUN, directory],
        cwd=Path(engines.__file__).parents[1],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as run:
        dockerd = psutil.Process(int(run.stdout.readline()))
        run.kill()
    try:
        dockerd.wait(30)
    except psutil.TimeoutExpired:
        dockerd.terminate()
        raise
    finally:
        engines.unmount(str(directory))
