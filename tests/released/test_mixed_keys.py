"""Case-sensitive kinds, deadlines and selectors, beside a manager or a client of 1.0."""

import pytest
import trio

import pyswarm
from released.stored import options
from support.calling_styles import daemon
from support.held_objects import Member, Session, names
from support.mixed_versions import PEER, Lives, Upgrade, program, release as release
from support.swarms import WAIT_S

pytestmark = [pytest.mark.long, pytest.mark.parametrize("release", ["1741a440"], indirect=True)]

CLIENT = """
import dataclasses, sys, pyswarm.blocking
Member = dataclasses.make_dataclass("Member", [("load", int, 0)])
with pyswarm.blocking.Cluster.connect(sys.argv[1]) as cluster:
    sessions, members = cluster.objects(Member, kind="Session"), cluster.objects(Member)
    for call in (
        lambda: sessions.get("AB"),
        lambda: sessions.apply("ab ", Member()),
        lambda: sessions.create("new", Member()),
        lambda: sessions.remove("AB"),
        lambda: sessions.cache().start(),
        sessions.list,
    ):
        try:
            sys.exit(f"the call returned {call()}")
        except pyswarm.FailedPrecondition as error:
            assert "case-sensitive" in str(error)
    print(members.apply("a", Member(1)).expires_at, flush=True)
"""


async def test_an_older_client_cannot_merge_names_and_keeps_a_deadline(release, tmp_path):
    socket = tmp_path / "control.sock"
    async with daemon(tmp_path), pyswarm.Cluster.connect(socket) as cluster:
        for name in "ab", "AB":
            await cluster.objects(Session).create(name, Session(name))
        await cluster.objects(Member).create("a", Member(), expires_at=(end := cluster.now() + 900))
        async with program(release, "-c", CLIENT, socket) as client:
            assert await client.line() == str(end)
        assert [one.spec.user for one in await cluster.objects(Session).list()] == ["ab", "AB"]


async def test_an_older_daemon_refuses_what_it_lacks(release, tmp_path):
    async with program(release, PEER, "daemon", tmp_path) as server:
        assert await server.line() == "ready"
        async with pyswarm.Daemon.connect(tmp_path / "control.sock") as old:
            await old.init()
            await check_writes(old.cluster, r"needs pyswarm 1\.1")


async def test_an_older_leader_refuses_what_it_lacks(release, tmp_path):
    async with trio.open_nursery() as nursery:
        swarm = Upgrade(tmp_path, release, lives := Lives(nursery))
        addr = await swarm.start("a")
        token = await swarm.managers["a"].ask("token manager")
        joins = pyswarm.Cluster.join([addr], token, **options("127.0.0.1:0", "b"))
        cluster = await lives.begin("b", joins)
        await cluster.wait_ready(timeout=WAIT_S)
        await check_writes(cluster, r"(case_sensitive|deadline|renew\(\)) is not known to all")
        assert await cluster.objects(Member).remove_all(prefix="a") == 1
        await lives.end_all()


async def check_writes(cluster, refusal):
    members, sessions, end = cluster.objects(Member), cluster.objects(Session), cluster.now() + 900
    first = await members.create("a", Member(), labels={"team": "shop"}, ttl=900)

    async def in_transaction():
        async with cluster.transaction() as tx:
            tx.objects(Session).create("A", Session())

    for write in (
        in_transaction,
        lambda: sessions.apply("A", Session()),
        lambda: members.apply("b", Member(), expires_at=end),
        lambda: first.update(expires_at=end),
        lambda: members.renew("a"),
    ):
        with pytest.raises(pyswarm.FailedPrecondition, match=refusal):
            await write()
    await members.apply("a", Member(1), if_version=first.version)
    assert await members.list(label="team in (shop,mail)") == [first]
    assert await names(members) == ["a"]
