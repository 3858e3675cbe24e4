"""What operators see of singletons, partitions and controllers in trouble, and what carries on."""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections import Counter
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass

import pytest

from pyswarm import LeaseLost, NotFound
from pyswarm.testing import LocalSwarm, VirtualEventLoop

pytestmark = [pytest.mark.computes, pytest.mark.long]


@dataclass(frozen=True)
class Note:
    text: str = ""


def with_swarm(managers):
    """Run ``async def test(swarm)`` under asyncio, in virtual time."""

    def decorate(case):
        async def main():
            async with LocalSwarm(managers, 0, heartbeat_period=5) as swarm:
                await case(swarm)

        @functools.wraps(case, assigned=("__name__",))
        def test():
            with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
                runner.run(main())

        del test.__wrapped__
        return test

    return decorate


async def idle(*arguments):
    await asyncio.Event().wait()


async def fail(*arguments):
    raise OSError("no broker")


async def ignore_cancellations_until(event):
    while not event.is_set():
        with suppress(asyncio.CancelledError):
            await event.wait()


async def problems(swarm):
    """Return the problems of work by their codes, after checking that all replicas agree."""
    healths = [await manager.health() for manager in swarm.managers]
    assert all(health.is_ready for health in healths)
    (found,) = {tuple(p for p in one.problems if p.code.startswith("work-")) for one in healths}
    assert not (found and any(health.is_healthy for health in healths))
    return {problem.code: problem.message for problem in found}


@pytest.mark.long
@with_swarm(3)
async def test_a_singleton_that_keeps_failing_is_a_problem_until_it_has_recovered(swarm):
    is_broken = True

    async def bill(lease):
        await (fail if is_broken else idle)()

    async with swarm["node-2"].singleton("billing", bill):
        await swarm.advance(1)
        assert await problems(swarm) == {}
        await swarm.advance(7)
        for _ in range(20):  # it never looks healthy between two attempts
            message = (await problems(swarm))["work-failing"]
            await swarm.advance(5)
        assert message.startswith("singleton billing: its function keeps failing, last on node-2")
        assert "OSError: no broker" in message
        is_broken = False
        await swarm.advance(62)
        assert await problems(swarm) == {}


@with_swarm(1)
async def test_a_singleton_that_fails_every_few_minutes_stays_a_problem(swarm):
    async def bill(lease):
        await asyncio.sleep(120)
        await fail()

    async with swarm["node-1"].singleton("billing", bill, ttl=60):
        await swarm.advance(3 * 120 + 110)
        assert list(await problems(swarm)) == ["work-failing"]


@with_swarm(3)
async def test_a_failing_partition_is_named_while_the_others_run(swarm):
    async def consume(partition, lease):
        await (fail if partition == 5 else idle)()

    await swarm.run_on_managers(lambda cluster: cluster.partitions("orders", 8, consume))
    await swarm.advance(50)
    assert list(found := await problems(swarm)) == ["work-failing"]
    assert found["work-failing"].startswith("partitions orders: partition 5")
    assert any("partition 5 of orders fails on" in line for line in swarm.timeline)
    assert any("node-1 holds partitions" in line for line in swarm.timeline)


@pytest.mark.long
@with_swarm(1)
async def test_the_failure_of_many_partitions_is_one_short_problem(swarm):
    async with swarm["node-1"].partitions("orders", 120, fail):
        await swarm.advance(8)
        assert len((await problems(swarm))["work-failing"]) < 200


