"""Membership changes work on any member and can be repeated, and leadership can be awaited."""

import msgpack
import pytest
import trio

from pyswarm.errors import FailedPrecondition, InvalidArgument, NotFound, Unavailable
from pyswarm.raft import AddMember, DemoteMember, PromoteMember, RemoveMember, UpdateMember
from pyswarm.raftnode.peers import Frame
from support.disk_machines import disk_group, until

pytestmark = pytest.mark.virtual_time


@pytest.mark.parametrize("role", [0, 1])
async def test_a_repeated_change_has_no_further_effect(role):
    async with disk_group() as group:
        hosts = await group.roles()
        node, replica = hosts[role].node, hosts[0].node.replica
        assert [await node.add_member("new"), await node.add_member("new")] == [4, 4]
        assert await node.add_member("host2") == 2
        await group.add(4, "new").start()
        for change in (PromoteMember(4), DemoteMember(4), UpdateMember(4, b"x"), RemoveMember(4)):
            last = replica.last_index
            assert await node.change(change) == await node.change(change) == replica.configuration
            assert replica.last_index == last + 1
        for change in (RemoveMember(9), PromoteMember(4)):
            with pytest.raises(NotFound):
                await node.change(change)


async def test_concurrent_changes_wait_for_each_other():
    async with disk_group() as group:
        hosts = await group.roles()
        group.route = lambda *_: [0.01]
        async with trio.open_nursery() as nursery:
            for host in hosts:
                nursery.start_soon(host.node.add_member, "x")
                nursery.start_soon(host.node.add_member, "y")
        assert hosts[0].node.replica.configuration.learners == (4, 5)


async def test_each_call_with_add_member_assigns_one_id_however_often_it_is_sent():
    async with disk_group() as group:
        _, follower, _ = await group.roles()
        until_then = trio.current_time() + 0.6
        group.drop(lambda s, t, kind: kind == Frame.CHANGED and trio.current_time() < until_then)
        await follower.node.change(AddMember(b"x"))
        assert (await follower.node.change(AddMember(b"x"))).learners == (4, 5)
        assert await follower.node.add_member("x") == 5


async def test_only_a_repeatable_change_outlives_its_leader():
    async with disk_group(5) as group:

        def crash_before_the_answer(source, target, kind):
            if kind == Frame.CHANGED:
                source.crash()
                group.drop(lambda *_: False)
            return kind == Frame.CHANGED

        group.drop(crash_before_the_answer)
        assert await (await group.roles())[1].node.add_member("x") == 6
        group.drop(crash_before_the_answer)
        with pytest.raises(Unavailable, match="leader was lost") as raised:
            await (await group.roles())[1].node.change(AddMember(b"y"))
        assert raised.value.outcome == "unknown"


async def test_a_leader_that_is_cut_off_confirms_no_change():
    async with disk_group() as group:
        leader, follower, _ = await group.roles()
        group.drop(lambda *_: True)
        with pytest.raises(Unavailable):
            await leader.node.promote(follower.id, timeout=0.1)
        with pytest.raises(Unavailable) as raised:
            await leader.node.add_member("x", timeout=2.02)
        assert raised.value.outcome == "unknown"


@pytest.mark.parametrize(("caller", "removed"), [(0, 0), (1, 0), (1, 1)])
async def test_the_leader_or_the_caller_can_be_removed(caller, removed):
    async with disk_group() as group:
        hosts = await group.roles()
        after = await hosts[caller].node.change(RemoveMember(hosts[removed].id))
        assert {*after.ids} == {1, 2, 3} - {hosts[removed].id}


async def test_a_forwarded_promotion_waits_for_the_learner_and_then_names_it():
    async with disk_group() as group:
        node = (await group.roles())[1].node
        id, began = await node.add_member("absent"), trio.current_time()
        with pytest.raises(FailedPrecondition, match="4 has not caught up"):
            await node.promote(id, timeout=1)
        assert trio.current_time() - began == pytest.approx(1, abs=0.1)


async def test_malformed_and_outdated_changes_have_no_effect():
    async with disk_group() as group:
        leader, follower, _ = await group.roles()
        node, term = leader.node, leader.node.replica.term
        for change in (AddMember("x"), AddMember(b"x", voter=1), "x", RemoveMember("2")):
            with pytest.raises(InvalidArgument):
                await node.change(change)
        with pytest.raises(InvalidArgument):
            await node.add_member(b"x")
        for request in (
            (1, term - 1, "add", (b"x",), True, 1, 1),
            (2, term, "other", (), True, 1, 1),
            (3, term, "add", (5,), True, 1, 1),
            (4, term, "add", (b"x",), True, -1, None),
            (5, term, "remove", ("x",), True, 1, 1),
        ):
            node.receive([msgpack.packb((follower.address, Frame.CHANGE, request))])
        await group.write(2)
        assert leader.is_up and node.replica.configuration.ids == (1, 2, 3)


