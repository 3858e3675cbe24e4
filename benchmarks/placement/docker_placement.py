"""How well cluster.plan predicts dockerd's placements, on real engines.

Several dockerds form one swarm on loopback addresses. For each random swarm, the nodes get labels
and availabilities, and services with constraints, preferences, reservations and limits are created
one by one. ``cluster.plan`` predicts where each service's tasks will go, and then dockerd places
them. The image's registry never answers, so no task starts.

Where several nodes or branches are equally good, dockerd chooses at random. A difference counts as
``random`` if SwarmKit's rules allow both placements; all other differences are printed.

Needs root and dockerd.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

import trio

import harness
from harness import Row, row
from harness.swarmkit_placement import as_placement, outcomes
from pyswarm import AddService, Cluster, Unavailable
from pyswarm._base.env import Rng
from pyswarm._base.machine import Reason
from pyswarm._base.steps import finish
from pyswarm._core.node.queries.whatif import predict
from pyswarm._core.store import Change, Store
from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm.model import Replicated, ServiceSpec, Task, TaskState
from pyswarm.model.keywords.build import service_spec

PATIENCE_S = 60.0
SERVICES = (2, 4)
RACKS, DISKS = ("a", "b", "c"), ("ssd", "hdd")


# -- the engines


@contextmanager
def engines(count: int) -> Iterator[list[str]]:
    """Start a swarm of dockerds and yield their addresses. The first is the manager."""
    started: list[subprocess.Popen[bytes]] = []
    with TemporaryDirectory(prefix="pyswarm-placement-", ignore_cleanup_errors=True) as folder:
        try:
            addresses = []
            for number in range(1, count + 1):
                root = Path(folder) / str(number)
                root.mkdir()
                started.append(start(root, f"node-{number}"))
                addresses.append(f"unix://{root}/engine.sock")
            trio.run(join, addresses)
            yield addresses
        finally:
            for process in started:
                process.terminate()
            for process in started:
                process.wait()


def start(root: Path, hostname: str) -> subprocess.Popen[bytes]:
    """A dockerd with a host name of its own."""
    command = ["dockerd", "--bridge=none", "--iptables=false", "--ip6tables=false"]
    command += ["--storage-driver=vfs", f"--data-root={root}/data", f"--exec-root={root}/run"]
    command += [f"--pidfile={root}/pid", "-H", f"unix://{root}/engine.sock"]
    named = ["unshare", "--uts", "sh", "-c", 'hostname "$0"; exec "$@"', hostname]
    env = {name: text for name, text in os.environ.items() if not name.startswith("DOCKER_")}
    with (root / "log").open("wb") as log:
        return subprocess.Popen([*named, *command], env=env, stdout=log, stderr=log)


async def join(addresses: list[str]) -> None:
    """Let the engines form a swarm."""
    token, manager = "", "127.0.0.11:2377"
    for number, address in enumerate(addresses, 11):
        engine = EngineClient(EngineAddress(address))
        await answering(engine)
        body = {"ListenAddr": f"127.0.0.{number}:2377", "AdvertiseAddr": f"127.0.0.{number}"}
        if not token:
            await engine.ask("POST", "/swarm/init", None, body)
            token = (await engine.ask("GET", "/swarm"))["JoinTokens"]["Worker"]
        else:
            body |= {"RemoteAddrs": [manager], "JoinToken": token}  # type: ignore[dict-item]
            await engine.ask("POST", "/swarm/join", None, body)


async def answering(engine: EngineClient) -> None:
    with trio.fail_after(PATIENCE_S):
        while True:
            try:
                await engine.ask("GET", "/info")
                return
            except Unavailable:
                await trio.sleep(0.1)


@contextmanager
def silent_registry() -> Iterator[str]:
    """Provide an image whose pull never finishes."""
    with socket.create_server(("127.0.0.1", 0), backlog=1000) as server:
        yield f"127.0.0.1:{server.getsockname()[1]}/image:latest"


# -- random swarms


async def change_nodes(swarm: Cluster, random: Random) -> None:
    nodes = await swarm.nodes.list()
    words = ["active"] * 5 + ["pause", "drain"]
    for node in nodes:
        labels = {"rack": random.choice(RACKS)}
        if random.random() < 0.7:
            labels["disk"] = random.choice(DISKS)
        availability = {"pause": node.pause, "drain": node.drain}.get(random.choice(words))
        await node.update(labels=labels)
        await (availability or node.activate)()


def random_spec(name: str, image: str, random: Random) -> ServiceSpec:
    options: dict[str, Any] = {"image": image, "restart_condition": "none"}
    constraints = [
        "node.labels.disk==ssd",
        "node.labels.disk!=ssd",
        "node.labels.rack!=a",
        "node.role==worker",
        "node.hostname!=node-2",
    ]
    options["constraints"] = random.sample(constraints, random.choice((0, 0, 1, 1, 2)))
    if random.random() < 0.15:
        return service_spec(name, mode="global", **options)
    spreads = ["node.labels.rack", "node.labels.disk"]
    options["preferences"] = [
        f"spread={one}" for one in random.sample(spreads, random.choice((0, 0, 1, 2)))
    ]
    if random.random() < 0.5:
        options["reserve_cpu"] = random.choice((0.25, 0.5, 1))
    if random.random() < 0.3:
        options["reserve_memory"] = random.choice(("1G", "4G"))
    if random.random() < 0.2:
        options["max_replicas_per_node"] = random.choice((1, 2))
    return service_spec(name, replicas=random.randint(1, 8), **options)


# -- comparing


def counted(tasks: list[Task]) -> Counter[str]:
    """The number of tasks by node. The key "" counts the tasks that no node can take."""
    return Counter(task.node_id for task in tasks)


def foreseen(store: Store, spec: ServiceSpec, now: float) -> Counter[str]:
    plan = finish(
        finish(predict(store, AddService(spec), now, Rng(1), is_own=False)).immediate_result()
    )
    made = [change.new for change in plan.changes if change.kind == "task" and change.old is None]
    return counted(made)


def copied(store: Store) -> Store:
    """The swarm as it is now."""
    copy, because = Store(), Reason("copied")
    changes = {
        kind: {one.id: Change(kind, None, one, because) for one in store.all(kind)}
        for kind in ("swarm", "node", "service", "network", "secret", "config", "task")
    }
    copy.mirror(store.version, store.stamp, changes)
    return copy


async def placed(swarm: Cluster, name: str, wanted: int) -> list[Task]:
    """The service's first tasks, once dockerd has decided about each."""
    seen: dict[int | str, Task] = {}

    def look(store: Any) -> list[Task] | None:
        service = store.by_name("service", name)
        for task in sorted(store.tasks_of_service(service.id), key=lambda one: one.created_at):
            if (task.node_id and task.state >= TaskState.ASSIGNED) or task.err:
                seen.setdefault(task.slot or task.node_id, task)
        return list(seen.values()) if len(seen) >= wanted else None

    member: Any = swarm._store_backend
    found: list[Task] = await member.wait_until(look, timeout=PATIENCE_S)
    return found


