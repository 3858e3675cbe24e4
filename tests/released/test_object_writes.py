"""Today's writes of objects, with a daemon or a manager of the last release without a ttl."""

import pytest
import trio

import pyswarm
from released.stored import options
from support.held_objects import Member
from support.mixed_versions import PEER, Lives, Upgrade, program, release as release
from support.swarms import WAIT_S


@pytest.mark.long
@pytest.mark.parametrize("release", ["bd098373"], indirect=True)
async def test_an_older_daemon_takes_conditional_writes_but_no_ttl(release, tmp_path) -> None:
    async with program(release, PEER, "daemon", tmp_path) as server:
        assert await server.line() == "ready"
        async with pyswarm.Daemon.connect(tmp_path / "control.sock") as old:
            await old.init()
            await check_writes(old.cluster, "ttl needs pyswarm 1")


@pytest.mark.long
@pytest.mark.parametrize("release", ["bd098373"], indirect=True)
async def test_an_older_leader_takes_conditional_writes_but_no_ttl(release, tmp_path) -> None:
    async with trio.open_nursery() as nursery:
        swarm = Upgrade(tmp_path, release, lives := Lives(nursery))
        addr = await swarm.start("a")
        token = await swarm.managers["a"].ask("token manager")
        joins = pyswarm.Cluster.join([addr], token, **options("127.0.0.1:0", "b"))
        cluster = await lives.begin("b", joins)
        await cluster.wait_ready(timeout=WAIT_S)
        await check_writes(cluster, "ttl is not known to all managers")
        await lives.end_all()


async def check_writes(cluster: pyswarm.Cluster, refusal: str) -> None:
    members = cluster.objects(Member)
    first = await members.create("a", Member())

    async def in_transaction(write) -> None:
        async with cluster.transaction() as tx:
            write(tx.objects(Member))

    for write in (
        lambda: members.create("b", Member(), ttl=5),
        lambda: members.apply("a", Member(), ttl=5),
        lambda: first.update(ttl=5),
        lambda: in_transaction(lambda writes: writes.create("b", Member(), ttl=5)),
    ):
        with pytest.raises(pyswarm.FailedPrecondition, match=refusal):
            await write()
    await in_transaction(lambda writes: writes.update(first))
    second = await members.apply("a", Member(1), if_version=first.version)
    with pytest.raises(pyswarm.OutOfSequence):
        await in_transaction(lambda writes: writes.update(first))
    await members.remove("a", if_version=second.version)
    assert await members.list() == []