async def test_leadership_reports_each_change_until_the_member_stops():
    async with disk_group() as group:
        seen = await group.hosts[1].node.leadership()
        leader, follower, _ = await group.roles()
        assert seen == (leader.id, leader.node.status().term) == await leader.node.leadership()
        group.drop(lambda source, target, kind: leader in (source, target))
        assert await leader.node.leadership(after=seen) == (None, 0)
        group.drop(lambda *_: False)
        assert (await leader.node.leadership()).term > seen.term
        await group.write(1)
        seen = await follower.node.leadership()
        group.later(0.5, follower.crash)
        for _ in range(2):
            with pytest.raises(Unavailable, match="has stopped"):
                await follower.node.leadership(after=seen)


async def test_a_member_names_itself_only_once_it_has_applied_its_log():
    async with disk_group(1) as group:
        group.hosts[1].write_seconds = 0.1
        await group.hosts[1].node.leadership()
        assert group.hosts[1].node.is_leader


async def test_a_leadership_transfer_waits_for_its_result():
    async with disk_group() as group:
        leader, follower, third = await group.roles()
        group.route = lambda *_: [0.02]
        third.crash()
        await leader.node.transfer_leadership(third.id)
        await leader.node.propose(b"accepted at once", timeout=0.2)
        await leader.node.transfer_leadership(follower.id)
        assert leader.node.leader == follower.id
        await until(lambda: follower.node.is_leader)


async def test_a_request_in_progress_is_not_begun_again():
    async with disk_group(2) as group:
        _, follower = await group.roles()
        follower.write_seconds = 0.6  # the request is repeated meanwhile
        await follower.node.change(AddMember(b"x"))
        assert (await follower.node.change(AddMember(b"y"))).learners == (3, 4)


async def test_finished_changes_are_forgotten_beyond_a_limit(monkeypatch):
    monkeypatch.setattr("pyswarm.raftnode.changes.ANSWERS_MAX", 1)
    async with disk_group(2) as group:
        leader, follower = await group.roles()
        for context in (b"x", b"y"):
            await follower.node.change(AddMember(context))
        assert len(leader.node._changes._answers) == 1
        assert follower.node._changes.waiting == {}


async def test_a_removal_needs_the_remaining_voters_to_answer_now():
    async with disk_group() as group:
        _, follower, third = await group.roles()
        third.crash()
        with pytest.raises(FailedPrecondition, match="too few voters answer"):
            await follower.node.change(RemoveMember(follower.id))


async def test_promoting_a_voter_returns_at_once():
    async with disk_group() as group:
        leader, follower, third = await group.roles()
        third.crash()
        with trio.fail_after(0.1):
            await leader.node.promote(follower.id)


async def test_a_removed_member_confirms_no_other_change():
    async with disk_group() as group:
        leader, follower, _ = await group.roles()
        await leader.node.change(RemoveMember(leader.id))
        for change in (RemoveMember(follower.id), PromoteMember(leader.id)):
            with pytest.raises(Unavailable, match="has stopped"):
                await leader.node.change(change)


async def test_a_new_address_is_logged_before_a_member_is_added():
    async with disk_group(1) as group:
        (host,) = await group.roles()
        host.crash()
        host.address = group.founders[1] = "moved"
        after = await (await host.start()).change(AddMember(b"x"))
        assert {member.id: member.context for member in after.members} == {1: b"moved", 2: b"x"}


@pytest.mark.parametrize("change", [AddMember(b"x"), PromoteMember(1)])
async def test_a_change_without_a_leader_ends_at_its_timeout(change):
    async with disk_group(2) as group:
        with trio.fail_after(0.11), pytest.raises(Unavailable):
            await group.hosts[1].node.change(change, timeout=0.1)


async def test_a_forwarded_change_and_its_answer_are_flushed_at_once():
    async with disk_group(2) as group:
        leader, follower = await group.roles()
        for host in (leader, follower):
            frames = []

            def flush(frames=frames, send=host.send):
                while frames:
                    send(*frames.pop(0))

            host.send, host.flush = lambda *frame, frames=frames: frames.append(frame), flush
        await trio.sleep(0.01)
        with trio.fail_after(0.001), pytest.raises(NotFound):
            await follower.node.promote(9)
        with trio.fail_after(0.001):
            await follower.node.propose(b"x")
            await follower.node.add_member("x")
