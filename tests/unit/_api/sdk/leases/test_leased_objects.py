"""A held object, when the requests of its block are slow, lost or refused."""

from unittest.mock import AsyncMock, Mock

import pytest
import trio

from pyswarm._api.sdk.leases import holds
from pyswarm._api.sdk.leases.locks import Locks
from pyswarm._api.sdk.object_requests import ObjectRequests, ObjectUpdates
from pyswarm.errors import (
    AlreadyExists,
    DeadlineExceeded,
    InvalidArgument,
    LeaseLost,
    PermissionDenied,
    Unavailable,
)
from pyswarm.model.requests import Fence
from support.held_objects import Member, expire, hang, intercept, names, one_node, pauses


async def answer_lost(send):
    await send()
    await trio.sleep(0.05)
    raise Unavailable("the connection ended", outcome="unknown")


async def test_the_handle_is_fenced_and_nothing_outlasts_the_block():
    async with one_node() as (_, cluster, members):
        async with members.hold("me", Member()) as me:
            [lease] = await cluster.locks.list()
            assert me._backend.scope.fences == (Fence(lease.name, lease.token),)
            async with members.hold("brief", Member()) as brief:
                pass
            assert (await names(members), brief.is_held, me.is_held) == (["me"], False, True)
            began = trio.current_time()
        assert await cluster.locks.list(stale=True) == [] and trio.current_time() - began < 0.5
        await trio.sleep(0.01)
        assert not members._holds._sessions


@pytest.mark.parametrize(
    ("timeout", "error", "seconds"), [(0, Unavailable, 0.5), (1, DeadlineExceeded, 1)]
)
async def test_silence_is_told_from_a_name_that_is_taken(timeout, error, seconds, monkeypatch):
    monkeypatch.setattr(holds, "TRY_TIMEOUT_S", 0.5)
    async with one_node() as (_, cluster, members):
        calls = intercept(monkeypatch, ObjectRequests, "_create", hang)
        with pytest.raises(error):
            await members.hold("me", Member(), timeout=timeout).start()
        assert round(trio.current_time() - calls[0][0], 1) == seconds
        assert await cluster.locks.list() == []


async def test_a_waiter_does_not_poll_and_an_impatient_caller_does_not_wait(monkeypatch):
    async with one_node() as (_, cluster, members), members.hold("me", Member()):
        calls = intercept(monkeypatch, ObjectRequests, "_create")
        with pytest.raises(DeadlineExceeded, match=r"within 0\.5 s"):
            await members.hold("me", Member(), timeout=0.5).start()
        assert len(calls) == 1
        async with cluster.lock("hold/Member/queued"):
            for name in "me", "queued":
                with trio.fail_after(0.5), pytest.raises(DeadlineExceeded):
                    await members.hold(name, Member(), timeout=0).start()


@pytest.mark.parametrize(
    "fault", [answer_lost, LeaseLost("lost"), AlreadyExists("gone by now", details={"name": "me"})]
)
async def test_a_passing_failure_is_retried_and_its_object_removed(fault, monkeypatch):
    async with one_node() as (_, _, members), members.hold("other", Member()):
        calls = intercept(monkeypatch, ObjectRequests, "_create", fault)
        async with members.hold("me", Member(), timeout=2):
            await trio.sleep(0.2)
        assert len(calls) == 2 and bool(pauses(calls)[0]) != isinstance(fault, AlreadyExists)


async def test_a_lasting_failure_is_raised(monkeypatch):
    final = [
        Unavailable("a", details={"admission": 1}),
        LeaseLost("b", details={"lock": "outer"}),
        AlreadyExists("another kind"),
        InvalidArgument("c"),
    ]
    async with one_node() as (_, cluster, members), cluster.lock("outer") as lease:
        intercept(monkeypatch, ObjectRequests, "_create", *final, once := Unavailable("once"))
        for error in *final, once:
            with pytest.raises(type(error)) as raised:
                await (
                    lease.cluster.objects(Member)
                    .hold("me", Member(), timeout=int(error is not once))
                    .start()
                )
            assert raised.value is error
        intercept(
            monkeypatch,
            ObjectUpdates,
            "take",
            PermissionDenied("no watch"),
            AsyncMock(return_value=None),
        )
        for kind, text in (PermissionDenied, "no watch"), (Unavailable, "has stopped"):
            with pytest.raises(kind, match=text):
                await members.hold("me", Member(), timeout=0).start()


