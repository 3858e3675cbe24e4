"""A replicated SQLite database with RaftNode, beside PySyncObj.

Three members run as processes on loopback, without TLS. Both systems use the same table, with one
transaction for each write, and 64 callers on the leader. For each size in ``--megabytes``:

1. The database is filled with rows of 16 KiB.
2. It gets ``--writes`` rows of 256 bytes.
3. A follower is killed, misses 64 writes, and restarts.
4. A follower loses its database, and catches up while the group writes up to 2 MiB per second.

pyswarm syncs and encrypts its log. PySyncObj (the extra ``bench``) does neither, sends batches
every 5 ms, and copies the database in a thread at its default of every 5,000 writes. CPU time is
the sum over all members, and memory the highest peak of any. A step that takes longer than
``--timeout`` seconds, or a member above ``--memory-mb``, ends that system's run. ``--dir`` selects
the disk, which needs ten times the database's size.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from os import kill
from pathlib import Path
from signal import SIGKILL

import harness
from harness import Row, Unavailable, row
from harness.processes import cpu_seconds
from harness.raft.members import Members

SYSTEMS = ("pyswarm", "pysyncobj")
CALLERS = 64
LARGE, SMALL = 16 * 1024, 256
MB = 1024 * 1024


class Run:
    """The steps of one system."""

    def __init__(self, members: Members, timeout: float) -> None:
        self.members, self.timeout = members, timeout
        self.peak_mb = 0.0
        self.ended = threading.Event()

    def watch_memory(self, limit_mb: int) -> None:
        while not self.ended.wait(0.1):
            for process in self.members.processes:
                with suppress(OSError, ValueError):  # it is being restarted
                    words = Path(f"/proc/{process.pid}/status").read_text().split()
                    peak_mb = int(words[words.index("VmHWM:") + 1]) / 1024
                    self.peak_mb = max(self.peak_mb, peak_mb)
                    if peak_mb > limit_mb:
                        kill(process.pid, SIGKILL)

    def write(self, count: int, size: int) -> int:
        """Write ``count`` rows on the leader, and return the last index."""
        callers = min(count, CALLERS)
        job = {"callers": callers, "each": count // callers, "size": size}
        return self.members.ask(self.members.leader, job, self.timeout)["index"]

    def wait_for(self, target: Callable[[], int]) -> None:
        """Wait until all members reach an index of ``target`` within 50 ms."""
        deadline = time.monotonic() + self.timeout
        while time.monotonic() < deadline:
            index = target()
            time.sleep(0.05)
            if all(self.members.ask(n, {}, self.timeout)["index"] >= index for n in range(3)):
                return
        raise Unavailable(f"a member has not caught up within {self.timeout:g} s")

    def timed(self, step: Callable[[], object]) -> tuple[float, float]:
        """Return the duration and the CPU time of ``step``."""
        before = sum(cpu_seconds(process.pid) for process in self.members.processes)
        began = time.monotonic()
        step()
        spent = sum(cpu_seconds(process.pid) for process in self.members.processes) - before
        return time.monotonic() - began, spent

    def write_to_all(self, what: str, count: int, size: int) -> Iterator[tuple[str, float, str]]:
        def step() -> None:
            index = self.write(count, size)
            self.wait_for(lambda: index)

        self.members.leader = self.members.find_leader()
        count = max(count // CALLERS, 1) * CALLERS
        seconds, cpu = self.timed(step)
        yield what, count / seconds, "writes/s"
        yield f"{what}, CPU", cpu / count * 1e6, "µs/write"

    def restart(self, what: str, damage: Callable[[int], None]) -> Iterator[tuple[str, float, str]]:
        self.members.leader = self.members.find_leader()
        follower = (self.members.leader + 1) % 3
        self.members.processes[follower].kill()
        damage(follower + 1)
        self.write(CALLERS, SMALL)
        self.members.restart(follower)
        seconds, cpu = self.timed(lambda: self.wait_for(lambda: self.write(6, LARGE)))
        yield what, seconds, "s"
        yield f"{what}, CPU", cpu, "s"


def figures(
    system: str, directory: Path, size_mb: int, writes: int, timeout: float, memory_mb: int
) -> Iterator[tuple[str, float, str]]:
    def delete_database(id: int) -> None:
        if system == "pysyncobj":  # it fetches a copy only if its log is gone too
            shutil.rmtree(directory / str(id))
        for file in directory.glob(f"{id}/db*"):
            file.unlink()

    with Members(f"harness.raft.sqlite_members:{system}", directory, {}) as members:
        run = Run(members, timeout)
        threading.Thread(target=run.watch_memory, args=(memory_mb,), daemon=True).start()
        try:
            yield from run.write_to_all("rows of 16 KiB", size_mb * MB // LARGE, LARGE)
            yield from run.write_to_all("rows of 256 bytes", writes, SMALL)
            yield from run.restart("restart", lambda id: None)
            yield "peak memory before catching up", run.peak_mb, "MB"
            yield from run.restart("catching up", delete_database)
        except Unavailable as error:
            print(f"{system} has not finished: {error}", file=sys.stderr)
        finally:
            run.ended.set()
        yield "peak memory", run.peak_mb, "MB"


def measure(
    systems: tuple[str, ...] = SYSTEMS,
    megabytes: tuple[int, ...] = (200, 2000),
    writes: int = 20_000,
    timeout: float = 300.0,
    memory_mb: int = 1000,
    dir: str = "",
) -> Iterator[Row]:
    for size in megabytes:
        found: dict[str, dict[str, float]] = {system: {} for system in SYSTEMS}
        for system in systems:
            with tempfile.TemporaryDirectory(prefix="database-", dir=dir or None) as directory:
                steps = figures(system, Path(directory), size, writes, timeout, memory_mb)
                try:
                    for what, value, unit in steps:
                        found[system][what] = value
                        yield row(what, value, unit, f"{system}, {size} MB")
                except Unavailable as error:
                    print(f"{system} is skipped: {error}", file=sys.stderr)
        for what, ours in found["pyswarm"].items():
            if theirs := found["pysyncobj"].get(what):
                yield row(what, ours / theirs, "x", f"pyswarm / pysyncobj, {size} MB")


if __name__ == "__main__":
    harness.main(measure, systems=SYSTEMS)
