"""What a caller is told about a request whose first attempt got no answer, and what watches see."""

from __future__ import annotations

import time
from dataclasses import dataclass

import pytest
import trio

from pyswarm import CallableExecutor, Cluster
from pyswarm._core.docker_api.errors import status_and_text
from pyswarm._core.node.base.calls import RequestForwarder
from pyswarm._core.node.base.messages import ForwardReply, ForwardRequest, JoinReply
from pyswarm._core.node.turns import held_replies
from pyswarm._core.store import records
from pyswarm._io import clock
from pyswarm.errors import (
    AlreadyExists,
    DeadlineExceeded,
    FailedPrecondition,
    LeaseLost,
    NotFound,
    OutOfSequence,
    ResourceExhausted,
    SwarmError,
    Unavailable,
)
from pyswarm.model.requests import ReleaseLock
from pyswarm.testing import LocalSwarm

pytestmark = pytest.mark.long


@dataclass
class Text:
    letters: str


@pytest.fixture
def answers_are_messages(monkeypatch):
    """Keep followers from taking their results from the log, so that one lost reply leaves a call
    without an answer, as a broken connection does."""
    monkeypatch.setattr(held_replies, "has_result", lambda *_: False)
    monkeypatch.setattr(RequestForwarder, "on_applied", lambda *_: None)


def managers(count=3):
    return LocalSwarm(managers=count, workers=0, virtual_time=True)


def lose_next(swarm, cls):
    """Lose the next message of this class. The returned event is set when that happens."""
    deliver, lost = swarm.network.deliver, trio.Event()

    def losing(sender, addr, message):
        if isinstance(message, cls) and not lost.is_set():
            lost.set()
            return True
        return deliver(sender, addr, message)

    swarm.network.deliver = losing
    return lost


async def roles(swarm):
    leader = await swarm.leader()
    return leader, next(one for one in swarm.managers if one is not leader)


async def with_lost_answer(swarm, call, meanwhile):
    """Return the result or error of a follower's call, whose first answer is lost."""
    lost = lose_next(swarm, ForwardReply)

    async def interfere():
        await lost.wait()
        await meanwhile()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(interfere)
        try:
            return await call()
        except SwarmError as error:
            return error


async def test_a_write_that_the_leader_could_not_commit_has_an_unknown_outcome():
    async with managers() as swarm:
        leader = await swarm.leader()
        swarm.network.isolate(leader.addr)
        with pytest.raises(Unavailable) as first:
            await leader.configs.create("first", b"1")
        with pytest.raises(Unavailable) as second:
            await leader.configs.create("second", b"2")
        swarm.network.heal()
    assert first.value.outcome == first.value.details["outcome"] == "unknown"
    assert "may have been applied" in status_and_text(first.value)[1]
    assert second.value.outcome == "not_applied"
    assert "may have been applied" not in status_and_text(second.value)[1]


@pytest.mark.usefixtures("answers_are_messages")
async def test_a_retried_update_returns_its_own_version():
    async with managers() as swarm:
        leader, follower = await roles(swarm)
        mine = await follower.objects(Text).create("text", Text(""))

        async def append():
            await (await leader.objects(Text).get("text")).update(Text("ab"))

        assert await with_lost_answer(swarm, lambda: mine.update(Text("a")), append) is None
        assert mine.spec == Text("a")
        with pytest.raises(OutOfSequence):
            await mine.update(Text("ac"))


@pytest.mark.usefixtures("answers_are_messages")
async def test_a_retried_create_returns_the_object_that_another_writer_has_removed():
    async with managers() as swarm:
        leader, follower = await roles(swarm)

        async def remove():
            await (await leader.configs.get("notes")).remove()

        made = await with_lost_answer(swarm, lambda: follower.configs.create("notes", b"1"), remove)
        assert made.name == "notes"
        assert await leader.configs.list() == []


@pytest.mark.usefixtures("answers_are_messages")
async def test_a_retry_on_a_demoted_manager_is_not_reported_as_a_refusal():
    async with managers(4) as swarm:
        leader, follower = await roles(swarm)

        async def demote():
            await (await leader.nodes.get(follower.node_id)).demote()

        error = await with_lost_answer(swarm, lambda: follower.configs.create("a", b"1"), demote)
        assert [one.name for one in await leader.configs.list()] == ["a"]
        assert isinstance(error, Unavailable)
        assert error.outcome == "unknown"
        with pytest.raises(FailedPrecondition):
            await follower.configs.create("b", b"1")


@pytest.mark.usefixtures("answers_are_messages")
async def test_a_request_is_not_repeated_once_its_record_may_be_gone(monkeypatch):
    monkeypatch.setattr(records, "REQUESTS_MAX", 3)
    async with managers() as swarm:
        leader, follower = await roles(swarm)

        async def displace():
            for number in range(5):
                await leader.configs.create(f"other-{number}", b"1")

        error = await with_lost_answer(swarm, lambda: follower.configs.create("a", b"1"), displace)
        assert isinstance(error, Unavailable)
        assert error.outcome == "unknown"