@pytest.mark.parametrize("kind", ["singleton", "partitions", "controller"])
def test_work_whose_only_process_has_died_is_a_problem_until_it_is_released(kind):
    def begin(cluster):
        if kind == "controller":
            return cluster.controller(Note, idle)
        if kind == "partitions":
            return cluster.partitions("Note", 4, idle)
        return cluster.singleton("Note", idle)

    @with_swarm(3)
    async def case(swarm):
        doomed = swarm["node-3"]
        await swarm.run_on_managers(lambda one: begin(one) if one is doomed else idle())
        await swarm.advance(3)
        await swarm.crash(doomed)
        await swarm.advance(20)
        assert await problems(swarm) == {}
        await swarm.advance(25)
        assert (await problems(swarm))["work-unowned"].startswith(f"{kind} Note: no process")
        name = "controller/Note" if kind == "controller" else "Note"
        await swarm["node-1"].locks.release(name)
        await swarm.advance(1)
        assert await problems(swarm) == {}
        with pytest.raises(NotFound):
            await swarm["node-1"].locks.release(name)

    case()


@with_swarm(3)
async def test_a_successor_a_clean_stop_and_an_expired_plain_lock_are_no_problem(swarm):
    async def application(cluster):
        async with cluster.singleton("billing", idle), cluster.lock(cluster.node_id):
            await idle()

    async with swarm["node-2"].partitions("orders", 4, idle):
        await swarm.advance(1)
    await swarm.run_on_managers(application)
    await swarm.advance(3)
    holder, *_ = await swarm["node-1"].locks.list("billing")
    await swarm.crash(holder.node_id)
    await swarm.advance(50)
    assert await problems(swarm) == {}


@with_swarm(1)
async def test_objects_that_wait_for_a_controller_that_has_left_are_a_problem(swarm):
    cluster = swarm["node-1"]
    notes = cluster.objects(Note)
    await notes.create("data", Note())
    await swarm.advance(40)
    assert await problems(swarm) == {}  # this kind may need no controller
    async with cluster.controller(Note, lambda note, cluster: None):
        await swarm.advance(1)
    await swarm.advance(40)
    assert await problems(swarm) == {}
    await notes.create("new", Note())
    await swarm.advance(40)
    assert (await problems(swarm))["work-unowned"].startswith("controller Note: no process runs")


@with_swarm(1)
async def test_a_controller_that_fails_for_every_object_is_a_problem(swarm):
    cluster = swarm["node-1"]

    async def reconcile(note, cluster):
        if not note.spec.text:
            await fail()

    async with cluster.controller(Note, reconcile):
        await cluster.objects(Note).create("first", Note())
        await swarm.advance(61)
        assert "OSError: no broker" in (await problems(swarm))["work-failing"]
        await cluster.objects(Note).create("second", Note("works"))
        await swarm.advance(1)
        assert await problems(swarm) == {}


@with_swarm(3)
async def test_a_failing_singleton_stays_a_problem_if_its_process_dies_but_not_if_it_leaves(swarm):
    doomed = swarm["node-3"]
    await swarm.run_on_managers(
        lambda one: one.singleton("dies", fail) if one is doomed else idle()
    )
    async with swarm["node-2"].singleton("leaves", fail):
        await swarm.advance(5)
    await swarm.crash(doomed)
    await swarm.advance(35)
    health = await swarm["node-1"].health()
    (problem,) = [one for one in health.problems if one.code.startswith("work-")]
    assert problem.message.startswith("singleton dies: no process has run it")


@with_swarm(1)
async def test_a_process_that_fails_every_partition_is_a_steady_problem(swarm):
    cluster = swarm["node-1"]
    async with cluster.partitions("orders", 16, idle), cluster.partitions("orders", 16, fail):
        await swarm.advance(8)
        for _ in range(30):
            assert list(await problems(swarm)) == ["work-failing"]
            await swarm.advance(5)


@pytest.mark.parametrize("has_standby", [False, True])
def test_a_singleton_that_outlives_a_forced_release_is_a_problem(has_standby):
    @with_swarm(1)
    async def case(swarm):
        cluster, released, calls = swarm["node-1"], asyncio.Event(), []

        async def bill(lease):
            calls.append(lease)
            await ignore_cancellations_until(released)

        async with cluster.singleton("billing", bill), AsyncExitStack() as stack:
            await swarm.advance(1)
            if has_standby:
                await stack.enter_async_context(cluster.singleton("billing", idle))
            await cluster.locks.release("billing")
            await swarm.advance(40)
            (message,), count = (await problems(swarm)).values(), len(calls)
            released.set()
        assert "still runs" in message and count == 1

    case()


