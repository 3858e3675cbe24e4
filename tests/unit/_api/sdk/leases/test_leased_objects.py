"""A held object, when the requests of its block are slow, lost or refused."""

from contextlib import asynccontextmanager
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


async def test_the_handle_is_fenced_by_its_lease():
    async with one_node() as (_, cluster, members), members.hold("me", Member()) as me:
        [lease] = await cluster.locks.list()
        assert me._backend.scope.fences == (Fence(lease.name, lease.token),)


async def test_the_end_of_a_block_removes_only_its_own_object():
    async with one_node() as (_, _, members), members.hold("me", Member()) as me:
        async with members.hold("brief", Member()) as brief:
            pass
        assert await names(members) == ["me"]
        assert me.is_held
        assert not brief.is_held


async def test_the_last_block_releases_the_lease_at_once():
    async with one_node() as (_, cluster, members):
        async with members.hold("me", Member()):
            began = trio.current_time()
        assert await cluster.locks.list(stale=True) == []
        assert trio.current_time() - began < 0.5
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


async def test_a_waiter_does_not_poll(monkeypatch):
    async with one_node() as (_, _, members), members.hold("me", Member()):
        calls = intercept(monkeypatch, ObjectRequests, "_create")
        with pytest.raises(DeadlineExceeded, match=r"within 0\.5 s"):
            await members.hold("me", Member(), timeout=0.5).start()
        assert len(calls) == 1


@pytest.mark.parametrize("name", ["held", "queued"])
async def test_a_timeout_of_zero_waits_neither_for_a_holder_nor_in_a_queue(name):
    async with (
        one_node() as (_, cluster, members),
        members.hold("held", Member()),
        cluster.lock("hold/Member=/queued"),
    ):
        with trio.fail_after(0.5), pytest.raises(DeadlineExceeded):
            await members.hold(name, Member(), timeout=0).start()


@pytest.mark.parametrize(
    ("fault", "is_delayed"),
    [
        (answer_lost, True),
        (LeaseLost("lost"), True),
        (AlreadyExists("gone by now", details={"name": "me"}), False),
    ],
)
async def test_a_transient_failure_is_retried(fault, is_delayed, monkeypatch):
    async with one_node() as (_, _, members), members.hold("other", Member()):
        calls = intercept(monkeypatch, ObjectRequests, "_create", fault)
        async with members.hold("me", Member(), timeout=2):
            await trio.sleep(0.2)
        [pause] = pauses(calls)
        assert (pause > 0) == is_delayed


@pytest.mark.parametrize(
    "error",
    [
        Unavailable("admission has failed", details={"admission": 1}),
        LeaseLost("the outer lock is lost", details={"lock": "outer"}),
        AlreadyExists("another kind"),
        InvalidArgument("a bad name"),
    ],
)
async def test_a_lasting_failure_is_raised(monkeypatch, error):
    async with one_node() as (_, cluster, _), cluster.lock("outer") as lease:
        intercept(monkeypatch, ObjectRequests, "_create", error)
        with pytest.raises(type(error)) as raised:
            await lease.cluster.objects(Member).hold("me", Member(), timeout=1).start()
        assert raised.value is error


async def test_nothing_is_retried_with_a_timeout_of_zero(monkeypatch):
    async with one_node() as (_, _, members):
        intercept(monkeypatch, ObjectRequests, "_create", Unavailable("once"))
        with pytest.raises(Unavailable, match="once"):
            await members.hold("me", Member(), timeout=0).start()


@pytest.mark.parametrize(
    ("fault", "error", "text"),
    [
        (PermissionDenied("no watch"), PermissionDenied, "no watch"),
        (AsyncMock(return_value=None), Unavailable, "has stopped"),
    ],
)
async def test_an_object_that_cannot_be_watched_is_not_held(monkeypatch, fault, error, text):
    async with one_node() as (_, _, members):
        intercept(monkeypatch, ObjectUpdates, "take", fault)
        with pytest.raises(error, match=text):
            await members.hold("me", Member(), timeout=0).start()