@pytest.mark.usefixtures("answers_are_messages")
@pytest.mark.parametrize("is_refused", [False, True])
async def test_a_request_whose_record_is_about_to_be_evicted_runs_once(monkeypatch, is_refused):
    monkeypatch.setattr(records, "REQUESTS_MAX", 3)
    async with managers() as swarm:
        leader, follower = await roles(swarm)
        if is_refused:
            await leader.configs.create("a", b"0")
        repeated, reliable = trio.Event(), swarm.network.deliver

        async def displace():
            await (await leader.configs.get("a")).remove()
            await leader.configs.create("second", b"1")  # the record is now the oldest of three
            deliver = swarm.network.deliver

            async def deliver_last(*arguments):
                await leader.configs.create("third", b"1")
                deliver(*arguments)

            def delaying(sender, addr, message):
                if not isinstance(message, ForwardRequest) or repeated.is_set():
                    return deliver(sender, addr, message)
                repeated.set()
                nursery.start_soon(deliver_last, sender, addr, message)
                return True

            swarm.network.deliver = delaying

        async with trio.open_nursery() as nursery:
            answer = await with_lost_answer(
                swarm, lambda: follower.configs.create("a", b"1"), displace
            )
            swarm.network.deliver = reliable
        assert await leader.configs.get("a", default=None) is None
        assert isinstance(answer, AlreadyExists) if is_refused else answer.name == "a"


async def test_a_lost_request_is_repeated():
    async with managers() as swarm:
        _, follower = await roles(swarm)
        lost = lose_next(swarm, ForwardRequest)
        assert (await follower.configs.create("a", b"1")).name == "a"
        assert lost.is_set()


@pytest.mark.usefixtures("answers_are_messages")
async def test_a_read_that_fails_after_the_write_of_a_call_leaves_the_outcome_unknown(tmp_path):
    file = tmp_path / "stack.yml"
    file.write_text("services:\n  web:\n    image: idle\n    deploy:\n      replicas: 0\n")
    async with managers() as swarm:
        leader, follower = await roles(swarm)
        deliver = swarm.network.deliver

        def isolating(sender, addr, message):
            sent = deliver(sender, addr, message)
            if isinstance(message, ForwardReply):
                swarm.network.isolate(follower.addr)
            return sent

        swarm.network.deliver = isolating
        with pytest.raises(Unavailable) as raised:
            await follower.stacks.deploy("shop", file)
        assert [one.name for one in await leader.services.list()] == ["shop_web"]
        assert raised.value.outcome == "unknown"
        swarm.network.heal()


async def changes_until_removal(changes):
    seen = []
    while not seen or seen[-1][0] != "remove":
        change = await anext(changes)
        seen.append((change.action, change.spec.letters))
    return seen


