"""The leader's CPU time to create a network, with few and with many others.

One manager's state machine, with its log in memory, decides, encodes, commits and settles the
requests of 100 callers at a time. The cost must not depend on the number of networks and published
ports, so the rows compare the first and the last tenth of the requests.
"""

from __future__ import annotations

import gc
from collections.abc import Callable
from time import process_time
from typing import Any

import harness
from harness import Row, row
from harness.lone_leader import LoneLeader
from pyswarm.model import EndpointSpec, NetworkSpec, PortConfig, ServiceSpec, replace, service_spec
from pyswarm.model.requests import CreateNetwork, CreateService, RemoveNetwork

BATCH = 100
SHARE = 10
"""The first and the last tenth are compared."""


def timed(
    leader: LoneLeader, make: Callable[[int], Any], count: int
) -> tuple[list[Any], float, float]:
    """Create ``count`` objects. Return them, and the µs per object in the first and the last
    tenth."""
    written: list[Any] = []
    spent: list[float] = []
    for first in range(0, count, BATCH):
        bodies = [make(number) for number in range(first, min(first + BATCH, count))]
        start = process_time()
        written += leader.ask(bodies)
        spent.append((process_time() - start) / len(bodies))
    part = max(len(spent) // SHARE, 1)
    return written, _median(spent[:part]) * 1e6, _median(spent[-part:]) * 1e6


def _median(values: list[float]) -> float:
    return sorted(values)[len(values) // 2]


def compare(rows: list[Row], what: str, first: float, last: float, workload: str) -> None:
    """Add rows for the first tenth, the last tenth and their ratio."""
    for label, value, unit in (
        ("at the beginning", first, "us"),
        ("at the end", last, "us"),
        ("end / beginning", last / first, "x"),
    ):
        rows.append(row(f"{what}, {label}", value, unit, workload))


def publishing(number: int) -> ServiceSpec:
    """A service without tasks that publishes a port by number."""
    spec = service_spec(f"service-{number}", image="web", replicas=0)
    endpoint = EndpointSpec(ports=(PortConfig(80, 1024 + number),))
    return replace(spec, endpoint=endpoint)


def measure(networks: int = 20_000, services: int = 5_000) -> list[Row]:
    rows: list[Row] = []
    leader = LoneLeader()
    full = gc.get_stats()[2]["collections"]
    made, first, last = timed(
        leader, lambda number: CreateNetwork(NetworkSpec(name=f"net-{number}")), networks
    )
    load = f"{networks} overlay networks, {BATCH} to a turn, one after the other"
    compare(rows, "network create", first, last, load)
    _, first, last = timed(leader, lambda number: CreateService(publishing(number)), services)
    load = f"{services} services with a port of their own, {networks} networks there"
    compare(rows, "service create with a port", first, last, load)
    _, first, last = timed(leader, lambda number: RemoveNetwork(made[number].id), networks)
    compare(rows, "network remove", first, last, f"{networks} networks, {BATCH} to a turn")
    again, first, last = timed(
        leader, lambda number: CreateNetwork(NetworkSpec(name=f"net-{number}")), networks
    )
    subnets = [network.ipam[0].subnet for network in made]
    leaked = sum(a.ipam[0].subnet != b for a, b in zip(again, subnets, strict=True))
    assert not leaked, "a subnet did not come back"
    compare(rows, "network create again", first, last, "the same subnets, given a second time")
    full = gc.get_stats()[2]["collections"] - full
    rows.append(row("full collections", full, "", "the whole run"))
    return rows


if __name__ == "__main__":
    harness.main(measure)
