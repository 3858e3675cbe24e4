"""The command and the Engine API, on a daemon with ``n`` of everything: services without a node,
completed jobs, secrets and objects."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import cache, partial
from pathlib import Path

from development.cases.timing import FACTOR, FLAT, Case, timed
from development.cases.virtual import Item
from harness import engine
from pyswarm.blocking import Daemon

SIZE = 15
PYSWARM = [sys.executable, "-m", "pyswarm"]
COMMANDS = {
    FACTOR: "status, ls, ps, ps --all, service ls --json, service ls --format {{.Name}}, node ps, "
    "secret ls, objects Item, check, stats, whatif --scale s1=5",
    FLAT: "service inspect s1, service ps s1, node ls, logs j1, explain s1, run true, "
    "lock run a true, service scale --detach s1=4",
}
PATHS = {  # /info counts the containers
    FACTOR: "/info /services /services?status=true /tasks /secrets /containers/json?all=1",
    FLAT: "/_ping /services/s1 /tasks?filters=%7B%22service%22:[%22s1%22]%7D /nodes "
    "/networks /services/j1/logs?stdout=1",
}


def start(daemons: ExitStack, n: int) -> tuple[Path, int]:
    """Return the directory and the process id of a filled daemon."""
    folder = Path(tempfile.mkdtemp(dir=".")).absolute()
    command = [*PYSWARM, "daemon", "--state-dir", folder / "s", "-H", f"unix://{folder}/api.sock"]
    process = daemons.enter_context(engine.running(command, folder))
    with Daemon.connect(folder / "s") as daemon:
        daemon.init(listen_addr="127.0.0.1:0", advertise_addr="127.0.0.1")
        cluster, nowhere = daemon.cluster, ["node.labels.x==1"]
        for i in range(n):
            cluster.services.create(f"s{i}", command=["true"], replicas=3, constraints=nowhere)
            job = cluster.services.create(f"j{i}", command=["echo", "1"], mode="replicated-job")
            job.wait_converged()
            cluster.secrets.create(f"k{i}", b"1")
            cluster.objects(Item).create(f"i{i}", Item(i))
    return folder, process.pid


def cases(daemons: ExitStack) -> Iterator[Case]:
    """Yield the rows. Their two daemons start on first use, and stop with ``daemons``."""
    daemon_of = cache(partial(start, daemons))

    def run(words: str, n: int) -> None:
        folder, pid = daemon_of(n)
        with timed(pid):
            command = [*PYSWARM, "--on", folder / "s", *words.split()]
            subprocess.check_output(command, stdin=subprocess.DEVNULL, stderr=subprocess.STDOUT)

    def get(path: str, n: int) -> None:
        folder, pid = daemon_of(n)
        client = engine.Client(folder / "api.sock")
        with closing(client.socket), timed(pid):
            for _ in range(10):
                assert client.ask("GET", path)[0] == 200

    for work, commands in COMMANDS.items():
        for words in commands.split(", "):
            yield Case("pyswarm", words, SIZE, partial(run, words), work, forks=False)
    for work, paths in PATHS.items():
        for path in paths.split():
            yield Case("Engine API", f"GET {path}", SIZE, partial(get, path), work, forks=False)
