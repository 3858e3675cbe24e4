"""Objects with a ``ttl``, and writes that depend on a version."""

from dataclasses import dataclass, replace
from functools import partial

import pytest
import trio
import trio.testing

import pyswarm
from pyswarm import (
    Cluster,
    FailedPrecondition,
    InvalidArgument,
    LeaseLost,
    NotFound,
    OutOfSequence,
    PermissionDenied,
)
from pyswarm._api.sdk.backends.local.backup import restore
from pyswarm._api.sdk.data.object_arguments import Expiry
from pyswarm._api.sdk.object_requests import ObjectRequests
from pyswarm._core.node import leadership
from pyswarm._core.node.coordination import expiry
from pyswarm._core.node.coordination.object_watch import ObjectMirror
from pyswarm._runtime.callers import client_format
from pyswarm._runtime.request_ids import repeatable
from pyswarm.model.requests import RequestScope
from pyswarm.testing import LocalSwarm
from support.credentials import Report, manager_and_task
from support.format_versions import found_swarms_in
from support.held_objects import Member, names, one_node
from support.limits import lower
from support.state_quota import fill, small_swarm


@dataclass
class Part:
    pass


def controller_of(cluster, owner):
    return Cluster(cluster._backend.scoped(RequestScope(owner=owner.id)))


@pytest.mark.parametrize("lifetime", ["ttl", "expires_at"])
async def test_a_write_without_a_lifetime_extends_nothing(lifetime):
    async with one_node() as (swarm, cluster, members):
        given = {"ttl": 30} if lifetime == "ttl" else {"expires_at": cluster.now() + 30}
        one = await members.create("a", Member(), **given)
        end = one.expires_at
        await swarm.advance(20)
        await one.update(Member())
        await one.update(Member(1))
        await one.update(labels={"zone": "b"})
        one = await members.apply("a", Member(2), if_version=one.version)
        async with cluster.transaction() as tx:
            tx.objects(Member).update(one, Member(3))
        for spec in Member(3), Member(4):
            with pytest.raises(FailedPrecondition, match="would create a permanent object"):
                await members.apply("a", spec)
        await one.refresh()
        assert (one.spec, one.expires_at) == (Member(3), end)
        await swarm.advance(10.1)
        assert await names(members) == []


async def test_the_leader_refuses_an_apply_whose_sender_has_not_seen_the_lifetime():
    async with LocalSwarm(3, 0, virtual_time=True) as swarm:
        members = (await swarm.leader()).objects(Member)
        await members.create("a", Member())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(members.renew, "a", ttl=30))
            await trio.testing.wait_all_tasks_blocked()
            with pytest.raises(FailedPrecondition, match="would create a permanent object"):
                await members.apply("a", Member(1))


async def test_an_update_without_arguments_does_not_pass_for_a_renewal():
    async with one_node() as (_, _, members):
        with pytest.raises(InvalidArgument, match="does not renew"):
            await (await members.create("a", Member(), ttl=30)).update()


@pytest.mark.parametrize("old", ["client", "swarm"])
async def test_every_write_renews_for_a_client_or_a_swarm_of_1_5(old, monkeypatch):
    found_swarms_in(monkeypatch, 12 if old == "swarm" else 13)
    async with one_node() as (swarm, cluster, members):
        one = await members.create("a", Member(), ttl=30)
        await swarm.advance(20)
        token = client_format.set(12 if old == "client" else 13)
        await one.update(Member(1))
        client_format.reset(token)
        assert one.expires_at == pytest.approx(cluster.now() + 30, abs=0.1)


