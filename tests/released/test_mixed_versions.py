"""The previous release and today's package in one swarm, and in one Raft group."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import trio

from pyswarm import Cluster
from pyswarm.errors import FailedPrecondition, InvalidArgument, SwarmError
from pyswarm.raftnode import RaftNode
from released.member import change_services
from released.releases import FORMATS, NEWEST
from released.stored import options
from support.mixed_versions import (
    RELEASED,
    Lives,
    NewManager,
    Program,
    Upgrade,
    program,
    raft_member,
    release as release,
)
from support.object_caches import Flag
from support.swarms import free_ports, until

pytestmark = pytest.mark.long


# -- a swarm


async def apply_objects(manager: NewManager, name: str) -> None:
    """Check that ``apply`` works without a newer format."""
    for value in 1, 2, 2:
        assert (await manager.cluster.objects(Flag).apply(name, Flag(value))).generation == value
    assert await manager.format() == FORMATS[NEWEST]


async def change_a_job(manager: NewManager, name: str) -> None:
    """Check that settings repeat no job, although the leader follows the rule of format 12."""
    cluster, options = manager.cluster, {"image": "finisher", "mode": "replicated-job"}
    await cluster.secrets.create(name, b"1")
    job = await cluster.services.create(name, **options, replicas=0, secrets=[name])
    await job.scale(2).wait_converged(check=True)
    run = job.job_status.iteration
    await cluster.services.apply(name, **options, replicas=2, secrets=[name], labels={"a": "b"})
    await job.rollback()
    await cluster.secrets.rotate(name, b"2")
    with pytest.raises(InvalidArgument, match="cannot continue with 1 of its 2 replicas"):
        await job.scale(1)
    assert (await job.refresh()).job_status.iteration == run
    await job.update(force=True)
    with pytest.raises(FailedPrecondition, match="a rollback would run job"):
        await job.rollback()
    assert (job.job_status.iteration, await manager.format()) == (run + 1, FORMATS[NEWEST])
    await job.remove()


async def test_a_swarm_is_upgraded_manager_by_manager(release: Path, tmp_path: Path) -> None:
    """Each version leads the other and forwards requests to it, and no write is lost."""
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        swarm = Upgrade(tmp_path, release, lives)
        await swarm.found()
        worker = await swarm.managers["a"].ask("token worker")
        remote = await swarm.managers["a"].ask("addr")
        joins = Cluster.join([remote], worker, **options("127.0.0.1:0", "new-worker"))
        await lives.begin("new-worker", joins)
        await swarm.all_work()
        first = await swarm.leader()
        second, third = [name for name in "abc" if name != first]

        await swarm.stop(second)
        await swarm.start(second, is_new=True)
        assert await swarm.leader() == first  # a new one follows an old one
        await apply_objects(swarm.managers[second], "under an old leader")
        await change_a_job(swarm.managers[second], "mixed")
        await change_services(swarm.managers[second].cluster, "from-new")
        await swarm.all_work()

        await swarm.stop(first)
        await swarm.start(first, is_new=True)
        if await swarm.leader() == third:
            await swarm.stop(third)
            await swarm.leader()
            await swarm.start(third)
        assert await swarm.leader() != third  # and an old one a new one
        await swarm.managers[third].ask("change from-old")
        assert await swarm.managers[second].format() == FORMATS[NEWEST]
        await swarm.all_work()

        await swarm.stop(third)
        await swarm.start(third, is_new=True)
        await swarm.all_work()
        await apply_objects(swarm.managers[third], "before the move")
        await change_a_job(swarm.managers[third], "upgraded")
        program_of_old = (RELEASED / "member.py", tmp_path / "old-worker", "127.0.0.1:0")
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
            example = RELEASED / release.name / "examples" / "replicated_dict.py"
            running = program(release, example, id, "--ports", *ports, "--dir", tmp_path)
            started = members[id] = await lives.begin(id, running)
            assert await started.line() == "ready"

        async def upgrade(id: int) -> None:
            await lives.end(id)
            members[id] = Member(await lives.begin(id, raft_member(id, ports, tmp_path)))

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
        for id in (1, 2):
            await lives.end(id)
            await start_old(id)
        await all_agree("two have gone back")
        await lives.end_all()
