"""Catching up, large writes and elections on slow links, beside etcd.

Each node is a process on a host of its own, which is a network namespace, so this needs root and
iproute2. etcd runs the first two cases with its default settings, if it is on PATH.

catch-up  A restarted manager has missed 10 MB, and has a link of 2 Mbit/s.
writes    5 MB are written in parts of 500 kB through a follower. All links have 5 Mbit/s.
regions   Writes of 100 kB, with round trips of 80, 150 and 250 ms, and 2 % loss each way.
workers   Workers with 3 MB of code share 20 Mbit/s, and the leader is killed.

Each replica holds a lock with the default ttl, or in etcd a lease of the same length. --bandwidth,
--latency and --size multiply the figures above.

``tc tbf`` limits both directions of a link, with a queue of 100 ms, and a TUN device adds delays
and losses. The bytes include all headers, and catching up includes the start of the process.
"""

from __future__ import annotations

import base64
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from http.client import HTTPConnection
from itertools import combinations
from pathlib import Path
from typing import Any, NamedTuple

import harness
import pyswarm
from harness import Row, row
from harness.processes import Child, answer
from harness.runner import Unavailable
from harness.shaped_hosts import Host, on_router
from pyswarm.blocking import Cluster

TTL_S = 10
PATIENCE_S = 900
SECRET = pyswarm.new_secret()


class Options(NamedTuple):
    bandwidth: float
    latency: float
    size: float
    workers: int
    congestion_control: str


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > deadline:
            raise Unavailable(f"the case did not end within {PATIENCE_S} s")
        time.sleep(0.25)


def serve(constructor: str, arguments: list[str], options: dict[str, Any]) -> None:
    """Run a node, and evaluate the parent's expressions."""
    with getattr(Cluster, constructor)(*arguments, **options) as cluster:
        names = {"cluster": cluster, "os": os}
        for line in sys.stdin:
            try:
                answer(eval(json.loads(line), names))
            except pyswarm.SwarmError as error:
                print(repr(error), file=sys.stderr)
                answer(None)


class Replica:
    """A replica of ``Cluster.form``."""

    def __init__(self, host: Host, hosts: list[Host]) -> None:
        self.host, self.hosts = host, hosts
        self.start()

    def start(self) -> None:
        options = {"name": self.host.name, "peers": [host.address for host in self.hosts]}
        with self.host.entered():
            self.process = Child(
                serve, "form", [f"/run/{self.host.name}"], options | {"secret": SECRET}
            )

    def ask(self, expression: str) -> Any:
        return self.process.ask(expression, PATIENCE_S)

    def is_current(self) -> bool:
        return bool(self.ask("len(cluster.nodes.list())"))

    def leads(self) -> bool:
        return self.ask("cluster.status().is_leader")

    def term(self) -> int:
        return self.ask("cluster.status().log.term")

    def write(self, name: str, size: int) -> bool:
        return bool(self.ask(f"cluster.configs.create({name!r}, os.urandom({size})).id"))

    def lock(self) -> None:
        self.ask("(lease := cluster.lock(cluster.node.name).start()).is_held")

    def holds_lock(self) -> bool:
        return self.ask("lease.is_held")


class EtcdMember(Replica):
    """The same operations, through etcd's JSON gateway on the member's own host."""

    def start(self) -> None:
        peers = ",".join(f"{host.name}=http://{host.address}:2380" for host in self.hosts)
        own, clients = f"http://{self.host.address}:2380", "http://127.0.0.1:2379"
        self.process = self._spawn(f"""etcd --name {self.host.name} --data-dir /run/{self.host.name}
            --initial-cluster {peers} --listen-peer-urls {own} --initial-advertise-peer-urls {own}
            --listen-client-urls {clients} --advertise-client-urls {clients}""")

    def _spawn(self, line: str) -> Any:
        with self.host.entered():
            return subprocess.Popen(
                line.split(), stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT
            )

    def _post(self, path: str, seconds: float = 30, **body: object) -> dict[str, Any]:
        client = HTTPConnection("127.0.0.1", 2379, timeout=seconds)
        with self.host.entered(), closing(client), suppress(OSError):
            client.request("POST", f"/v3/{path}", json.dumps(body))
            return json.load(client.getresponse())
        return {}

    def is_current(self) -> bool:
        return "header" in self._post("kv/range", 1, key="AA==")

    def leads(self) -> bool:
        status = self._post("maintenance/status")
        return status.get("leader") == status["header"]["member_id"]

    def term(self) -> int:
        return int(self._post("maintenance/status")["raftTerm"])

    def write(self, name: str, size: int) -> bool:
        key, value = (base64.b64encode(one).decode() for one in (name.encode(), os.urandom(size)))
        return "header" in self._post("kv/put", key=key, value=value)

    def lock(self) -> None:
        self._post("lease/grant", TTL=TTL_S, ID=self.host.number)
        self._spawn(f"etcdctl --endpoints 127.0.0.1:2379 lease keep-alive {self.host.number}")

    def holds_lock(self) -> bool:
        return int(self._post("lease/timetolive", ID=self.host.number).get("TTL", 0)) > 0