async def test_an_object_expires_one_ttl_after_its_last_renewal():
    async with one_node() as (swarm, cluster, members):
        events = cluster.events(kinds=["resource"])
        one = await members.create("a", Member(), ttl="30s")
        assert one.expires_at == pytest.approx(cluster.now() + 30, abs=0.1)
        for write in (
            lambda: members.apply("a", Member(), ttl=30),
            lambda: members.apply("a", Member(), ttl=30, if_version=one.version),
            lambda: members.renew("a"),
            lambda: one.update(Member(1), ttl=30),
            lambda: one.update(labels={"zone": "b"}, ttl=30),
        ):
            await swarm.advance(29)
            await write()
        await swarm.advance(29.9)
        assert (await members.get("a")).expires_at == one.expires_at
        await swarm.advance(0.2)
        assert await names(members) == []
        seen = await events.take(10)
        assert [event.action for event in seen] == ["create", "update", "update", "remove"]
        assert "not renewed within its ttl of 30 s" in str(seen[-1])
        with pytest.raises(NotFound):
            await members.apply("a", Member(), ttl=30, if_version=one.version)
        assert await names(members) == []


async def test_a_ttl_can_be_added_shortened_and_ended():
    async with one_node() as (swarm, _, members):
        added = await members.create("added", Member())
        assert added.expires_at is None
        assert (await members.apply("added", Member(), ttl=5)).version == added.version
        await (await members.create("shortened", Member(), ttl="1h")).update(ttl=5)
        await members.apply("ended", Member(), ttl=5)
        assert (await members.apply("ended", Member(), ttl=None)).expires_at is None
        await members.create("again", Member(), ttl=5)
        await members.remove("again")
        await members.create("again", Member())
        await swarm.advance(6)
        assert await names(members) == ["ended", "again"]


@pytest.mark.parametrize(
    "ttl",
    [
        0,
        -1,
        "0s",
        "soon",
        True,
        float("nan"),
        float("inf"),
        1.8e9,
        pytest.param(10**400, id="huge"),
    ],
)
async def test_an_invalid_ttl_is_refused(ttl):
    async with one_node() as (_, _, members):
        kept = await members.create("kept", Member())
        for write in members.create, members.apply:
            with pytest.raises(InvalidArgument, match="ttl"):
                await write("new", Member(), ttl=ttl)
        with pytest.raises(InvalidArgument):
            await kept.update(Member(1), ttl=ttl)
        assert [one.spec for one in await members.list()] == [Member()]


async def test_a_held_object_can_neither_expire_nor_become_permanent():
    async with one_node() as (swarm, _, members), members.hold("a", Member(), ttl=10) as held:
        for write in (
            lambda: held.update(ttl=2),
            lambda: members.apply("a", Member(1), ttl=2),
            lambda: held.update(Member(2), ttl=None),
            lambda: members.apply("a", Member(), ttl=None),
            lambda: members.renew("a", expires_at=held.created_at + 2),
        ):
            with pytest.raises(FailedPrecondition, match="Member a is held"):
                await write()
        await held.update(Member(2))
        await swarm.advance(3)
        assert held.is_held


async def test_an_apply_that_could_outlast_a_hold_is_refused():
    async with one_node() as (_, _, members), members.hold("a", Member()) as held:
        for spec in Member(), Member(1):
            with pytest.raises(FailedPrecondition, match="would create a permanent object"):
                await members.apply("a", spec)
        await members.apply("a", Member(2), if_version=held.version)
        owned = await members.get("a")
        assert (owned.spec, owned.owner) == (Member(2), held.owner)


async def test_watches_caches_controllers_and_admission_do_not_see_a_renewal():
    calls = []

    async def reconcile(member, cluster):
        calls.append("reconcile")
        await cluster.objects(Part).apply("part", Part(), ttl=20)
        return {"is_ready": True}

    def admit(spec, request):
        calls.append("admit")

    async with (
        one_node(admission=[pyswarm.admit(Member, admit)]) as (swarm, cluster, members),
        cluster.controller(Member, reconcile),
        members.cache() as cache,
    ):
        await members.create("a", Member(), ttl=10)
        await swarm.advance(2)
        before, calls[:] = await members.get("a"), []
        async with members.watch() as changes:
            assert (await anext(changes)).version == before.version
            for _ in range(5):
                await swarm.advance(6)
                renewed = await members.apply("a", Member(), ttl=10, if_version=before.version)
                await cluster.objects(Part).apply("part", Part(), ttl=20)
            assert calls == []
            assert renewed.expires_at > before.expires_at + 30
            assert renewed.to_dict() == before.to_dict() | {"expires_at": renewed.expires_at}
            await cache.sync()
            assert dict(cache) == {"a": Member()}
            changed = await members.apply("a", Member(1), ttl=10)
            assert (await anext(changes)).version == changed.version > before.version

        mirror = ObjectMirror()  # a watch that lists the objects again
        mirror.apply(("put", before._resource))
        assert mirror.apply(("put", renewed._resource)) == []


