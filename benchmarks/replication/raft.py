"""Commits per second and latency of RaftNode, beside etcd and PySyncObj.

Three members run as processes on loopback. The leader proposes 256 bytes, with ``--inflight``
proposals outstanding at all times; a proposal counts when the leader has applied it. pyswarm runs
as in production: mutual TLS 1.3, an encrypted log, and every commit synced to disk by a majority.
``--systems`` selects what else is measured in the same run:

- ``pyswarm-idle``: the CPU time of three members without proposals.
- ``pyswarm-long-log``: repeated rounds on one group, to show whether p99 grows with the log.
- ``disk``: appends of 256 bytes to a preallocated file, each with ``fdatasync``. ``disk-x3``: the
  same while two other processes do so, as three members on one disk do.
- ``round-trip``: 256 bytes to a process on another core and back, over the same TLS.
- ``floor``: a replicated log without Raft, with the same TLS, encryption and syncs.
- ``etcd``: Debian's ``etcd-server`` with TLS. The CPU time of its gRPC client is not counted.
- ``pysyncobj`` (the extra ``bench``): sends every proposal at once. ``pysyncobj-tuned`` sends
  batches every 5 ms. Both have no TLS, and an unsynced journal or (``-memory``) none.

A system that is not installed is skipped with a message. CPU time is in microseconds per commit,
for the leader and for all three members. The figures include garbage collections; ``gc_ms`` is the
longest. ``--dir`` selects the disk.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import mean
from typing import Any

import harness
from harness import Row, Unavailable, row
from harness.raft import baselines
from harness.raft.etcd import Etcd
from harness.raft.members import Members

INFLIGHT = (1, 16, 64, 256, 1024)
BYTES = 256
REQUESTS_MAX = 400_000
"""The most proposals in one measurement, which keeps logs and memory small."""
IDLE_SECONDS = 10.0
LONG_LOG_ROUNDS = 6


def python_system(module: str, name: str, **options: Any) -> Callable[..., list[Row]]:
    """A system whose members are processes of ``module``."""

    def run(directory: Path, inflight: list[int], seconds: float) -> list[Row]:
        with Members(f"harness.raft.{module}:main", directory, options) as members:
            return [
                commits(name, members.measure(n, seconds, REQUESTS_MAX, BYTES)) for n in inflight
            ]

    return run


def commits(system: str, measured: dict[str, Any]) -> dict[str, Any]:
    return {"system": system, "unit": "commits/s", **measured}


def etcd(directory: Path, inflight: list[int], seconds: float) -> list[Row]:
    with Etcd(directory) as members:
        return [commits("etcd", members.measure(n, seconds, REQUESTS_MAX, BYTES)) for n in inflight]


def idle(directory: Path, inflight: list[int], seconds: float) -> list[Row]:
    """Measure the CPU time of three idle members."""
    with Members("harness.raft.pyswarm_member:main", directory, {}) as members:
        members.measure(16, 0.5, REQUESTS_MAX, BYTES)
        spent = members.rest(max(seconds, IDLE_SECONDS))
    hour = 3600 * sum(spent) / max(seconds, IDLE_SECONDS)
    return [
        {
            "system": "pyswarm-idle",
            "inflight": 0,
            "value": round(hour, 1),
            "unit": "CPU s/hour",
        }
    ]


def long_log(directory: Path, inflight: list[int], seconds: float) -> list[Row]:
    """Repeat the workload on one group as its log grows, including snapshots and new segments."""
    rows: list[Row] = []
    done = 0
    with Members("harness.raft.pyswarm_member:main", directory, {}) as members:
        for _ in range(LONG_LOG_ROUNDS):
            measured = members.measure(64, seconds, REQUESTS_MAX, BYTES)
            rows.append(commits("pyswarm-long-log", {**measured, "log_entries": done}))
            done += round(measured["value"] * seconds)
    return rows


def disk(directory: Path, inflight: list[int], seconds: float) -> list[Row]:
    return [baselines.disk(directory, min(seconds, 2.0), BYTES)]


def shared_disk(directory: Path, inflight: list[int], seconds: float) -> list[Row]:
    return [baselines.disk(directory, min(seconds, 2.0), BYTES, writers=3)]


def round_trip(directory: Path, inflight: list[int], seconds: float) -> list[Row]:
    return [baselines.round_trip(directory, min(seconds, 1.0), BYTES)]


NOT_COMPARED = ("pyswarm-idle", "pyswarm-long-log", "disk", "disk-x3", "round-trip")
SYSTEMS: dict[str, Callable[..., list[Row]]] = {
    "disk": disk,
    "disk-x3": shared_disk,
    "round-trip": round_trip,
    "pyswarm": python_system("pyswarm_member", "pyswarm"),
    "pyswarm-idle": idle,
    "pyswarm-long-log": long_log,
    "floor": python_system("floor", "floor"),
    "etcd": etcd,
    "pysyncobj": python_system("pysyncobj_member", "pysyncobj", journal=True, tuned=False),
    "pysyncobj-memory": python_system(
        "pysyncobj_member", "pysyncobj-memory", journal=False, tuned=False
    ),
    "pysyncobj-tuned": python_system(
        "pysyncobj_member", "pysyncobj-tuned", journal=True, tuned=True
    ),
    "pysyncobj-tuned-memory": python_system(
        "pysyncobj_member", "pysyncobj-tuned-memory", journal=False, tuned=True
    ),
}


def ratios(rows: list[Row]) -> Iterator[Row]:
    """Compare pyswarm with the other systems, and a single proposal with its parts."""
    by_key = {(one["system"], one["inflight"]): one for one in rows}
    for (system, inflight), one in by_key.items():
        if system == "pyswarm":
            grown = one["late_p99_ms"] / (one["early_p99_ms"] or 1.0)
            yield row(f"p99, last third / first third, {inflight} in flight", grown, "x", "ratios")
        elif system not in NOT_COMPARED and (ours := by_key.get(("pyswarm", inflight))):
            what = f"pyswarm / {system}, {inflight} in flight"
            yield row(what, ours["value"] / one["value"], "x", "ratios")
    if long := [one["p99_ms"] for one in rows if one["system"] == "pyswarm-long-log"]:
        half = len(long) // 2
        yield row("p99, long log / short log", mean(long[half:]) / mean(long[:half]), "x", "ratios")
    p50 = {system: one["p50_ms"] for (system, inflight), one in by_key.items() if inflight == 1}
    for disk in ("disk", "disk-x3"):
        if {"pyswarm", "round-trip", disk} <= p50.keys():
            times = p50["pyswarm"] / (p50[disk] + p50["round-trip"])
            yield row(f"one proposal / ({disk} + round-trip)", times, "x", "ratios")


def measure(
    systems: tuple[str, ...] = tuple(SYSTEMS),
    inflight: tuple[int, ...] = INFLIGHT,
    seconds: float = 3.0,
    dir: str = "",
) -> Iterator[Row]:
    rows = []
    for system in systems:
        with tempfile.TemporaryDirectory(prefix=f"raft-{system}-", dir=dir or None) as directory:
            try:
                found = SYSTEMS[system](Path(directory), inflight, seconds)
            except Unavailable as error:
                print(f"{system} is skipped: {error}", file=sys.stderr)
                continue
        for one in found:
            what = f"{system}, {one['inflight']} in flight"
            rows.append(row(what, workload=f"{BYTES}-byte proposals", **one))
            yield rows[-1]
    yield from ratios(rows)


if __name__ == "__main__":
    harness.main(measure, systems=SYSTEMS)
