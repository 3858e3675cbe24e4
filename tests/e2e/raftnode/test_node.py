"""RaftNode: members of one process over memory, and three processes over TCP with real disks."""

from __future__ import annotations

import asyncio
import runpy
import signal
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path

import pytest
import trio

from pyswarm.errors import InvalidArgument, Unavailable
from pyswarm.raft import AddMember, PromoteMember, RaftConfig, RemoveMember
from pyswarm.raftnode import MemoryTransport, RaftNode, run_raft
from pyswarm.raftnode.transport import RECONNECT_SECONDS, TcpTransport
from pyswarm.storage import FileDirectory, Identity, MemoryStorage
from support.documented import released_marks, versions
from support.raft_nodes import Log, group, tls_contexts, until
from support.swarms import free_ports

pytestmark = pytest.mark.long

TODAYS, *RELEASED = versions("examples/replicated_dict.py")
OLDER = [pytest.param(one, marks=released_marks(one)) for one in RELEASED]


async def insist(node: RaftNode, command: bytes) -> None:
    """Retry a proposal whose outcome is unknown. On a busy machine, the leader may change."""
    while True:
        try:
            await node.propose(command)
            return
        except Unavailable as error:
            assert error.outcome == "unknown"


@pytest.mark.virtual_time
async def test_any_member_takes_proposals_and_all_apply_them() -> None:
    async with group() as swarm:
        for number, node in enumerate([*swarm.nodes.values()] * 3, 1):
            assert await node.propose(b"%d" % number) == number
        for node in swarm.nodes.values():
            await node.read()
            assert node.machine.commands == [str(number) for number in range(1, 10)]


@pytest.mark.virtual_time
async def test_concurrent_proposals_are_each_applied_once() -> None:
    async with group() as swarm:
        results: list[int] = []

        async def one(node: RaftNode, number: int) -> None:
            results.append(await node.propose(b"%d" % number))

        async with trio.open_nursery() as nursery:
            for number in range(300):
                nursery.start_soon(one, swarm.nodes[number % 3 + 1], number)
        assert sorted(results) == list(range(1, 301))


@pytest.mark.virtual_time
async def test_error_from_apply_reaches_the_proposer() -> None:
    async with group(refusals=InvalidArgument) as swarm:
        for node in swarm.nodes.values():
            with pytest.raises(InvalidArgument, match="refused"):
                await node.propose(b"!")
        assert await swarm.nodes[1].propose(b"x") == 1


@pytest.mark.virtual_time
async def test_a_leader_is_lost_and_comes_back_from_its_disk() -> None:
    async with group() as swarm:
        await swarm.nodes[1].propose(b"before")
        lost = await swarm.leader()
        await swarm.crash(lost.replica.id)
        survivor = next(iter(swarm.nodes.values()))
        try:
            await survivor.propose(b"after")
        except Unavailable as error:  # the proposal was forwarded to the lost leader
            assert error.outcome == "unknown"
            await survivor.propose(b"after")
        assert (await swarm.leader()) is not lost
        back = await swarm.start(lost.replica.id)
        await back.read()
        assert back.machine.commands in (["before", "after"], ["before", "after", "after"])


@pytest.mark.virtual_time
async def test_without_a_majority_nothing_is_accepted() -> None:
    async with group() as swarm:
        leader = await swarm.leader()
        await leader.propose(b"1")
        for id in [id for id in swarm.nodes if id != leader.replica.id]:
            await swarm.crash(id)
        with pytest.raises(Unavailable):
            await leader.propose(b"2", timeout=1.0)
        with pytest.raises(Unavailable):
            await leader.read(timeout=0.2)
        assert leader.machine.commands == ["1"]