async def test_a_write_that_admission_makes_equal_only_renews():
    admission = [pyswarm.admit(Member, lambda spec, request: replace(spec, load=1))]
    async with one_node(admission=admission) as (swarm, _, members):
        first = await members.create("a", Member(), ttl=10)
        await swarm.advance(5)
        again = await members.apply("a", Member(), ttl=10)
        assert (again.version, again.expires_at > first.expires_at) == (first.version, True)


async def test_a_status_changes_the_version_and_does_not_renew():
    async def reconcile(member, cluster):
        return {"is_ready": True}

    async with one_node() as (swarm, cluster, members):
        await members.create("a", Member(), ttl=10)
        renewed = await members.renew("a")
        await swarm.advance(5)
        async with cluster.controller(Member, reconcile):
            await swarm.advance(4)
            current = await members.get("a")
            assert current.status and current.version > renewed.version
            await swarm.advance(1.1)
            assert await names(members) == []


async def test_an_expired_object_waits_for_its_finalizer_and_takes_what_it_owns():
    may_finish = trio.Event()

    async def reconcile(member, cluster):
        if not await cluster.configs.list():
            await cluster.configs.create("route", b"x")

    async def finalize(member, cluster):
        await may_finish.wait()

    async with (
        one_node() as (swarm, cluster, members),
        cluster.controller(Member, reconcile, finalize=finalize),
    ):
        await members.create("a", Member(), ttl=5)
        await swarm.advance(20)
        assert (await members.get("a")).pending_delete and await cluster.configs.list()
        with pytest.raises(FailedPrecondition, match="is being removed"):
            await members.apply("a", Member(), ttl=5)
        may_finish.set()
        await swarm.advance(1)
        assert await members.list() == await cluster.configs.list() == []


async def test_a_transaction_sets_and_renews_a_ttl_but_its_check_does_not():
    async with one_node() as (swarm, cluster, members):
        async with cluster.transaction() as tx:
            for name in "checked", "renewed", "ended":
                tx.objects(Member).create(name, Member(), ttl=10)
        checked, renewed, ended = await members.list()
        await swarm.advance(6)
        async with cluster.transaction() as tx:
            tx.objects(Member).update(checked)
            tx.objects(Member).update(renewed, ttl=10)
            tx.objects(Member).update(ended, ttl=None)
        await swarm.advance(6)
        assert await names(members) == ["renewed", "ended"]
        await members.apply("renewed", Member(1), ttl=10)
        for stale, error in (checked, NotFound), (renewed, OutOfSequence):
            with pytest.raises(error):
                async with cluster.transaction() as tx:
                    tx.objects(Member).update(ended, ttl=1)
                    tx.objects(Member).update(stale)
        await swarm.advance(11)
        assert await names(members) == ["ended"]


async def test_a_check_does_not_renew_a_ttl_that_its_handle_has_not_seen():
    async with one_node() as (swarm, cluster, members):
        permanent = await members.create("a", Member())
        await members.apply("a", Member(), ttl=10)
        await swarm.advance(6)
        async with cluster.transaction() as tx:
            tx.objects(Member).update(permanent)
        await swarm.advance(5)
        assert await names(members) == []


async def test_a_former_holder_cannot_renew_through_its_lease():
    async with one_node() as (swarm, cluster, members):
        async with cluster.lock("writer") as lease:
            fenced = lease.cluster.objects(Member)
            await fenced.create("a", Member(), ttl=10)
        await swarm.advance(6)
        for write in lambda: fenced.apply("a", Member(), ttl=10), lambda: fenced.remove("a"):
            with pytest.raises(LeaseLost):
                await write()
        assert await names(members) == ["a"]
        await swarm.advance(5)
        assert await names(members) == []