def catch_up(members: list[Replica], options: Options) -> Iterator[Row]:
    leader, _, late = members
    count, mbit = round(100 * options.size), 2 * options.bandwidth
    late.process.kill()
    size = 100_000 * sum(leader.write(f"part-{number}", 100_000) for number in range(count))
    late.host.throttle(mbit)
    began, needed = time.monotonic(), 8 * size / (mbit * 1e6)
    late.start()
    while not (has_ended := late.is_current()) and time.monotonic() < began + 5 * needed:
        time.sleep(0.25)
    took = time.monotonic() - began
    time.sleep(5)  # repeated data may still be queued
    yield row("bytes", late.host.received_bytes() / size, "x the data")
    yield row("time", took / needed, "x the link's", seconds=took, caught_up=has_ended)


def write_under_locks(members: list[Replica], count: int, size: int) -> Iterator[Row]:
    for member in members:
        member.lock()
    term, began = members[0].term(), time.monotonic()
    failed = sum(not members[-1].write(f"part-{number}", size) for number in range(count))
    yield row(f"{count} writes", time.monotonic() - began, "s", failed=failed)
    time.sleep(TTL_S)
    yield row("elections", max(member.term() for member in members) - term, "")
    yield row("lost locks", sum(not member.holds_lock() for member in members), "")


def writes(members: list[Replica], options: Options) -> Iterator[Row]:
    for member in members:
        member.host.throttle(5 * options.bandwidth)
    yield from write_under_locks(members, round(10 * options.size), 500_000)


def regions(members: list[Replica], options: Options) -> Iterator[Row]:
    # The leader has the two longest paths.
    for (one, other), ms in zip(combinations(members, 2), (150, 250, 80), strict=True):
        one.host.distance(other.host, options.latency * ms / 1000, loss=0.02)
    yield from write_under_locks(members, round(30 * options.size), 100_000)


def workers(members: list[Replica], options: Options) -> Iterator[Row]:
    leader, survivor, _ = members
    site, size = Host(9, options.congestion_control), round(3e6 * options.size)
    invitation = leader.ask("cluster.addr, cluster.join_token('worker')")
    children = []
    for number in range(options.workers):
        settings = {"name": f"worker-{number}", "listen_addr": f"{site.address}:{3000 + number}"}
        with site.entered():
            children.append(Child(serve, "join", invitation, settings))
        children[-1].ask("True")
    site.throttle(20 * options.bandwidth)
    (code := Path("/run/app")).mkdir()
    (code / "model.bin").write_bytes(os.urandom(size))

    def deploy(name: str, **extra: object) -> float:
        began = time.monotonic()
        extra |= {
            "command": ["sleep", "1d"],
            "mode": "global",
            "constraints": ["node.role==worker"],
        }
        survivor.ask(f"(service := cluster.services.create({name!r}, **{extra})).id")
        wait_until(lambda: survivor.ask("len(service.running())") == options.workers)
        return time.monotonic() - began

    took, shipped = deploy("app", code=[str(code)]), site.received_bytes()
    yield row("first delivery", shipped / (size * options.workers), "x the code", seconds=took)
    next(member for member in members if member.leads()).process.kill()
    yield row("the next service runs after", deploy("small"), "s")
    time.sleep(35)  # a new leader waits 30 s before it declares a node down
    yield row("sent since the kill", (site.received_bytes() - shipped) / size, "x one copy")
    tasks = survivor.ask("[str(task.desired_state) for task in cluster.tasks.list()]")
    yield row("tasks stopped, as on a node that is down", len(tasks) - tasks.count("running"), "")


CASES = {"catch-up": catch_up, "writes": writes, "regions": regions, "workers": workers}
SYSTEMS = {"pyswarm": Replica, "etcd": EtcdMember}


def run_case(case: str, system: str, settings: list[Any]) -> list[Row]:
    options = Options(*settings)
    hosts = [Host(number, options.congestion_control) for number in (1, 2, 3)]
    members = [SYSTEMS[system](host, hosts) for host in hosts]
    wait_until(lambda: all(member.is_current() for member in members))
    time.sleep(2)  # the last replica gets its vote
    rows = list(CASES[case](sorted(members, key=lambda member: not member.leads()), options))
    for member in members:
        member.process.kill()
    return rows


def measure(
    cases: tuple[str, ...] = tuple(CASES),
    bandwidth: float = 1.0,
    latency: float = 1.0,
    size: float = 1.0,
    workers: int = 30,
    congestion_control: str = "cubic",
) -> Iterator[Row]:
    options = Options(bandwidth, latency, size, workers, congestion_control)
    for case in cases:
        has_etcd = case in ("catch-up", "writes") and shutil.which("etcd")
        for system in SYSTEMS if has_etcd else ("pyswarm",):
            for one in on_router(run_case, case, system, options):
                yield one | {"workload": f"{case}: {system}"}


if __name__ == "__main__":
    harness.main(measure, cases=CASES)
