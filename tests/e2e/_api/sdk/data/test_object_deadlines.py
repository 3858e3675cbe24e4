"""Fixed deadlines, renewals by name, and expiry across restarts."""

from datetime import UTC, datetime

import pytest
import trio

from pyswarm import (
    AlreadyExists,
    Cluster,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    PermissionDenied,
)
from pyswarm._api.sdk.backends.local.backup import restore
from pyswarm._core.node.coordination import expiry
from pyswarm.model.requests import RequestScope
from pyswarm.testing import LocalSwarm
from support.credentials import Report, manager_and_task
from support.held_objects import Member, Session, names, one_node


async def test_only_a_keyword_changes_a_deadline_and_watches_report_that():
    async with one_node() as (swarm, cluster, members), members.cache() as cache:
        end = round(cluster.now()) + 10
        async with cluster.transaction() as tx:
            for name in "kept", "later", "leased", "permanent":
                tx.objects(Member).create(
                    name, Member(), expires_at=datetime.fromtimestamp(end, UTC)
                )
        await members.create("fixed", Member(), ttl=60)
        async with members.watch(name="later") as changes:
            await swarm.advance(5)
            await (kept := await members.get("kept")).update(Member(1))
            assert kept.expires_at == end
            await members.apply("later", Member(), expires_at=end + 5)
            await members.renew("leased", ttl=60)
            await members.apply("permanent", Member(), ttl=None)
            await (await members.get("fixed")).update(expires_at=end)
            await swarm.advance(end - cluster.now() - 0.01)
            assert len(cache) == len(await members.list()) == 5
            await swarm.advance(0.02)
            assert [*cache] == await names(members) == ["later", "leased", "permanent"]
            seen = [await anext(changes) for _ in range(3)]
            assert [one.action for one in seen] == ["create", "update", "remove"]
            assert cluster.now() == pytest.approx(end + 5, abs=0.1)


async def test_an_overdue_object_is_gone_before_the_leader_removes_it(monkeypatch):
    monkeypatch.setattr(expiry, "expire_at_deadline", lambda tx, id, now: None)
    async with one_node() as (_, cluster, members):
        old = await members.create("a", Member(), labels={"k": "v"}, expires_at=cluster.now() - 1)
        await members.create("b", Member())
        for call in (
            old.refresh,
            old.remove,
            lambda: old.update(ttl=None),
            lambda: old.wait_for(bool),
            lambda: members.get("a"),
            lambda: members.renew("a", ttl=5),
        ):
            with pytest.raises(NotFound):
                await call()
        assert await members.list(limit=1) == await members.list() == [await members.get("b")]
        new = await members.apply("a", Member())
        assert new != old and new.expires_at is None and not new.labels


async def test_a_deadline_needs_no_quorum_and_outlasts_a_restart():
    async with LocalSwarm(2, 0, virtual_time=True) as swarm:
        cluster, other = swarm.managers
        sessions, began = cluster.objects(Session), cluster.now()
        for seconds in 5, 20, 60:
            await sessions.create(str(seconds), Session(), expires_at=began + seconds)
        async with sessions.cache() as cache:
            assert cache["5"] == cache.snapshot()["5"]
            lost = [await swarm.crash(other)]
            await swarm.advance(6)
            assert cache.get("5") is None and "5" not in cache and [*cache] == ["20", "60"]
            assert await sessions.get("5", stale=True, default=None) is None
        lost.append(await swarm.crash(cluster))
        await swarm.advance(20)
        for name in lost:
            await swarm.restart(name, wait=False)
        [left] = await (await swarm.leader()).objects(Session).list()
        assert left.expires_at == began + 60


async def test_a_cache_recovers_from_a_clock_that_was_ahead(monkeypatch):
    async with one_node() as (_, cluster, members):
        await members.create("a", Member(), expires_at=cluster.now() + 60)
        async with members.cache() as cache:
            with monkeypatch.context() as patch:
                patch.setattr(cache._contents, "_now", lambda: cluster.now() + 3600)
                assert not cache
            assert cache.get("a") == Member() and cache.status("a") == {}


async def test_an_expired_object_is_hidden_while_its_finalizer_runs():
    may_finish, finalized = trio.Event(), []

    async def reconcile(member, cluster):
        return None

    async def finalize(member, cluster):
        await may_finish.wait()
        await member.refresh()
        finalized.append(member.name)

    async with (
        one_node() as (swarm, cluster, members),
        cluster.controller(Member, reconcile, finalize=finalize),
        members.cache() as cache,
    ):
        await members.create("a", Member(), expires_at=cluster.now() + 2)
        await swarm.advance(3)
        assert not (cache or await members.list() or await members.get("a", default=None))
        with pytest.raises(AlreadyExists):
            await members.create("a", Member())
        with pytest.raises(FailedPrecondition, match="being removed"):
            await members.apply("a", Member())
        may_finish.set()
        await swarm.advance(1)
        assert finalized == ["a"] and await members.create("a", Member())