@with_swarm(1)
async def test_records_of_failures_cause_no_events_of_their_own(swarm):
    cluster = swarm["node-1"]
    start = (await cluster.status()).version
    async with cluster.singleton("billing", fail):
        await swarm.advance(1)
    await cluster.objects(Note).create("last", Note())
    async with cluster.events(after=start, kinds=["resource"]) as events:
        assert (await anext(events)).name == "Note/last"


@with_swarm(3)
async def test_a_partition_that_never_ends_holds_up_only_itself_after_an_outage(swarm):
    released, starts = asyncio.Event(), Counter()

    async def consume(partition, lease):
        starts[partition] += 1
        await (ignore_cancellations_until(released) if partition == 3 else idle())

    async with swarm["node-1"].partitions("orders", 8, consume) as mine:
        await swarm.advance(2)
        swarm.network.isolate("node-1")
        await swarm.advance(15)
        swarm.network.heal()
        await swarm.advance(45)
        held, calls, found = mine.held, starts[3], await problems(swarm)
        released.set()
        await swarm.advance(1)
        assert (held, calls) == (set(range(8)) - {3}, 1)
        assert "the function of partition 3 was cancelled but still runs" in found["work-stuck"]
        assert "no process accepts partition 3" in found["work-unowned"]
        await swarm.advance(3)
        assert len(mine.held) == 8 and await problems(swarm) == {}


@with_swarm(1)
async def test_a_call_that_never_ends_holds_up_only_its_own_object(swarm):
    cluster, released, calls = swarm["node-1"], asyncio.Event(), []

    async def reconcile(note, cluster):
        calls.append(note.name)
        if note.name == "stuck":
            await ignore_cancellations_until(released)

    async with cluster.controller(Note, reconcile, concurrency=1) as controller:
        await cluster.objects(Note).create("stuck", Note())
        await swarm.advance(1)
        await cluster.locks.release("controller/Note")
        await cluster.objects(Note).create("other", Note())
        await swarm.advance(20)
        seen, found = calls.copy(), await problems(swarm)
        released.set()
        await swarm.advance(1)
        assert seen == ["stuck", "other"] and list(found) == ["work-stuck"]
        assert calls == ["stuck", "other", "stuck"] and controller.is_active


@with_swarm(1)
async def test_a_slow_clean_up_of_a_stopping_process_delays_only_its_own_partition(swarm):
    cluster, finished = swarm["node-1"], []

    async def consume(partition, lease):
        try:
            await idle()
        finally:
            await asyncio.sleep(25 * (partition == slow))
            await lease.cluster.configs.create(f"offset-{partition}", b"1")
            finished.append(partition)

    async with cluster.partitions("orders", 12, idle) as staying, AsyncExitStack() as stack:
        leaving = await stack.enter_async_context(cluster.partitions("orders", 12, consume))
        await swarm.advance(2)
        slow, owned = min(leaving.held), leaving.held
        stopping = asyncio.create_task(stack.aclose())
        await swarm.advance(2)
        assert staying.held == set(range(12)) - {slow}
        async with cluster.partitions("orders", 12, idle) as newcomer:
            await swarm.advance(2)
            assert {len(staying.held), len(newcomer.held)} == {5, 6}
        await stopping
        assert set(finished) == owned and leaving.failures == 0


@with_swarm(3)
async def test_a_partition_learns_of_the_loss_and_its_refused_commit_is_kept(swarm):
    async def consume(partition, lease):
        try:
            await idle()
        finally:
            assert await lease.wait_lost(0.5)
            raise LeaseLost("refused", details={"lock": "orders"})

    async with swarm["node-1"].partitions("orders", 1, consume) as mine:
        await swarm.advance(2)
        swarm.network.isolate("node-1")
        await swarm.advance(12)
        assert isinstance(mine.last_error, LeaseLost) and mine.failures == 0


