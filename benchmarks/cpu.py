"""CPU time beside another version: of Raft's leader, the daemon, the scheduler, the simulator.

    python benchmarks/cpu.py [--against COMMIT_OR_CHECKOUT] [--parts raft api scheduler simulator]
                             [--turns N] [--json]

The other version is a commit (its package is taken from git into a temporary directory), or the
directory of another checkout. Processes of both stand side by side and do the same work in turn, a
short piece each, by the workloads of ``raft.py``, ``api.py``, ``scheduler.py`` and
``pyswarm simulate`` as they are here:

- the leader's CPU for a committed command, of three members with TLS and disks;
- the daemon's CPU for a create over HTTP, by one client and by eight;
- the CPU for placing a task, until that is committed and published;
- virtual seconds for a CPU second, of 3 managers and 20 workers under faults.

CPU time is what the kernel charged the process, so waiting does not count. What else the machine
does still counts a little (caches, cores that share their units), for both alike: so believe
``ratio``, the CPU time of the same work here against there, as the median of the turns (0.75: a
quarter less), with the quartiles beside it. ``same_histories`` tells whether the simulator saw the
same events: then all the difference is speed.

The last line is one JSON object with ``rows``.
"""

from __future__ import annotations

import argparse
import io
import json
import os
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, redirect_stderr
from pathlib import Path
from statistics import median, quantiles
from typing import Any, NamedTuple

import api
import raft
from raft_processes import Members

HERE = Path(__file__).parent
ROOT = HERE.parent
RELEASED = "e0c1718"
TURNS = 20
INFLIGHT = (1, 64)
SECONDS = 0.5
CREATES = 200
NODES, TASKS = 1_000, 10_000
MANAGERS, WORKERS = 3, 20
SPEED = "virtual s/CPU s"


class Figure(NamedTuple):
    """What one turn of one package gave."""

    what: str
    value: float
    unit: str
    outcome: str = ""
    """What was computed, where that can be compared."""

    @property
    def cost(self) -> float:
        """Less is better, whatever the unit."""
        return 1 / self.value if self.unit == SPEED else self.value


# -- the two packages


@contextmanager
def source_of(version: str) -> Iterator[Path]:
    """``src`` of another checkout, or as a commit had it, until the block ends."""
    if (checkout := Path(version) / "src").is_dir():
        yield checkout.resolve()
        return
    packed = subprocess.run(["git", "archive", version, "src"], cwd=ROOT, stdout=subprocess.PIPE)
    if packed.returncode:
        raise SystemExit(f"{version} is neither a checkout nor a commit here (a shallow clone?)")
    with tempfile.TemporaryDirectory(prefix="pyswarm-other-") as directory:
        with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)  # from 3.11.4 on
            archive.extractall(directory)
        yield Path(directory) / "src"


@contextmanager
def imported_from(source: Path) -> Iterator[None]:
    """Processes that are started meanwhile import this package, before any that is installed."""
    before = os.environ.get("PYTHONPATH")
    os.environ["PYTHONPATH"] = str(source)
    try:
        yield
    finally:
        del os.environ["PYTHONPATH"]
        if before is not None:
            os.environ["PYTHONPATH"] = before


# -- the parts: each starts its processes, and gives what does one turn with them

Turn = Callable[[int], list[Figure]]


@contextmanager
def leader() -> Iterator[Turn]:
    command = [sys.executable, str(HERE / "raft_pyswarm.py")]
    with (
        tempfile.TemporaryDirectory(prefix="pyswarm-raft-") as directory,
        Members(command, Path(directory), {}) as members,
    ):

        def turn(_: int) -> list[Figure]:
            return [commits(members, inflight) for inflight in INFLIGHT]

        yield turn


def commits(members: Members, inflight: int) -> Figure:
    while True:  # on a busy machine another member may lead meanwhile
        members.leader = members.find_leader()
        found = members.measure(inflight, SECONDS, raft.REQUESTS_MAX, raft.BYTES)
        if members.find_leader() == members.leader:
            what = f"leader's CPU for a committed command, {inflight} in flight"
            return Figure(what, found["cpu_leader_us"], "us")


@contextmanager
def daemon() -> Iterator[Turn]:
    with tempfile.TemporaryDirectory(prefix="pyswarm-api-") as name:
        directory = Path(name)
        with api.running(api.ours(directory), directory) as process:
            run = api.Run("pyswarm", directory / "api.sock", process.pid)
            run.found()

            def turn(number: int) -> list[Figure]:
                run.rows.clear()
                with redirect_stderr(io.StringIO()):
                    for kind, spec in (("secrets", api.secret), ("services", api.service)):
                        run.created(kind, spec, CREATES, first=number * CREATES)
                return [
                    Figure(f"daemon's CPU, {row['what']}", row["daemon_cpu_us"], "us")
                    for row in run.rows
                ]

            yield turn