async def in_one_turn(cluster, *calls):
    """Make the calls in order, while the leader waits for the commit of another request."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cluster.objects(Text, kind="Other").create, "first", Text(""))
        for call in calls:
            await trio.sleep(1e-6)
            nursery.start_soon(call)


async def test_a_watch_reports_an_update_that_is_followed_at_once_by_a_removal():
    async with managers() as swarm:
        leader = await swarm.leader()
        text = await leader.objects(Text).create("text", Text("a"))
        async with leader.objects(Text).watch() as changes:
            await in_one_turn(leader, lambda: text.update(Text("b")), text.remove)
            seen = await changes_until_removal(changes)
    assert seen == [("create", "a"), ("update", "b"), ("remove", "b")]


async def test_a_watch_reports_an_update_of_an_object_whose_owner_is_removed_at_once():
    async def reconcile(parent, cluster):
        await cluster.objects(Text, kind="Child").apply("child", Text("a"))

    async with managers() as swarm:
        leader = await swarm.leader()
        children = leader.objects(Text, kind="Child")
        async with children.watch() as changes:
            async with leader.controller(Text, reconcile):
                parent = await leader.objects(Text).create("parent", Text(""))
                await anext(changes)
            child = await children.get("child")
            await in_one_turn(leader, lambda: child.update(Text("b")), parent.remove)
            assert await changes_until_removal(changes) == [("update", "b"), ("remove", "b")]


@pytest.mark.parametrize("kind", ["object", "config", "service"])
async def test_a_fenced_handle_stays_fenced_in_any_transaction(kind):
    async with managers(1) as swarm:
        cluster = await swarm.leader()
        async with cluster.lock("deploy") as lease:
            text = await lease.cluster.objects(Text).create("text", Text("a"))
            config = await lease.cluster.configs.create("notes", b"1")
            service = await lease.cluster.services.create("web", image="idle", replicas=0)
            async with cluster.transaction() as tx:
                tx.objects(Text).update(text)
        changes = {
            "object": lambda tx: tx.objects(Text).update(text, Text("b")),
            "config": lambda tx: tx.configs.remove(config),
            "service": lambda tx: tx.services.update(service, labels={"a": "b"}),
        }
        async with cluster.lock("other") as other:
            for through in (cluster, other.cluster):
                with pytest.raises(LeaseLost, match="deploy"):
                    async with through.transaction() as tx:
                        changes[kind](tx)


@pytest.mark.parametrize("frozen", [["a", "b"], ["b"]])
async def test_a_rotation_raises_the_refusal_of_an_admission_function(frozen):
    refused = []

    def admit(spec, request):
        if spec.name in refused:
            raise ResourceExhausted("no changes today")
        return spec

    async with LocalSwarm(1, 0, virtual_time=True, admission=[admit]) as swarm:
        cluster = await swarm.leader()
        await cluster.secrets.create("key", b"1")
        for name in "ab":
            await cluster.services.create(name, image="idle", replicas=0, secrets=["key"])
        refused += frozen
        with pytest.raises(ResourceExhausted):
            await cluster.secrets.rotate("key", b"2")
        names = [one.name for one in await cluster.secrets.list()]
        assert names == (["key"] if len(frozen) == 2 else ["key", "key_v2"])


async def test_a_release_is_retried_after_an_outage_and_its_lease_stays_ended():
    async with managers() as swarm:
        leader, follower = await roles(swarm)
        async with follower.lock("deploy", ttl=600) as lease:
            swarm.network.isolate(follower.addr)
        await swarm.advance(30)
        swarm.network.heal()
        async with leader.lock("deploy", timeout=20):
            pass

        async with follower.lock("deploy", ttl=600) as lease:
            deliver = swarm.network.deliver
            swarm.network.deliver = lambda sender, addr, message: (
                (
                    isinstance(message, ForwardRequest)
                    and isinstance(message.request.body, ReleaseLock)
                )
                or deliver(sender, addr, message)
            )
        assert len(await leader.locks.list()) == 1
        with pytest.raises(LeaseLost):
            await lease.cluster.configs.create("late", b"1")


async def test_a_lease_ends_when_the_system_resumes_after_its_ttl(monkeypatch):
    suspended_s = 0
    monkeypatch.setattr(clock, "boot_time", lambda: time.monotonic() + suspended_s)
    async with Cluster.init(executor=CallableExecutor()) as cluster:
        with trio.fail_after(30), pytest.raises(LeaseLost):
            async with cluster.lock("deploy", ttl=600) as lease:
                await trio.sleep(0.01)
                suspended_s = 600
                await trio.sleep_forever()
        assert not lease.is_held


@pytest.mark.usefixtures("answers_are_messages")
async def test_a_duplicated_forward_is_answered_once():
    async with managers() as swarm:
        _, follower = await roles(swarm)
        deliver, replies = swarm.network.deliver, []

        def duplicating(sender, addr, message):
            if isinstance(message, ForwardRequest):
                deliver(sender, addr, message)
            elif isinstance(message, ForwardReply):
                replies.append(message)
            return deliver(sender, addr, message)

        swarm.network.deliver = duplicating
        await follower.configs.create("a", b"1")
        await swarm.advance(1)
        assert len(replies) == 1


async def test_apply_is_refused_at_once_if_the_owner_is_gone():
    async with managers(1) as swarm:
        cluster, fenced = await swarm.leader(), []

        async def reconcile(parent, cluster):
            fenced.append(cluster)

        async with cluster.controller(Text, reconcile):
            parent = await cluster.objects(Text).create("parent", Text(""))
            await swarm.advance(1)
            await parent.remove()
            commits = len(swarm.history)
            with pytest.raises(NotFound):
                await fenced[0].objects(Text, kind="Child").apply("child", Text(""))
            assert len(swarm.history) < commits + 10


async def test_a_join_without_an_answer_has_an_unknown_outcome():
    async with managers(1) as swarm:
        deliver = swarm.network.deliver
        swarm.network.deliver = lambda sender, addr, message: (
            isinstance(message, JoinReply) or deliver(sender, addr, message)
        )
        with pytest.raises(Unavailable) as raised:
            await swarm.join("late")
        assert len(await (await swarm.leader()).nodes.list()) == 2
        assert raised.value.outcome == "unknown"


async def test_a_retried_call_that_times_out_reports_its_whole_timeout():
    async with managers() as swarm:
        _, follower = await roles(swarm)
        deliver = swarm.network.deliver
        swarm.network.deliver = lambda sender, addr, message: (
            isinstance(message, ForwardRequest) or deliver(sender, addr, message)
        )
        with pytest.raises(DeadlineExceeded, match="no answer within 20 s"):
            await follower.configs.create("unanswered", b"x")
        swarm.network.deliver = deliver
