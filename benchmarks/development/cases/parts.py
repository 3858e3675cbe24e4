"""The parts that work without a swarm: parsers, addresses, keys, placement and Raft."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from development.cases.timing import FLAT, Cases, timed
from pyswarm import service_spec
from pyswarm.ca import Identity, RootCA, create_csr, create_key
from pyswarm.compose import load_stack
from pyswarm.ipam import AddressPool, Subnet
from pyswarm.model import Role
from pyswarm.raftnode import MemoryTransport, RaftNode, run_raft
from pyswarm.scheduler import Scheduler, pending_task, ready_node
from pyswarm.secretstore import SecretStore
from pyswarm.storage import FileDirectory, Identity as LogIdentity, MemoryStorage
from pyswarm.templating import expand
from pyswarm.testing import placement

sys.path.insert(0, str(Path(__file__).parents[3] / "tests"))

from parsers import PARSERS

cases = Cases()


def parse(parser, n):
    inputs = [parser.many(n + more) for more in range(3)]  # some parsers cache their results
    with timed():
        for data in inputs:
            parser.read(data)


for name, parser in PARSERS.items():
    if parser.many is not None:
        size = 3000 if name == "JSON" else 50  # a short document needs no check of its depth
        cases.add("parsers", name, size)(partial(parse, parser))


@cases.add("ipam", "allocate addresses", 2000)
def allocate(n):
    subnet = Subnet("10.0.0.0/14")
    with timed():
        for _ in range(n):
            subnet.allocate()


@cases.add("ipam", "release and allocate among n addresses", 2000, FLAT)
def reallocate(n):
    subnet = Subnet("10.0.0.0/14")
    taken = [subnet.allocate() for _ in range(n)]
    with timed():
        for address in taken[:-1000:-1]:
            subnet.release(address)
            subnet.allocate()


@cases.add("ipam", "allocate explicit subnets in descending order", 500)
def allocate_subnets(n):
    pool = AddressPool()
    with timed():
        for i in reversed(range(n)):
            pool.allocate(f"10.{i // 128}.{i % 128 * 2}.0/24")


@cases.add("ipam", "fill, dump and load a pool", 500)
def reload_pool(n):
    pool = AddressPool()
    with timed():
        for _ in range(n):
            pool.allocate()
        AddressPool.load(pool.dump())


@cases.add("keys", "sign and verify certificates", 20)
def sign(n):
    root, request, now = RootCA.create(time.time()), create_csr(create_key()), time.time()
    with timed():
        for i in range(n):
            root.verify(root.sign(request, Identity(f"n{i}", Role.WORKER, "s"), now), now)


def with_secrets(step, n):
    store = SecretStore()
    for i in range(n):
        store.create(f"s{i}", bytes(100))
        store.grant(f"s{i}", f"g{i}")
    with timed():
        for i in range(n):
            step(store, i)


def reseal(store, i):
    if i == 0:
        store.reseal()
        SecretStore.load(store.dump(), store.sealer)


for name, step in {
    "create secrets": lambda store, i: store.create(f"t{i}", bytes(100)),
    "open secrets": lambda store, i: store.open(f"s{i}", f"g{i}"),
    "list references": lambda store, i: store.references(f"g{i}"),
    "list grantees": lambda store, i: store.grantees(f"s{i}"),
    "revoke and remove": lambda store, i: (store.revoke(f"s{i}", f"g{i}"), store.remove(f"s{i}")),
    "grant one secret to many": lambda store, i: store.grant("s0", f"h{i}"),
    "grant many secrets to one": lambda store, i: store.grant(f"s{i}", "all"),
    "reseal, dump and load": reseal,
}.items():
    cases.add("keys", name, 300)(partial(with_secrets, step))


def stack_file(n, *, chain=False, path="stack.yml"):
    """Write a stack of ``n`` services, which may each depend on the previous one."""
    lines = ["networks: {default: {ipam: {config: [{subnet: 10.9.0.0/16}]}}}", "services:"]
    for i in range(n):
        lines += [f"  s{i}:", "    image: serve", "    environment: {A: '1', B: '${B:-2}'}"]
        if chain and i:
            lines.append(f"    depends_on: [s{i - 1}]")
    Path(path).write_text("\n".join(lines))
    return path


@cases.add("stack files", "load a chain of depends_on", 30)
def load_chain(n):
    path = stack_file(n, chain=True)
    with timed():
        load_stack("a", [path], dialect="compose")


@cases.add("stack files", "load services that extend those of a file", 20)
def load_extended(n):
    base = stack_file(n, path="base.yml")
    services = (f"  t{i}: {{extends: {{file: {base}, service: s{i}}}}}\n" for i in range(n))
    Path("stack.yml").write_text("services:\n" + "".join(services))
    with timed():
        load_stack("a", ["stack.yml"], dialect="compose")


@cases.add("stack files", "expand distinct templates", 20)
def expand_templates(n):
    with timed():
        for i in range(n):
            expand("{{.Name | upper}}-{{.Slot}}-" + f"{n}-{i}", {"Name": "web", "Slot": i})


def filled_scheduler(n, **keywords):
    """Return a scheduler with ``n`` nodes, and ten pending tasks for each."""
    scheduler = Scheduler()
    spec = service_spec("web", image="web", reserve_cpu=1, replicas=10 * n, **keywords)
    for i in range(n):
        scheduler.upsert_node(ready_node(f"n{i}", cpus=16, labels={"rack": i // 2}))
    for slot in range(10 * n):
        scheduler.upsert_task(pending_task(spec, slot + 1, now=0))
    return scheduler


def place(keywords, n):
    with timed():
        filled_scheduler(n, **keywords).schedule(0)


for name, keywords in {
    "tasks": {},
    "with max_replicas_per": {"max_replicas_per": {"rack": 20}},
    "a gang": {"gang": True},
    "with two preferences": {"preferences": ["spread=node.labels.rack", "spread=node.labels.x"]},
}.items():
    size = 10 if "gang" in keywords else 20  # a gang has at most 1,000 tasks
    cases.add("scheduler", f"place {name}", size)(partial(place, keywords))


@cases.add("scheduler", "place one task in each call", 20)
def place_singly(n):
    scheduler = filled_scheduler(n)
    with timed():
        for _ in range(10 * n):
            scheduler.schedule(0, 1)


@cases.add("scheduler", "dump and load", 30)
def reload_scheduler(n):
    scheduler = filled_scheduler(n)
    scheduler.schedule(0)
    with timed():
        Scheduler.load(scheduler.dump())


def with_fleet(step, n):
    nodes = [placement.node(f"n{i}", labels={"zone": i % 3}, cpus=16) for i in range(max(n, 6))]
    options = {"reserve_cpu": 0.5, "max_unavailable": 1, "preferences": ["spread=node.labels.zone"]}
    services = [placement.service(f"s{i}", replicas=6, **options) for i in range(n)]
    fleet = placement.fleet(nodes, services)
    assert not fleet.plan.pending
    with timed():
        step(fleet)


RELEASE = service_spec("s0", image="web:2", replicas=6, reserve_cpu=1, update_order="start-first")

for name, step in {
    "lose a zone": lambda fleet: fleet.lose(zone="0").plan,
    "survive any zone": lambda fleet: fleet.assert_survives(any_of="zone"),
    "survive any node": lambda fleet: fleet.assert_survives(),
    "drain any zone": lambda fleet: fleet.assert_drains(any_of="zone"),
    "drain any node": lambda fleet: fleet.assert_drains(),
    "roll out": lambda fleet: fleet.assert_rolls_out(RELEASE),
    "capacity": lambda fleet: fleet.capacity("s0"),
    "print": str,
}.items():
    cases.add("a fleet of n nodes and n services", name, 6)(partial(with_fleet, step))


class Counter:
    value = 0

    def apply(self, command):
        self.value += 1

    def snapshot(self):
        return b"%d" % self.value

    def restore(self, data):
        self.value = int(data)


async def restart_member(n):
    async with FileDirectory.open(tempfile.mkdtemp(dir=".")) as directory:

        def member():
            log = directory.log(LogIdentity("c", "1"))
            return RaftNode(Counter(), log, MemoryTransport({}, "a"), id=1, founders={1: "a"})

        async with run_raft(node := member()):
            for _ in range(n // 100):
                await asyncio.gather(*(node.propose(b"1") for _ in range(100)))
        with timed():
            async with run_raft(node := member()):
                await node.propose(b"1")


async def run_groups(n):
    founders, callers = {1: "a", 2: "b", 3: "c"}, []
    with timed():
        async with AsyncExitStack() as running:
            for _ in range(n):
                hub = {}
                for id, address in founders.items():
                    transport = MemoryTransport(hub, address)
                    node = RaftNode(Counter(), MemoryStorage(), transport, id=id, founders=founders)
                    await running.enter_async_context(run_raft(node))
                callers.append(node)
            await asyncio.gather(*(node.propose(b"1") for node in callers))


cases.add("RaftNode", "restart with a log on disk", 300)(lambda n: asyncio.run(restart_member(n)))
cases.add("RaftNode", "groups of three in one process", 3)(lambda n: asyncio.run(run_groups(n)))


def run_tests(fixture, body, n):
    tests = "".join(f"def test_{i}({fixture}):\n    {body}\n" for i in range(n))
    Path("test_a.py").write_text(tests)
    command = [sys.executable, "-m", "pytest", "-p", "pyswarm.testing.plugin", "test_a.py"]
    with timed():
        subprocess.check_output(command, env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"})


SURVIVES = "placement.fleet(placement.nodes(6), [placement.service('a')]).assert_survives()"

for name, size, fixture, body in (
    ("tests without its fixtures", 50, "", "pass"),
    ("placement tests", 10, "placement", SURVIVES),
    ("tests with blocking_swarm", 1, "blocking_swarm", "blocking_swarm()"),
):
    cases.add("the pytest plug-in", name, size)(partial(run_tests, fixture, body))