@contextmanager
def worker(work: str) -> Iterator[Callable[[int], dict[str, Any]]]:
    """A process of its own, with whichever package that finds, which does one of ``WORK`` for each
    number that it is asked."""
    command = [sys.executable, __file__, "--work", work]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        asked, answers = process.stdin, process.stdout
        assert asked is not None and answers is not None

        def ask(number: int) -> dict[str, Any]:
            print(number, file=asked, flush=True)
            found: dict[str, Any] = json.loads(answers.readline())
            return found

        yield ask
        asked.close()


@contextmanager
def simulator() -> Iterator[Turn]:
    with worker("simulate") as ask:

        def turn(seed: int) -> list[Figure]:
            found = ask(seed)
            speed = found["virtual_s"] / found["cpu_s"]
            what = f"simulator, {MANAGERS} managers and {WORKERS} workers"
            return [Figure(what, speed, SPEED, found["digest"])]

        yield turn


def simulate(seed: int) -> dict[str, Any]:
    from pyswarm.sim import campaign

    before = time.process_time()
    summary = campaign.run(seeds=1, first=seed, managers=MANAGERS, workers=WORKERS)
    return {**summary, "cpu_s": time.process_time() - before}


@contextmanager
def scheduler() -> Iterator[Turn]:
    with worker("place") as ask:
        yield lambda number: [
            Figure(f"CPU to place a task of {kind}", cpu_us, "us")
            for kind, cpu_us in ask(number).items()
        ]


def place(_: int) -> dict[str, float]:
    from scheduler import World, make_tasks

    found = {}
    for services, kind in ((0, "distinct services"), (100, "100 services")):
        world = World(NODES)
        _, cpu_s, _, _ = world.timed(world.add(make_tasks(TASKS, services)))
        assert world.assigned() == TASKS
        found[kind] = cpu_s / TASKS * 1e6
    return found


WORK: dict[str, Callable[[int], dict[str, Any]]] = {"simulate": simulate, "place": place}

PARTS: dict[str, Callable[[], AbstractContextManager[Turn]]] = {
    "raft": leader,
    "api": daemon,
    "scheduler": scheduler,
    "simulator": simulator,
}


# -- side by side


def compare(part: str, other: Path, turns: int) -> list[dict[str, Any]]:
    """A row for each figure of the part."""
    with ExitStack() as stack:
        with imported_from(other):
            there = stack.enter_context(PARTS[part]())
        with imported_from(ROOT / "src"):
            here = stack.enter_context(PARTS[part]())
        pairs = [
            pair for turn in range(turns) for pair in zip(there(turn), here(turn), strict=True)
        ]
    figures = len(pairs) // turns
    return [row(pairs[place::figures]) for place in range(figures)]


def row(pairs: list[tuple[Figure, Figure]]) -> dict[str, Any]:
    """What the turns say of one figure."""
    first = pairs[0][1]
    low, ratio, high = quantiles((here.cost / there.cost for there, here in pairs), n=4)
    found = {
        "what": first.what,
        "value": round(median(here.value for _, here in pairs), 1),
        "there": round(median(there.value for there, _ in pairs), 1),
        "unit": first.unit,
        "ratio": round(ratio, 3),
        "quartiles": [round(low, 3), round(high, 3)],
        "turns": len(pairs),
    }
    if first.unit == SPEED:
        found["same_histories"] = all(there.outcome == here.outcome for there, here in pairs)
    return found


def show(one: dict[str, Any]) -> None:
    low, high = one["quartiles"]
    same = {True: "  same histories", False: "  other histories", None: ""}
    print(
        f"{one['what']:52}{one['there']:9} {one['value']:9} {one['unit']:16}"
        f"{one['ratio']:.2f} ({low:.2f} to {high:.2f}){same[one.get('same_histories')]}",
        flush=True,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--against", default=RELEASED, help="a commit, or another checkout")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--turns", type=int, default=TURNS, help="of each package, at least 2")
    parser.add_argument("--json", action="store_true", help="nothing but the JSON object")
    parser.add_argument("--work", choices=WORK, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.work:
        for line in sys.stdin:
            print(json.dumps(WORK[options.work](int(line))), flush=True)
        return
    rows = []
    with source_of(options.against) as other:
        if not options.json:
            print(f"{'':52}{'there':>9} {'here':>9} {'':16}ratio (quartiles)")
        for part in options.parts:
            for one in compare(part, other, options.turns):
                rows.append(one)
                if not options.json:
                    show(one)
    print(json.dumps({"benchmark": "cpu", "against": options.against, "rows": rows}))


if __name__ == "__main__":
    main()