async def test_a_repeated_request_gets_its_first_answer_and_does_not_renew_again():
    async with one_node() as (swarm, cluster, members):
        change = (await members.create("a", Member(), ttl=10))._change(None, None, Expiry(10))
        with repeatable("call"):
            first = await ObjectRequests(cluster._backend)._update(*change)
        await swarm.advance(6)
        for _ in range(2):  # before and after the expiry
            with repeatable("call", age=6):
                assert await ObjectRequests(cluster._backend)._update(*change) == first
            await swarm.advance(5)
            assert await names(members) == []


async def test_a_full_swarm_renews_and_expires_objects():
    async with small_swarm() as (swarm, cluster):
        members = cluster.objects(Member)
        await members.create("a", Member(), ttl=10)
        await members.create("b", Member())
        await fill(cluster)
        await swarm.advance(6)
        for name in "ab":
            await members.apply(name, Member(), ttl=10)
        await swarm.advance(6)
        assert await names(members) == ["a", "b"]
        await swarm.advance(5)
        assert await names(members) == []


async def test_a_ttl_removes_only_what_its_writer_may_remove():
    async with manager_and_task() as (swarm, cluster, limited):
        reports = limited.objects(Report)
        for name, ttl in ("eu-owner", None), ("eu-expiring", 10):
            owner = await cluster.objects(Report).create(name, Report(), ttl=ttl)
            await controller_of(cluster, owner).configs.create(name, b"x")
            with pytest.raises(PermissionDenied, match="which owns a config"):
                await reports.apply(name, Report(), ttl=1)
        renewed = await reports.apply("eu-expiring", Report(), ttl=10)
        await controller_of(cluster, renewed).configs.create("second", b"x")
        async with limited.transaction() as tx:
            tx.objects(Report).update(renewed)

        own = await reports.create("eu-own", Report(), ttl=10)
        await controller_of(cluster, own).objects(Report).create("eu-child", Report())
        with pytest.raises(PermissionDenied, match=r"eu-own got its ttl from .* cannot own config"):
            await controller_of(cluster, own).configs.create("third", b"x")
        await swarm.advance(11)
        assert await names(reports) == await names(cluster.configs) == ["eu-owner"]

        us = await cluster.objects(Report).create("us-1", Report())
        for write in reports.remove, lambda name, **kw: reports.apply(name, Report(), **kw):
            with pytest.raises(PermissionDenied):
                await write("us-1", if_version=us.version)