@with_swarm(1)
async def test_a_cancellation_after_the_loss_is_repeated_in_consecutive_rounds(swarm):
    cluster, cancelled_at = swarm["node-1"], []

    async def consume(lease):
        while len(cancelled_at) < 4:
            with suppress(asyncio.CancelledError):
                await idle()
            cancelled_at.append(cluster.now())

    async with cluster.singleton("billing", consume):
        await swarm.advance(1)
        await cluster.locks.release("billing")
        await swarm.advance(4)
    assert [round(at - cancelled_at[0], 3) for at in cancelled_at] == [0, 1, 1, 1]


@with_swarm(1)
async def test_a_rule_that_raises_not_found_is_tried_again(swarm):
    cluster, calls = swarm["node-1"], []

    def rule(load):
        calls.append(load)
        raise NotFound("the config of the rule is missing")

    await cluster.services.create("web", image="web", replicas=0)
    async with cluster.autoscale("web", rule, max=2, every=1):
        await swarm.advance(3.5)
    assert len(calls) == 3


@with_swarm(1)
async def test_a_call_that_ignores_its_timeout_frees_its_slot(swarm):
    cluster, released, calls = swarm["node-1"], asyncio.Event(), []

    async def reconcile(note, cluster):
        calls.append(note.name)
        if note.name == "stuck" and not released.is_set():
            await ignore_cancellations_until(released)
            raise OSError("late")

    async with cluster.controller(Note, reconcile, concurrency=1, timeout=1) as controller:
        await cluster.objects(Note).create("stuck", Note())
        await cluster.objects(Note).create("other", Note())
        await swarm.advance(12)
        seen = calls.copy()
        released.set()
        await swarm.advance(1)
    assert seen == ["stuck", "other"] and str(controller.last_error.__cause__) == "late"


def test_a_controller_logs_a_group_of_exceptions_whenever_its_members_change(caplog):
    members = iter([OSError("first"), OSError("first"), KeyError("second")])

    @with_swarm(1)
    async def case(swarm):
        async def reconcile(note, cluster):
            if member := next(members, None):
                raise ExceptionGroup("two failures", [member, ValueError()])

        async with swarm["node-1"].controller(Note, reconcile):
            await swarm["node-1"].objects(Note).create("note", Note())
            await swarm.advance(10)

    case()
    logged = [one.exc_info[1] for one in caplog.records if one.exc_info]
    assert [(one.message, one.exceptions[0].args) for one in logged] == [
        ("two failures", ("first",)),
        ("two failures", ("second",)),
    ]


@with_swarm(1)
async def test_a_brief_outage_of_all_partitions_does_not_hide_one_that_keeps_failing(swarm):
    failed = set()

    async def consume(partition, lease):
        if partition == 105 or partition not in failed:
            failed.add(partition)
            await fail()

    async with swarm["node-1"].partitions("orders", 110, consume):
        await swarm.advance(160)
        assert "partition 105 keeps failing" in (await problems(swarm))["work-failing"]


@with_swarm(1)
async def test_a_node_whose_function_swallows_its_cancellation_stops_in_virtual_time(swarm):
    async def bill(lease):
        with suppress(asyncio.CancelledError):
            await idle()
        await idle()

    await swarm.run_on_managers(lambda cluster: cluster.singleton("billing", bill, ttl=60))
    await swarm.advance(1)
    await swarm.stop("node-1")
    assert not swarm.nodes


@with_swarm(1)
async def test_a_decorator_may_supply_arguments(swarm):
    class Injecting:
        """Like the proxies of `wrapt`, this shows the signature of the function that it wraps."""

        def __init__(self, function):
            self.__wrapped__, self.__signature__ = function, inspect.signature(function)

        async def __call__(self, *arguments):
            await self.__wrapped__(*arguments, "database")

    seen = []

    @Injecting
    async def bill(lease, database):
        seen.append(database)

    async with swarm["node-1"].singleton("billing", bill):
        await swarm.advance(1)
    assert seen == ["database"]