@pytest.mark.virtual_time
async def test_snapshots_compact_the_log_and_catch_up_a_lagging_member() -> None:
    async with group(snapshot_entries=20) as swarm:
        leader = await swarm.leader()
        away = next(id for id in swarm.nodes if id != leader.replica.id)
        await swarm.crash(away)
        swarm.disks[away] = MemoryStorage()  # and it has lost its disk: a new member, in effect
        for number in range(700):
            await insist(leader, b"%d" % number)
        leader = await swarm.leader()
        status = leader.status()
        assert status.snapshot_index > 600 and status.first_index > 1
        configuration = await leader.change(AddMember(b"d"))
        id = max(configuration.ids)
        newcomer = await swarm.start(id, address="d")
        await leader.change(PromoteMember(id))  # once it has caught up
        await until(lambda: len(newcomer.machine.commands) >= 700)
        leader = await swarm.leader()
        await leader.change(RemoveMember(away, force=True))
        assert await newcomer.propose(b"new") == len(newcomer.machine.commands) >= 701
        again = MemoryStorage.load(swarm.disks[leader.replica.id])
        assert again.snapshot is not None and again.snapshot.index > 600


@pytest.mark.virtual_time
async def test_leadership_is_handed_over() -> None:
    async with group() as swarm:
        leader = await swarm.leader()
        await leader.propose(b"1")
        other = next(id for id in swarm.nodes if id != leader.replica.id)
        await leader.transfer_leadership(other)
        await until(lambda: swarm.nodes[other].is_leader)
        assert await leader.propose(b"2") == 2


@pytest.mark.virtual_time
async def test_garbage_is_dropped() -> None:
    async with group() as swarm:
        node = swarm.nodes[1]
        for frame in (b"", b"\xff", b"\x93\xa1a\x00\xa1b", b"\x93\xa1a\x02\x01", b"\x01"):
            node.receive((frame,))
        assert await node.propose(b"1") == 1


# -- real sockets, disks and processes


async def test_group_works_over_tls_with_encrypted_storage(tmp_path) -> None:
    server, client = tls_contexts(tmp_path)
    addresses = {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(3), 1)}
    async with AsyncExitStack() as stack:
        nodes = []
        for id, address in addresses.items():
            directory = FileDirectory.open(tmp_path / str(id))
            stack.push_async_callback(directory.aclose)
            transport = TcpTransport(
                address, server_tls=server, client_tls=client, server_hostname="swarm-manager"
            )
            log = directory.log(Identity("group", str(id)))
            node = RaftNode(Log(), log, transport, id=id, founders=addresses, tick_seconds=0.02)
            nodes.append(await stack.enter_async_context(run_raft(node)))
        for number in range(30):
            assert await nodes[number % 3].propose(b"%d" % number) == number + 1
    found = FileDirectory.open(tmp_path / "1").log(Identity("group", "1")).load()
    assert found.hard_state.term > 0 and len(found.entries) >= 25


async def test_a_leader_whose_sockets_close_is_replaced_before_the_election_timeout() -> None:
    addresses = {id: f"127.0.0.1:{port}" for id, port in enumerate(free_ports(3), 1)}
    config = RaftConfig(id=1, election_timeout_ticks=60_000)  # ten minutes
    options = {"founders": addresses, "config": config, "tick_seconds": 0.01}
    first, second, third = (
        RaftNode(Log(), MemoryStorage(), TcpTransport(address), id=id, **options)
        for id, address in addresses.items()
    )
    async with run_raft(second), run_raft(third):
        async with run_raft(first):
            while not first.is_leader:  # the others vote only once all have met
                if first.status().elections == 0:
                    first.replica.campaign()
                await trio.sleep(RECONNECT_SECONDS)
            await until(lambda: second.replica.commit_index == third.replica.commit_index > 1)
            await trio.sleep(2 * RECONNECT_SECONDS)
        await until(lambda: second.is_leader)