async def test_many_expiries_neither_fill_the_queue_nor_delay_a_renewal(monkeypatch):
    monkeypatch.setattr(expiry, "EXPIRIES_PER_TURN", 2)
    lower(monkeypatch, leadership.QUEUED, 10)
    async with LocalSwarm(3, 0, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        members = cluster.objects(Member)
        async with cluster.transaction() as tx:
            for number in range(100):
                tx.objects(Member).create(f"m{number}", Member(), ttl=5)
        await members.create("kept", Member(), ttl=6)
        async for change in members.watch():
            if change.action == "remove":
                break
        await members.renew("kept")
        assert len(await members.list()) > 50
        await swarm.advance(3)
        assert await names(members) == ["kept"]


@pytest.mark.parametrize("fault", ["election", "rolling restart", "lost quorum", "full restart"])
async def test_an_object_expires_in_time_and_never_early(fault):
    async with LocalSwarm(3, 0, virtual_time=True) as swarm:
        leader = await swarm.leader()
        await (members := leader.objects(Member)).create("a", Member(), ttl=60)
        await swarm.advance(30)
        await members.renew("a")
        earliest = latest = trio.current_time() + 60
        await swarm.advance(10)
        if fault == "election":
            await swarm.crash(leader)
        elif fault == "rolling restart":
            for name in swarm.names:
                await swarm.restart(await swarm.crash(name))
        else:
            others = [node for node in swarm.managers if node is not leader]
            lost = [await swarm.crash(node) for node in others + [leader] * ("full" in fault)]
            await swarm.advance(20)
            for name in lost:
                await swarm.restart(name, wait=False)
        members = (await swarm.leader()).objects(Member)
        if fault == "full restart":
            latest = trio.current_time() + 60
        await trio.sleep_until(earliest - 0.1)
        assert await names(members) == ["a"]
        await trio.sleep_until(latest + 0.1)
        assert await names(members) == []


@pytest.mark.long
async def test_a_restored_object_gets_a_whole_ttl(tmp_path):
    """The backup lacks the last renewal, and its own deadline has passed."""
    async with Cluster.init(state_dir=tmp_path / "old") as cluster:
        stored = await cluster.objects(Member).create("a", Member(), ttl=2)
        await cluster.backup(tmp_path / "backup")
        await trio.sleep(stored.expires_at - cluster.now())
    await restore(tmp_path / "backup", tmp_path / "new")
    began = trio.current_time()
    async with Cluster.open(tmp_path / "new") as cluster:
        while await cluster.objects(Member).list():  # noqa: ASYNC110
            await trio.sleep(0.1)
        assert trio.current_time() - began >= 2


async def test_a_conditional_write_needs_the_current_version():
    async with one_node() as (_, _, members):
        first = await members.create("a", Member())
        second = await members.apply("a", Member(1), if_version=first.version)
        for spec in Member(1), Member(2):
            with pytest.raises(OutOfSequence, match=f"has version {second.version}, not"):
                await members.apply("a", spec, if_version=first.version)
        with pytest.raises(OutOfSequence):
            await members.remove("a", if_version=first.version)
        for invalid in 0, -1, True, "7":
            with pytest.raises(InvalidArgument, match="if_version"):
                await members.remove("a", if_version=invalid)
        await members.remove("a", if_version=second.version)
        with pytest.raises(NotFound):
            await members.remove("a")
        await members.create("a", Member(1))
        with pytest.raises(OutOfSequence):
            await members.remove("a", if_version=second.version)


@pytest.mark.parametrize("action", ["apply", "remove"])
async def test_a_status_that_overtakes_a_conditional_write_fails_it(action):
    may_report = trio.Event()

    async def reconcile(member, cluster):
        await may_report.wait()
        return {"is_busy": True}

    async with LocalSwarm(3, 0, virtual_time=True) as swarm:
        leader = await swarm.leader()
        members = next(node for node in swarm.managers if node is not leader).objects(Member)
        async with leader.controller(Member, reconcile):
            idle = await members.create("a", Member(), ttl=10)
            await swarm.advance(1)
            may_report.set()
            arguments = ("a", Member(1)) if action == "apply" else ("a",)
            with pytest.raises(OutOfSequence):
                await getattr(members, action)(*arguments, if_version=idle.version)
            assert (await members.get("a")).spec == Member()


async def test_one_of_several_conditional_writers_wins():
    winners = []

    async def write(node, number):
        members = node.objects(Member)
        try:
            if number % 3:
                await members.apply("a", Member(number), if_version=version)
            else:
                await members.remove("a", if_version=version)
            winners.append(number)
        except OutOfSequence, NotFound:
            pass

    async with LocalSwarm(3, 0, virtual_time=True) as swarm:
        for round in range(1, 6):
            version = (await swarm.managers[0].objects(Member).apply("a", Member(), ttl=9)).version
            async with trio.open_nursery() as nursery:
                for number, node in enumerate(swarm.managers * 2, round):
                    nursery.start_soon(write, node, number)
            assert len(winners) == round


async def test_short_runs_between_clean_stops_count_towards_a_ttl():
    async with one_node() as (swarm, cluster, members):
        await members.create("a", Member(), ttl=1)
        counts = []
        for _ in range(4):
            cluster = await swarm.restart(await swarm.stop(cluster))
            await swarm.advance(0.3)
            counts.append(len(await cluster.objects(Member).list()))
        assert counts == [1, 1, 1, 0]
