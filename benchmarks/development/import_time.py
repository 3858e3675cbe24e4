"""The time to import pyswarm, to start a swarm and to run a command, beside a release.

Each figure is the median CPU time of new interpreters with warm bytecode, from start to exit.
The programs take turns, so that a slow moment affects all alike.
"""

from __future__ import annotations

import importlib.util
import os
import resource
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from statistics import median

import harness
from harness import Row, row
from harness.releases import LAST_RELEASE, source_of
from pyswarm.blocking import Cluster

START = """
import trio, pyswarm

async def main():
    async with pyswarm.Cluster.init() as cluster:
        await cluster.nodes.list()

trio.run(main)
"""
CLIENT = """
import sys
from pyswarm.blocking import Cluster

with Cluster.connect(sys.argv[1]) as cluster:
    cluster.services.list()
"""
PROGRAMS = {
    **{code: code for code in ("pass", "import docker", "import trio")},
    "from pyswarm import Cluster": "from pyswarm import Cluster",
    "connect and list services": CLIENT,
    "import, Cluster.init() and exit": START,
}
COMMANDS = ("ls", "status", "node ls", "run true")


def cpu_seconds(arguments: list[str], environment: dict[str, str]) -> float:
    """Return the CPU time of an interpreter with these arguments, including its exit."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.check_output([sys.executable, *arguments], env=environment, stdin=subprocess.DEVNULL)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure(runs: int = 7, against: str = LAST_RELEASE) -> Iterator[Row]:
    with (
        tempfile.TemporaryDirectory() as cache,
        tempfile.TemporaryDirectory() as state,
        source_of(against) as other,
        Cluster.open_or_init(state, shared=True) as cluster,
    ):
        cluster.services.create("web", command=["true"], replicas=0)
        socket = f"unix://{state}/control.sock"
        here = {**os.environ, "PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": cache}
        programs = {name: (["-c", code, socket], here) for name, code in PROGRAMS.items()}
        if importlib.util.find_spec("docker") is None:
            del programs["import docker"]
        for words in COMMANDS:
            arguments = ["-m", "pyswarm", "--on", socket, *words.split()]
            programs[words] = arguments, here
            programs[f"{words} before"] = arguments, {**here, "PYTHONPATH": str(other)}
        _, *turns = [  # the first turn compiles the bytecode
            {name: cpu_seconds(*program) for name, program in programs.items()}
            for _ in range(runs + 1)
        ]
    costs = {name: median(turn[name] for turn in turns) for name in programs}
    for name in [name for name in PROGRAMS if name in costs]:
        yield row(name, costs[name] * 1e3, "ms", "programs")
    for words in COMMANDS:
        ratio = median(turn[words] / turn[f"{words} before"] for turn in turns)
        yield row(f"pyswarm {words}", costs[words] * 1e3, "ms", f"against {against}", ratio=ratio)


if __name__ == "__main__":
    harness.main(measure)
