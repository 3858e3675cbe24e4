"""The time to import pyswarm, to use it as a client and to start a swarm, beside docker-py.

Each figure is the median CPU time of new interpreters with warm bytecode, minus that of an
interpreter that does nothing. The programs take turns, so that a slow moment affects all alike.
"""

from __future__ import annotations

import importlib.util
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from statistics import median

import harness
from harness import Row, row
from pyswarm import CallableExecutor
from pyswarm.blocking import Cluster

START = """
import trio, pyswarm

async def main():
    async with pyswarm.Cluster.init(executor=pyswarm.CallableExecutor({})) as cluster:
        await cluster.nodes.list()

trio.run(main)
"""
CLIENT = """
import sys
from pyswarm.blocking import Cluster

with Cluster.connect(sys.argv[1]) as cluster:
    cluster.services.list()
"""
COMMAND = """
import contextlib, io, sys
from pyswarm.cli import main

sys.argv = ["pyswarm", "ls", "--on", sys.argv[1]]
with contextlib.redirect_stdout(io.StringIO()):
    try:
        main()
    except SystemExit as end:
        assert not end.code
"""
PROGRAMS = {
    **{code: code for code in ("import docker", "import trio", "import pyswarm")},
    "from pyswarm import Cluster": "from pyswarm import Cluster",
    "connect and list services": CLIENT,
    "pyswarm ls": COMMAND,
    "start and stop a swarm in memory": START,
    **{f"import pyswarm.{part}": f"import pyswarm.{part}" for part in ("scheduler", "raft", "cli")},
}
REPORT = """
import sys, time
print(time.process_time(), sum(name.startswith("pyswarm") for name in sys.modules))
"""


def run(code: str, environment: dict[str, str], socket: str) -> tuple[float, int]:
    """Return the CPU seconds of an interpreter that runs ``code``, and its pyswarm modules."""
    output = subprocess.check_output([sys.executable, "-c", code + REPORT, socket], env=environment)
    seconds, modules = output.split()
    return float(seconds), int(modules)


def measure(runs: int = 11) -> Iterator[Row]:
    programs = {"": "", **PROGRAMS}
    if importlib.util.find_spec("docker") is None:
        del programs["import docker"]
    with (
        tempfile.TemporaryDirectory() as cache,
        tempfile.TemporaryDirectory() as state,
        Cluster.open_or_init(state, shared=True, executor=CallableExecutor()) as cluster,
    ):
        cluster.services.create("web", image="none", replicas=0)
        socket = f"unix://{state}/control.sock"
        environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": cache}
        modules = {name: run(code, environment, socket)[1] for name, code in programs.items()}
        turns = [
            {name: run(code, environment, socket)[0] for name, code in programs.items()}
            for _ in range(runs)
        ]
    costs = {name: median(turn[name] - turn[""] for turn in turns) for name in programs if name}
    peer = costs.get("import docker")
    for name, cost in costs.items():
        ratio = {"times_docker_py": cost / peer} if peer else {}
        yield row(name, cost * 1e3, "ms", f"median of {runs}", modules=modules[name], **ratio)


if __name__ == "__main__":
    harness.main(measure)
