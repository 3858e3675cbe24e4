"""A running node from before 1.5 is refused, and the attempt leaves the old swarm as it was."""

from __future__ import annotations

import json
from functools import partial

import pytest
import trio

from pyswarm import Cluster, FailedPrecondition, SwarmError
from pyswarm.model.encoding.formats import OLDEST_FORMAT
from released.releases import FORMATS, OLDER, package_of
from released.stored import FORM_SECRET, options
from support.mixed_versions import RELEASED, Lives, Upgrade, program, raft_member
from support.swarms import WAIT_S, free_ports, until

pytestmark = pytest.mark.long

REFUSAL = r"before pyswarm 1\.5.* through 1\.5, or stop all nodes first"


def releases(first_format=1):
    """Run a test with 1.4, and before a release also with the earlier ones."""
    commits = [
        pytest.param(commit, marks=() if commit == OLDER[-1] else pytest.mark.release)
        for commit in OLDER
        if FORMATS[commit] >= first_format
    ]
    return pytest.mark.parametrize("commit", commits)


async def run_until_refused(opening):
    with pytest.raises(SwarmError, match=REFUSAL):
        async with opening as cluster:
            await cluster.wait_ready(timeout=WAIT_S)


@releases(first_format=5)  # the earlier ones cannot read the start that a manager records
async def test_a_node_that_starts_beside_older_managers_stops_and_can_go_back(
    commit, tmp_path, tmp_path_factory
):
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        swarm = Upgrade(tmp_path, package_of(commit, tmp_path_factory), lives)
        await swarm.found(worker="w")
        await swarm.managers["a"].ask("fill w")  # each node gets tasks on its disk
        stored = await swarm.managers["a"].ask("facts")

        for name in "wba":  # the last one is the leader
            await swarm.stop(name)
            await run_until_refused(swarm.opening(name))
            await swarm.start(name)
            await swarm.leader()
            await swarm.managers["a" if name == "w" else name].ask("ready")

        # Without a quorum, the new manager's vote and that of one old manager would be enough.
        await swarm.stop("a")
        await swarm.stop("b")
        await run_until_refused(swarm.opening("a"))
        await swarm.start("a")
        await swarm.managers["a"].ask("ready")
        assert await swarm.managers["a"].ask("facts") == stored
        await lives.end_all()


@releases()
async def test_a_manager_that_was_not_upgraded_is_kept_out_and_keeps_its_disk(
    commit, tmp_path, tmp_path_factory, caplog
):
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        swarm = Upgrade(tmp_path, package_of(commit, tmp_path_factory), lives)
        await swarm.found()
        await swarm.all_work()
        await swarm.stop_all()
        async with trio.open_nursery() as starting:
            for name in "ab":
                starting.start_soon(partial(swarm.start, name, is_new=True))
        cluster = swarm.managers["a"].cluster
        await cluster.wait_ready(timeout=WAIT_S)
        await swarm.all_work()

        await swarm.start("c")
        await until(lambda: "node c runs a release before pyswarm 1.5" in caplog.text)
        await swarm.managers["a"].create("beside")

        async def names_the_remedy():
            return "so upgrade or remove it" in str((await cluster.health()).problems)

        if FORMATS[commit] >= 4:  # earlier releases report no version
            await until(names_the_remedy)
        await swarm.stop("c")
        await swarm.start("c")  # its release still opens the disk
        await swarm.stop("c")

        await swarm.start("c", is_new=True)
        await swarm.managers["c"].cluster.wait_ready(timeout=WAIT_S)
        assert await swarm.managers["c"].services() == ["beside", *swarm.made]
        await lives.end_all()


@releases(first_format=2)  # the first release does not answer a join
@pytest.mark.parametrize("role", ["worker", "manager"])
async def test_a_new_node_cannot_join_an_older_swarm(commit, role, tmp_path, tmp_path_factory):
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        swarm = Upgrade(tmp_path, package_of(commit, tmp_path_factory), lives)
        remote = await swarm.start("a")
        token = await swarm.managers["a"].ask(f"token {role}")
        await run_until_refused(Cluster.join([remote], token, **options("127.0.0.1:0", "new")))
        await swarm.all_work()
        assert await swarm.managers["a"].ask("state new") != "ready" or FORMATS[commit] < 4
        await lives.end_all()


@releases()
async def test_an_older_node_cannot_join(commit, tmp_path, tmp_path_factory, capfd):
    async with Cluster.init(**options("127.0.0.1:0", "new")) as cluster:
        token = await cluster.join_token("worker")
        words = RELEASED / "member.py", tmp_path / "old", "127.0.0.1:0", cluster.addr, token
        async with program(package_of(commit, tmp_path_factory), *words) as old:
            with pytest.raises(AssertionError, match="the process has ended"):
                await old.line()
        assert "through 1.5, or stop all nodes first" in capfd.readouterr().err
        assert len(await cluster.nodes.list()) == 1


@releases(first_format=3)
async def test_replicas_are_refused_in_a_rolling_upgrade_and_open_after_a_full_stop(
    commit, tmp_path, tmp_path_factory
):
    package = package_of(commit, tmp_path_factory)
    peers = [f"127.0.0.1:{port}" for port in free_ports(3)]

    def old(number):
        words = RELEASED / "member.py", tmp_path / str(number), peers[number], "--form", *peers
        return program(package, *words)

    def new(number, state):
        given = {"peers": peers, "secret": FORM_SECRET, **options(peers[number], str(number))}
        return Cluster.form(state, timeout=WAIT_S, **given)

    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        replicas = [await lives.begin(number, old(number)) for number in range(3)]
        for replica in replicas:
            await replica.line()
        await replicas[0].ask("create before")
        nodes = await replicas[0].ask("nodes")
        await lives.end(2)
        for state in (tmp_path / "2", None):
            with pytest.raises(FailedPrecondition, match=REFUSAL):
                async with new(2, state):
                    pass
        back = await lives.begin(2, old(2))
        await back.line()
        assert await back.ask("nodes") == nodes
        await lives.end_all()

        upgraded = {}

        async def start(number):
            upgraded[number] = await lives.begin(number, new(number, tmp_path / str(number)))

        async with trio.open_nursery() as starting:
            for number in (0, 1):
                starting.start_soon(start, number)
        await start(2)
        assert sorted(node.id for node in await upgraded[2].nodes.list()) == json.loads(nodes)
        assert [service.name for service in await upgraded[2].services.list()] == ["before"]
        assert (await upgraded[2].status()).format == OLDEST_FORMAT
        await lives.end_all()


OLD_MEMBER = """
import sys, trio
from unittest.mock import Mock
from pyswarm.raftnode import RaftNode, TcpTransport, run_raft
from pyswarm.storage import MemoryStorage

async def main():
    founders = {id: f"127.0.0.1:{port}" for id, port in enumerate(sys.argv[1:], 1)}
    node = RaftNode(Mock(), MemoryStorage(), TcpTransport(founders[2]), id=2, founders=founders)
    async with run_raft(node):
        await trio.sleep_forever()

trio.run(main)
"""


async def test_a_raft_member_of_1_0_is_refused(tmp_path, tmp_path_factory):
    package, ports = package_of("1741a440", tmp_path_factory), free_ports(3)
    async with program(package, "-c", OLD_MEMBER, *ports), raft_member(1, ports, tmp_path) as node:
        await until(lambda: bool(node.refused))
        with pytest.raises(FailedPrecondition, match=REFUSAL):
            raise node.refused[f"127.0.0.1:{ports[1]}"]
        assert node.leader is None