class Process:
    """One run of the example."""

    def __init__(self, program: Path, id: int, ports: list[int], directory: Path) -> None:
        command = [sys.executable, str(program), str(id), "--dir", str(directory), "--ports"]
        self.process = subprocess.Popen(
            [*command, *map(str, ports)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        assert self.read() == "ready"

    def read(self) -> str:
        assert self.process.stdout is not None
        return self.process.stdout.readline().strip()

    def say(self, line: str) -> str:
        assert self.process.stdin is not None
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()
        return self.read()

    def end(self, kill: bool = False) -> None:
        if kill:
            self.process.send_signal(signal.SIGKILL)
        self.process.communicate()


@pytest.mark.parametrize("program", [TODAYS, *OLDER])
def test_example_survives_kill_9_of_any_member(program: Path, tmp_path: Path) -> None:
    ports = free_ports(3)
    members = {id: Process(program, id, ports, tmp_path) for id in (1, 2, 3)}
    try:
        assert members[1].say("color=red") == "color=red"
        for victim in (1, 2, 3):
            members[victim].end(kill=True)
            other = victim % 3 + 1
            answer = members[other].say(f"round={victim}")
            if answer.startswith("error"):  # the outcome is unknown, and a retry is harmless
                answer = members[other].say(f"round={victim}")
            assert answer == f"round={victim}"
            members[victim] = Process(program, victim, ports, tmp_path)
            assert members[victim].say("round") == f"round={victim}"
            assert members[victim].say("color") == "color=red"
    finally:
        for member in members.values():
            member.end()


def test_sqlite_example_fetches_a_deleted_database(tmp_path: Path) -> None:
    program, ports = TODAYS.with_name("replicated_sqlite.py"), free_ports(3)
    members = {id: Process(program, id, ports, tmp_path) for id in (1, 2, 3)}

    def execute(id: int, sql: str) -> str:
        answers = (members[id].say(sql) for _ in range(10))  # an election may get in the way
        return next(answer for answer in answers if not answer.startswith("error: raft"))

    try:
        assert execute(1, "CREATE TABLE IF NOT EXISTS t (id PRIMARY KEY, text)") == "0 changed"
        assert execute(2, "DELETE FROM missing") == "error: no such table: missing"
        for number in range(16):  # more than the log keeps
            assert execute(3, f"REPLACE INTO t VALUES ({number}, '{'x' * 2**20}')") == "1 changed"
        members[3].end(kill=True)
        for file in tmp_path.glob("3/db*"):
            file.unlink()
        members[3] = Process(program, 3, ports, tmp_path)
        assert execute(3, "SELECT count(*) FROM t") == "[(16,)]"
        assert (tmp_path / "3/db").stat().st_mode & 0o777 == 0o600
    finally:
        for member in members.values():
            member.end()


def test_a_database_gains_a_member_under_asyncio(tmp_path: Path) -> None:
    database = runpy.run_path(str(TODAYS.with_name("replicated_sqlite.py")))["Database"]
    hub: dict = {}

    @asynccontextmanager
    async def member(id: int, **options):
        (home := tmp_path / str(id)).mkdir()
        with closing(database(home)) as machine:
            parts = machine, MemoryStorage(), MemoryTransport(hub, str(id))
            async with run_raft(RaftNode(*parts, id=id, keep_log_bytes=1, **options)) as node:
                yield node

    async def main() -> None:
        async with member(1, founders={1: "1"}) as first:
            assert (await first.leadership()).leader == 1
            await first.propose(b"CREATE TABLE t AS SELECT 7")
            async with member(await first.add_member("2")) as second:
                assert (await second.promote(2, timeout=60)).voters == (1, 2)
                await second.read(timeout=60)
                assert second.machine.db.execute("SELECT * FROM t").fetchall() == [(7,)]
                assert second.metrics().snapshots_installed

    asyncio.run(main())


def test_invalid_addresses_are_rejected() -> None:
    for address in ("", "host", "host:", ":1", "host:x", "host:70000", "host:²"):
        with pytest.raises(InvalidArgument):
            TcpTransport(address)