@pytest.mark.parametrize(("is_closed", "has_stopped"), [(True, False), (False, True)])
def test_nothing_is_retried_on_a_cluster_that_has_ended(is_closed, has_stopped):
    cluster = Mock(_closed=Mock(is_set=lambda: is_closed), _backend=Mock(has_stopped=has_stopped))
    assert not holds.Holds(cluster)._is_transient(Mock(scope=None), Unavailable("down"))


@pytest.mark.parametrize("error", [KeyError, Unavailable])
async def test_a_block_with_a_valid_lease_raises_its_own_error(error):
    async with one_node() as (_, _, members):
        with pytest.raises(error, match="own"):
            async with members.hold("me", Member()):
                raise error("own")


async def test_a_block_learns_at_its_end_that_its_lease_had_expired():
    async with one_node() as (_, _, members):
        with pytest.raises(LeaseLost, match="not be renewed"):
            async with members.hold("me", Member()) as me:
                expire(me._claim._session.lease)


async def test_the_loss_of_the_lease_prevails_over_an_outage_in_the_block():
    async with one_node() as (_, _, members):
        with pytest.raises(LeaseLost, match="not be renewed"):
            async with members.hold("me", Member()) as me:
                expire(me._claim._session.lease)
                raise Unavailable("own")


async def test_an_error_of_the_application_prevails_over_the_loss_of_the_lease():
    async with one_node() as (_, _, members):
        with pytest.raises(KeyError, match="own") as raised:
            async with members.hold("me", Member()) as me:
                expire(me._claim._session.lease)
                raise KeyError("own")
        assert "LeaseLost" in raised.value.__notes__[0]


@asynccontextmanager
async def held_until_lost(members, *, is_removed):
    """Hold "me", and expect the block to be cancelled within a second."""
    with pytest.raises(LeaseLost) as raised, trio.fail_after(1):
        async with members.hold("me", Member()) as me:
            yield me
            await trio.sleep_forever()
    assert ("it was removed" in raised.value.message) == is_removed


async def test_a_block_is_cancelled_when_its_object_is_removed():
    async with one_node() as (_, _, members), held_until_lost(members, is_removed=True):
        await members.remove("me")


async def test_a_block_is_cancelled_when_its_object_awaits_its_finalizer():
    async with one_node() as (_, cluster, members), held_until_lost(members, is_removed=True):
        await ObjectRequests(cluster._backend)._set_finalizer("Member", True)
        await members.remove("me")


async def test_a_block_is_cancelled_when_its_lease_is_lost():
    async with one_node() as (_, _, members), held_until_lost(members, is_removed=False) as me:
        me._claim._session.lease._announce_loss()


async def test_a_block_is_cancelled_when_a_new_listing_lacks_its_object(monkeypatch):
    async def list_nothing(send):
        *_, position = await send()
        return [("list", ()), position]

    intercept(monkeypatch, ObjectUpdates, "take", None, delayed(list_nothing))
    async with one_node() as (_, _, members), held_until_lost(members, is_removed=True):
        pass


async def test_a_block_is_cancelled_when_its_watch_ends(monkeypatch):
    intercept(monkeypatch, ObjectUpdates, "take", None, delayed(AsyncMock(return_value=None)))
    async with one_node() as (_, _, members), held_until_lost(members, is_removed=False):
        pass


async def test_a_block_whose_lease_is_lost_does_not_wait_for_a_removal():
    async with one_node() as (_, _, members):
        began = trio.current_time()
        with pytest.raises(LeaseLost):
            async with members.hold("me", Member()) as me:
                me._claim._session.lease._announce_loss()
                with trio.CancelScope(shield=True):  # the session ends before the block
                    await trio.sleep(0.1)
        assert trio.current_time() - began < 1


async def test_a_hold_raises_the_error_that_ended_its_watch_while_it_was_queued(monkeypatch):
    denial = AsyncMock(side_effect=PermissionDenied("no watch"))
    intercept(monkeypatch, ObjectUpdates, "take", None, delayed(denial))
    async with one_node() as (_, cluster, members), trio.open_nursery() as nursery:
        await (queue := cluster.lock("hold/Member=/me")).start()
        nursery.start_soon(delayed(delayed(lambda send: send())), queue.aclose)
        with pytest.raises(PermissionDenied, match="no watch"):
            async with members.hold("me", Member()):
                pass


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
        await (await members.get("me")).update(Member(1))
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