async def test_an_invalid_deadline_is_refused():
    async with one_node() as (_, cluster, members):
        now, naive = cluster.now(), datetime.fromisoformat("2030-01-01")
        for invalid in 0, 3600, 1000 * now, 10**400, float("nan"), True, "soon", naive:
            with pytest.raises(InvalidArgument, match="expires_at"):
                await members.apply("a", Member(), expires_at=invalid)
        with pytest.raises(InvalidArgument, match="both"):
            await members.create("a", Member(), ttl=5, expires_at=now + 5)
        assert await members.list() == []


async def test_a_deadline_removes_only_what_its_writer_may_remove():
    async with manager_and_task() as (_, cluster, limited):
        reports, end = limited.objects(Report), cluster.now() + 60

        def owned_by(owner):
            return Cluster(cluster._backend.scoped(RequestScope(owner=owner.id))).configs

        await owned_by(owner := await reports.create("eu-1", Report())).create("a", b"x")
        for write in (
            lambda: owner.update(expires_at=end),
            lambda: reports.apply("eu-1", Report(), expires_at=end),
            lambda: reports.renew("eu-1", expires_at=end),
            lambda: reports.renew("eu-1", ttl=1),
            lambda: reports.remove_all(prefix="eu-"),
        ):
            with pytest.raises(PermissionDenied, match="owns a config"):
                await write()
        with pytest.raises(PermissionDenied, match="cannot own"):
            await owned_by(await reports.create("eu-2", Report(), expires_at=end)).create("b", b"x")


async def test_renew_restarts_a_ttl_and_changes_nothing_else():
    async with one_node() as (swarm, cluster, members):
        first = await members.create("a", Member(1), ttl=5)
        await members.create("fixed", Member(), expires_at=cluster.now() + 60)
        for _ in range(2):
            await swarm.advance(4)
            renewed = await members.renew("a")
        assert (renewed.spec, renewed.version) == (Member(1), first.version)
        await swarm.advance(5.1)
        with pytest.raises(NotFound):
            await members.renew("a")
        with pytest.raises(FailedPrecondition, match="no ttl"):
            await members.renew("fixed")


async def test_restarts_leave_time_to_renew_but_do_not_keep_an_object():
    async with one_node() as (swarm, cluster, members):
        for name in "renewed", "abandoned":
            await members.create(name, Member(), ttl=10)
        await swarm.advance(8)
        counts = []
        for _ in range(3):
            name = await swarm.crash(cluster)
            await swarm.advance(60)
            members = (cluster := await swarm.restart(name)).objects(Member)
            await members.renew("renewed")
            await swarm.advance(4)
            counts.append(len(await members.list()))
        assert counts == [2, 2, 1]


@pytest.mark.long
async def test_a_restore_keeps_names_and_deadlines_and_refuses_older_handles(tmp_path):
    async with Cluster.init(state_dir=tmp_path / "old") as cluster:
        sessions, end = cluster.objects(Session), cluster.now() + 3600
        await sessions.create("a", Session(), ttl=3600)
    async with Cluster.open(tmp_path / "old") as cluster:
        mine = await cluster.objects(Session).create("A", Session(), expires_at=end)
        assert (await cluster.swarm()).restarts
        await cluster.backup(tmp_path / "backup")
        await mine.update(Session("lost"))
    await restore(tmp_path / "backup", tmp_path / "new")
    async with Cluster.open(tmp_path / "new") as cluster:
        sessions = cluster.objects(Session)
        theirs = await sessions.apply("A", Session("theirs"), expires_at=end)
        assert (theirs.generation, theirs.expires_at) == (mine.generation, end)
        # The backup may lack a renewal, so the ttl has started over.
        timers = cluster._backend.node.machine.manager.leadership.timers
        assert not (await cluster.swarm()).restarts and not timers._survivors
        mine = sessions._wrap(mine._resource)  # as in a client that has reconnected
        for call in mine.update, lambda: mine.remove(if_unchanged=True):
            with pytest.raises(OutOfSequence):
                await call()
        for action in "update", "remove":
            with pytest.raises(OutOfSequence):
                async with cluster.transaction() as tx:
                    getattr(tx.objects(Session), action)(mine)
        assert await names(sessions) == ["a", "A"]
