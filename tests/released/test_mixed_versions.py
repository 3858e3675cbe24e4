"""A release and today's package in one swarm and in one Raft group, while they are upgraded."""

from __future__ import annotations

import json
import os
import runpy
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import pytest
import trio

from pyswarm import Cluster
from pyswarm.errors import FailedPrecondition, SwarmError
from pyswarm.model.formats import FORMAT
from pyswarm.raftnode import RaftNode, TcpTransport, run_raft
from pyswarm.storage import FileDirectory, Identity
from released.releases import COMMITS, FORMATS, package_of
from released.stored import options
from support.swarms import WAIT_S, free_ports, until

HERE = Path(__file__).parent
pytestmark = pytest.mark.long

T = TypeVar("T")
EXAMPLE = HERE.parents[1] / "examples" / "replicated_dict.py"


@pytest.fixture(scope="module", params=COMMITS)
def release(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory to import a release from."""
    return package_of(request.param, tmp_path_factory)


class Program:
    """A process that answers a line with a line."""

    def __init__(self, process: trio.Process) -> None:
        self._process = process
        self._buffer = b""

    async def line(self) -> str:
        assert self._process.stdout is not None
        with trio.fail_after(2 * WAIT_S):
            while b"\n" not in self._buffer:
                data = await self._process.stdout.receive_some()
                assert data, "the process has ended"
                self._buffer += data
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line.decode()

    async def ask(self, command: str) -> str:
        assert self._process.stdin is not None
        await self._process.stdin.send_all(command.encode() + b"\n")
        return await self.line()


async def _kill(process: trio.Process) -> None:
    process.kill()


@asynccontextmanager
async def program(package: Path, *words: object) -> AsyncIterator[Program]:
    """Run a program with ``package`` on its import path, and kill it at the end."""
    run = partial(
        trio.run_process,
        [sys.executable, *map(str, words)],
        env={**os.environ, "PYTHONPATH": str(package)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        check=False,
        deliver_cancel=_kill,
    )
    async with trio.open_nursery() as nursery:
        yield Program(await nursery.start(run))
        nursery.cancel_scope.cancel()


class Lives:
    """Holds context managers open in the background, so that they can exit in any order."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._ends: dict[object, tuple[trio.Event, trio.Event]] = {}

    async def begin(self, name: object, life: AbstractAsyncContextManager[T]) -> T:
        """Enter ``life``, and return its value."""
        wanted, ended = self._ends[name] = trio.Event(), trio.Event()

        async def run(*, task_status: trio.TaskStatus[T]) -> None:
            async with life as value:
                task_status.started(value)
                await wanted.wait()
            ended.set()

        value: T = await self._nursery.start(run)
        return value

    async def end(self, name: object) -> None:
        """Exit the context manager with this name."""
        wanted, ended = self._ends.pop(name)
        wanted.set()
        await ended.wait()

    async def end_all(self) -> None:
        """Exit all context managers."""
        async with trio.open_nursery() as nursery:
            for name in list(self._ends):
                nursery.start_soon(self.end, name)


# -- a swarm


class OldManager:
    """A manager that the release runs."""

    def __init__(self, program: Program) -> None:
        self._program = program

    async def ask(self, command: str) -> Any:
        return json.loads(await self._program.ask(command))

    async def leads(self) -> bool:
        return bool(await self.ask("leads"))

    async def create(self, name: str) -> None:
        await self.ask(f"create {name}")

    async def services(self) -> list[str]:
        found: list[str] = await self.ask("services")
        return found


class NewManager:
    """A manager that the current package runs in this process."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster

    async def leads(self) -> bool:
        return self.cluster.is_leader

    async def create(self, name: str) -> None:
        await self.cluster.services.create(name, image="reader")

    async def constrain(self, name: str) -> None:
        constraints = ["node.hostname in (a, b)"]
        await self.cluster.services.create(name, image="reader", constraints=constraints)

    async def format(self) -> int:
        return (await self.cluster.swarm()).format

    async def services(self) -> list[str]:
        return sorted(service.name for service in await self.cluster.services.list())


class Upgrade:
    """Three managers; each runs the release or today's package."""

    def __init__(self, directory: Path, release: Path, lives: Lives) -> None:
        self.managers: dict[str, OldManager | NewManager] = {}
        self.made: list[str] = []
        self._ports = dict(zip("abc", free_ports(3), strict=True))
        self._directory, self._release = directory, release
        self._lives = lives

    async def start(self, name: str, *join: str, is_new: bool = False) -> str:
        """Start or restart a manager, and return its address."""
        state, addr = self._directory / name, f"127.0.0.1:{self._ports[name]}"
        if is_new:
            opening = Cluster.open(state, **options(addr, name))
            cluster = await self._lives.begin(name, opening)
            self.managers[name] = NewManager(cluster)
            return cluster.addr
        running = program(self._release, HERE / "member.py", state, addr, *join)
        process = await self._lives.begin(name, running)
        self.managers[name] = OldManager(process)
        said: str = json.loads(await process.line())
        return said

    async def stop(self, name: str) -> None:
        del self.managers[name]
        await self._lives.end(name)

    async def leader(self) -> str:
        """Wait for a leader, and return its name."""
        found: list[str] = []

        async def is_led() -> bool:
            found[:] = [name for name, one in self.managers.items() if await one.leads()]
            return len(found) == 1

        await until(is_led)
        return found[0]

    async def all_work(self) -> None:
        """Create a service through each manager, and check that all managers list them all."""
        for manager in self.managers.values():
            self.made.append(f"service-{len(self.made):02}")
            await manager.create(self.made[-1])
        for manager in self.managers.values():
            assert await manager.services() == self.made


async def use_features_of_format_2(manager: NewManager, *, is_known: bool) -> None:
    """Check that these features work only if all managers support them."""
    services = manager.cluster.services
    if is_known:
        await services.create("nightly", image="reader", schedule="@daily")
        await manager.constrain("early")
        for name in ("nightly", "early"):
            await (await services.get(name)).remove()
        return
    with pytest.raises(FailedPrecondition, match=r"label pyswarm\.schedule is not known to all"):
        await services.create("nightly", image="reader", schedule="@daily")
    with pytest.raises(FailedPrecondition, match="is not known to all managers"):
        await manager.constrain("early")  # the old one would ignore it


async def test_a_swarm_is_upgraded_manager_by_manager(release: Path, tmp_path: Path) -> None:
    """Each version leads the other and forwards requests to it, and no write is lost."""
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        swarm = Upgrade(tmp_path, release, lives)
        remote = await swarm.start("a")
        token = await swarm.managers["a"].ask("token manager")
        async with trio.open_nursery() as joining:
            for name in ("b", "c"):
                joining.start_soon(swarm.start, name, remote, token)
        worker = await swarm.managers["a"].ask("token worker")
        joins = Cluster.join([remote], worker, **options("127.0.0.1:0", "new-worker"))
        await lives.begin("new-worker", joins)
        await swarm.all_work()
        first = await swarm.leader()
        second, third = [name for name in "abc" if name != first]

        await swarm.stop(second)
        await swarm.start(second, is_new=True)
        assert await swarm.leader() == first  # a new one follows an old one
        await swarm.all_work()

        await swarm.stop(first)
        await swarm.start(first, is_new=True)
        if await swarm.leader() == third:
            await swarm.stop(third)
            await swarm.leader()
            await swarm.start(third)
        assert await swarm.leader() != third  # and an old one a new one
        await swarm.all_work()
        old_format = await swarm.managers[first].format()
        assert old_format == FORMATS[release.name]
        await use_features_of_format_2(swarm.managers[first], is_known=old_format >= 2)

        await swarm.stop(third)
        await swarm.start(third, is_new=True)
        await swarm.all_work()

        async def is_upgraded() -> bool:  # the last step waits, so that the upgrade can be undone
            return [await one.format() for one in swarm.managers.values()] == [FORMAT - 1] * 3

        await until(is_upgraded)
        await swarm.managers[third].constrain("picky")
        program_of_old = (HERE / "member.py", tmp_path / "old-worker", "127.0.0.1:0")
        joins_old = program(release, *program_of_old, swarm.managers[first].cluster.addr, worker)
        assert json.loads(await (await lives.begin("old-worker", joins_old)).line())
        await lives.end_all()


# -- a Raft group


class Member:
    """Implements the example program's commands on a current member in this process."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node

    async def ask(self, command: str) -> str:
        key, equals, value = command.partition("=")
        try:
            if equals:
                await self._node.propose(json.dumps([key, value]).encode())
            else:
                await self._node.read()
        except SwarmError as error:
            return f"error: {error}"
        return f"{key}={self._node.machine.get(key)}"


@asynccontextmanager
async def member(id: int, ports: list[int], directory: Path) -> AsyncIterator[Member]:
    """The example's member, run by today's package."""
    founders = {number: f"127.0.0.1:{port}" for number, port in enumerate(ports, 1)}
    disk = FileDirectory.open(directory / str(id))
    log = disk.log(Identity("replicated-dict", str(id)))
    data = runpy.run_path(str(EXAMPLE))["ReplicatedDict"]()
    node = RaftNode(data, log, TcpTransport(founders[id]), id=id, founders=founders)
    async with run_raft(node):
        yield Member(node)
    await disk.aclose()


async def answers(one: Program | Member, command: str, expected: str) -> None:
    """Ask again as long as an election gets in the way."""

    async def is_right() -> bool:
        answer = await one.ask(command)
        assert answer == expected or answer.startswith("error: ")
        return answer == expected

    await until(is_right)


async def test_a_raft_group_is_upgraded_member_by_member(release: Path, tmp_path: Path) -> None:
    """A restarted member loses leadership, so each version leads the other at some point."""
    ports = free_ports(3)
    members: dict[int, Program | Member] = {}
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)

        async def start_old(id: int) -> None:
            example = HERE / release.name / "examples" / EXAMPLE.name
            running = program(release, example, id, "--ports", *ports, "--dir", tmp_path)
            started = members[id] = await lives.begin(id, running)
            assert await started.line() == "ready"

        async def upgrade(id: int) -> None:
            await lives.end(id)
            members[id] = await lives.begin(id, member(id, ports, tmp_path))

        async def all_agree(value: str) -> None:
            for id, one in members.items():
                await answers(one, f"{id}={value}", f"{id}={value}")
            for one in members.values():
                for id in members:
                    await answers(one, str(id), f"{id}={value}")

        async with trio.open_nursery() as starting:
            for id in (1, 2, 3):
                starting.start_soon(start_old, id)
        await all_agree("by the release")
        await upgrade(1)
        await all_agree("one is new, and an old one leads")
        await upgrade(2)
        await lives.end(3)
        await answers(members[1], "3=missed", "3=missed")
        await start_old(3)
        await all_agree("one is old, and a new one leads")
        await upgrade(3)
        await all_agree("all are new")
        await lives.end_all()