async def compare(address: str, swarms: int, seed: int) -> Counter[str]:
    """Count the tasks by outcome."""
    random, results = Random(seed), Counter[str]()
    async with Cluster.connect(address, write=True) as swarm:
        with silent_registry() as image:
            for number in range(swarms):
                await change_nodes(swarm, random)
                for part in range(random.randint(*SERVICES)):
                    spec = random_spec(f"s{number}-{part}", image, random)
                    results += await one_service(swarm, spec)
                for service in await swarm.services.list():
                    await service.remove()
                await emptied(swarm)
                if (number + 1) % 20 == 0:
                    print(f"after {number + 1} swarms: {dict(results)}", flush=True)
    return results


async def one_service(swarm: Cluster, spec: ServiceSpec) -> Counter[str]:
    member: Any = swarm._store_backend
    store = copied(await member.barrier())
    expected = foreseen(store, spec, time.time())
    await swarm.services.create(spec)
    actual = counted(await placed(swarm, spec.name, expected.total()))
    same = (expected & actual).total()
    if expected == actual:
        return Counter({"same": same})
    mode, reason = spec.mode, "another rule"
    if isinstance(mode, Replicated):
        possible = outcomes(store, spec, mode.replicas, seed=1)
        if as_placement(actual) not in possible:
            reason = "not explained"
        elif as_placement(expected) in possible:
            return Counter({"same": same, "random in dockerd": actual.total() - same})
    names = {node.id: node.hostname for node in store.nodes()} | {"": "no node"}
    print(f"{reason}: {spec.name}: {spec.task.placement}, {spec.task.resources.reservations}")
    for title, counts in (("  foreseen", expected), ("  dockerd ", actual)):
        print(title, {names.get(id, id): count for id, count in sorted(counts.items())})
    return Counter({"same": same, "different": max(actual.total(), expected.total()) - same})


async def emptied(swarm: Cluster) -> None:
    """Wait until no task is left that could hold resources."""
    member: Any = swarm._store_backend

    def look(store: Any) -> bool | None:
        return None if any(task.state <= TaskState.RUNNING for task in store.tasks()) else True

    await member.wait_until(look, timeout=PATIENCE_S)


def measure(swarms: int = 300, nodes: int = 4, seed: int = 1) -> Iterator[Row]:
    if os.geteuid() or not shutil.which("dockerd"):
        raise harness.Unavailable("it needs root and dockerd")
    with engines(nodes) as addresses:
        results = trio.run(compare, addresses[0], swarms, seed)
    decided = results["same"] + results["different"]
    share = 100 * results["same"] / decided if decided else 0.0
    yield row("predicted, where not random", share, "%", f"{swarms} swarms", **results)


if __name__ == "__main__":
    harness.main(measure)