@pytest.mark.parametrize(("is_closed", "has_stopped"), [(True, False), (False, True)])
def test_nothing_is_retried_on_a_cluster_that_has_ended(is_closed, has_stopped):
    cluster = Mock(_closed=Mock(is_set=lambda: is_closed), _backend=Mock(has_stopped=has_stopped))
    assert not holds.Holds(cluster)._is_transient(Mock(scope=None), Unavailable("down"))


@pytest.mark.parametrize(
    ("is_lost", "error", "raised"),
    [
        (False, KeyError, KeyError),
        (False, Unavailable, Unavailable),
        (True, Unavailable, LeaseLost),
        (True, None, LeaseLost),
    ],
)
async def test_a_block_learns_at_its_end_that_its_lease_had_expired(is_lost, error, raised):
    async with one_node() as (_, _, members):
        with pytest.raises(raised, match="not be renewed" if is_lost else "own"):
            async with members.hold("me", Member()) as me:
                if is_lost:
                    expire(me._claim._session.lease)
                if error:
                    raise error("own")


@pytest.mark.parametrize("cause", ["removal", "finalizer", "lease", "resynchronization", "watch"])
async def test_a_block_is_cancelled_as_soon_as_its_object_is_lost(cause, monkeypatch):
    async def later(send):
        updates = await send()
        return None if cause == "watch" else [("list", ()), updates[-1]]

    async with one_node() as (_, cluster, members):
        if cause in ("resynchronization", "watch"):
            intercept(monkeypatch, ObjectUpdates, "take", None, delayed(later))
        with pytest.raises(LeaseLost) as raised, trio.fail_after(1):
            async with members.hold("me", Member()) as me:
                if cause == "finalizer":
                    await ObjectRequests(cluster._backend)._set_finalizer("Member", True)
                if cause == "lease":
                    me._claim._session.lease._announce_loss()
                elif cause in ("removal", "finalizer"):
                    await members.remove("me")
                await trio.sleep_forever()
        assert ("it was removed" in raised.value.message) == (cause not in ("lease", "watch"))


def delayed(fault):
    async def call(send):
        await trio.sleep(0.2)
        return await fault(send)

    return call


async def test_an_object_that_is_removed_before_its_creation_returns_is_created_again(monkeypatch):
    async def removed(send):
        resource = await send()
        await members.remove("me")
        await trio.sleep(0.1)
        return resource

    async with one_node() as (_, cluster, members):
        intercept(monkeypatch, ObjectRequests, "_create", removed)
        async with members.hold("me", Member(), timeout=2) as me:
            assert await members.list() == [me]
        assert await cluster.locks.list() == []


async def test_a_slow_answer_or_watch_loses_no_object_and_those_of_others_stay(monkeypatch):
    async def slow(send):
        result = await send()
        await trio.sleep(0.2)
        return result

    async with one_node() as (_, _, members):
        await members.create("permanent", Member())
        intercept(monkeypatch, ObjectUpdates, "take", None, slow)
        intercept(monkeypatch, ObjectRequests, "_create", None, None, slow)
        async with members.hold("a", Member()), members.hold("b", Member()):
            await trio.sleep(0.5)
            async with members.hold("c", Member(), timeout=0):
                assert await names(members) == ["permanent", "a", "b", "c"]


@pytest.mark.parametrize(("ttl", "waited"), [(2, 2), (60, 5)])
async def test_a_failing_removal_goes_on_after_the_block(ttl, waited, monkeypatch):
    async with one_node() as (_, _, members), members.hold("other", Member(), ttl=ttl):
        monkeypatch.setattr(holds, "register_finalizers", register := AsyncMock())
        calls = intercept(monkeypatch, ObjectRequests, "_remove", *[Unavailable("down")] * 8)
        async with members.hold("me", Member(), ttl=ttl):
            pass
        assert round(trio.current_time() - calls[0][0]) == waited
        await members.apply("me", Member(1))
        await trio.sleep(6 - waited)
        assert (await names(members), pauses(calls)[:2], register.call_count) == (
            ["other"],
            [0.1, 0.2],
            9,
        )


async def test_a_hold_that_begins_while_the_last_one_ends_gets_a_new_lease(monkeypatch):
    async with one_node() as (_, cluster, members), trio.open_nursery() as nursery:
        first = members.hold("a", Member())
        await first.start()
        intercept(monkeypatch, Locks, "_release", delayed(lambda send: send()))
        nursery.start_soon(first.aclose)
        await trio.sleep(0.1)
        async with members.hold("b", Member(), timeout=0):
            await trio.sleep(0.3)
            async with members.hold("c", Member()):
                assert len(await cluster.locks.list()) == 1
