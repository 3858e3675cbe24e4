"""``cluster.partitions``: one owner for each partition, and even shares."""

from collections import Counter
from contextlib import AsyncExitStack

import pytest
import trio

from pyswarm import InvalidArgument, LeaseLost, LocalSwarm, blocking
from support.calling_styles import caller as caller, done, entered


class Consumers:
    """Functions that check that no partition has two owners, and that its tokens grow."""

    def __init__(self):
        self.leases, self.starts, self.violations = {}, Counter(), []
        self.running = {}

    def of(self, process, fails=lambda partition: False, cleans_up_for=0.0):
        async def consume(partition, lease):
            earlier = self.leases.get(partition)
            if partition in self.running or (earlier and earlier.token >= lease.token):
                self.violations.append((process, partition))
            self.leases[partition], self.running[partition] = lease, process
            self.starts[partition] += 1
            try:
                await trio.sleep(0.05)
                if fails(partition):
                    raise ValueError(partition)
                await trio.sleep_forever()
            finally:
                with trio.CancelScope(shield=True):
                    await trio.sleep(cleans_up_for)
                del self.running[partition]

        return consume

    def shares(self):
        assert not self.violations
        return sorted(Counter(self.running.values()).values())


async def test_processes_that_come_and_go_move_few_partitions_and_need_no_ttl():
    consumers = Consumers()
    async with LocalSwarm(3, 0, virtual_time=True) as swarm, AsyncExitStack() as stack:
        first, second, third = (
            cluster.partitions("orders", 64, consumers.of(n, cleans_up_for=0.5), ttl=60)
            for n, cluster in enumerate(swarm.managers)
        )
        for block in (first, second):
            mine = await stack.enter_async_context(block)
            await swarm.advance("1s")
        before = dict(consumers.leases)
        async with third:
            await swarm.advance("1s")
            assert consumers.shares() == [21, 21, 22]
            assert consumers.starts.total() == 64 + 32 + 21
            assert mine.held == {one for one, owner in consumers.running.items() if owner == 1}
            assert len(await swarm.managers[0].locks.list()) == 3
            moved = next(one for one, owner in consumers.running.items() if owner == 2)
            assert not before[moved].is_held
            with pytest.raises(LeaseLost):
                await before[moved].cluster.configs.create("late", b"x")
            await consumers.leases[moved].cluster.configs.create("current", b"x")
        await swarm.advance("200ms")
        assert consumers.shares() == [32, 32]
        assert consumers.starts.total() == 64 + 32 + 21 + 21


async def test_an_isolated_process_stops_before_its_partitions_move_and_rejoins_afterwards():
    consumers = Consumers()
    async with LocalSwarm(3, 0, virtual_time=True) as swarm, AsyncExitStack() as stack:
        for n, cluster in enumerate(swarm.managers):
            await stack.enter_async_context(cluster.partitions("orders", 6, consumers.of(n)))
        await swarm.advance("1s")
        swarm.network.isolate("node-1")
        await swarm.advance("15s")
        assert consumers.shares() == [3, 3]
        swarm.network.heal()
        await swarm.advance("20s")
        assert consumers.shares() == [2, 2, 2]
        tokens = {lease.token for lease in consumers.leases.values()}
        await swarm.managers[0].locks.release("orders")
        consumers.running.clear()  # an operator's release may overlap
        await swarm.advance("3s")
        assert min(lease.token for lease in consumers.leases.values()) > max(tokens)


@pytest.mark.long
@pytest.mark.parametrize("fails_on", [(0,), (0, 1)])
async def test_a_failing_partition_moves_and_backs_off_without_disturbing_the_others(fails_on):
    consumers = Consumers()
    async with LocalSwarm(1, 0, virtual_time=True) as swarm, AsyncExitStack() as stack:
        (cluster,), blocks, broken = swarm.managers, [], []
        for n in range(2):
            function = consumers.of(n, lambda one, n=n: n in fails_on and one in broken)
            blocks.append(await stack.enter_async_context(cluster.partitions("p", 8, function)))
            broken[:] = [0]
            await swarm.advance("10ms")
        await swarm.advance("2m")
        assert isinstance(blocks[0].last_error, ValueError)
        assert consumers.starts[0] < 30
        assert sum(consumers.starts[one] for one in range(1, 8)) <= 7 + 4 + 2
        if fails_on == (0,):
            assert consumers.running[0] == 1
        broken.clear()
        await swarm.advance("31s")
        assert consumers.shares() == [4, 4]


async def test_two_counts_never_run_together_and_the_more_common_one_is_used(caplog):
    consumers = Consumers()
    async with LocalSwarm(1, 0, virtual_time=True) as swarm, AsyncExitStack() as stack:
        (cluster,) = swarm.managers
        old = cluster.partitions("orders", 2, consumers.of("old", cleans_up_for=1))
        await stack.enter_async_context(old)
        for number, expected in ((1, [2]), (2, [3, 3])):
            await swarm.advance("1s")
            await stack.enter_async_context(cluster.partitions("orders", 6, consumers.of(number)))
            await swarm.advance("500ms")
            assert set(consumers.running.values()) == {"old"}
            await swarm.advance("1s")
            assert consumers.shares() == expected
        assert "most processes use 2 partitions, not 6" in caplog.text


def test_partitions_work_for_every_kind_of_caller(caller):
    async def scenario(cluster):
        for count in (0, True, "8", 10**6):
            with pytest.raises(InvalidArgument, match="partitions"):
                cluster.partitions("orders", count, print)
        calls = []

        async def note(*call):
            calls.append(call)

        work = (lambda *call: calls.append(call)) if isinstance(cluster, blocking.Cluster) else note
        first, second = (cluster.partitions("orders", 4, work) for _ in range(2))
        async with entered(first) as one, entered(second) as other:
            # A partition that moves is held shortly before its new call records the new lease.
            while (len(one.held), len(other.held), sum(c[1].is_held for c in calls)) != (2, 2, 4):
                await caller.sleep(0.01)
            assert one.held | other.held == {0, 1, 2, 3}  # a function that returns keeps it
            lease = dict(calls)[min(one.held)]
            await done(lease.cluster.configs.create("offset", b"7"))
        assert not one.held
        assert await done(cluster.locks.list()) == []

    caller.run(scenario)


async def test_a_partition_stays_where_it_works_although_token_time_stands_still():
    consumers = Consumers()
    async with LocalSwarm(1, 0, virtual_time=True) as swarm, AsyncExitStack() as stack:
        cluster = await swarm.restart(await swarm.stop(swarm.managers[0]), force_new_cluster=True)
        for n in range(2):
            function = consumers.of(n, lambda one, n=n: n == 0 and one in (0, 7))
            await stack.enter_async_context(cluster.partitions("p", 8, function))
            await swarm.advance("10ms")
        await swarm.advance("60s")
        starts = consumers.starts.total()
        await swarm.advance("40s")
        assert (consumers.starts.total(), consumers.shares()) == (starts, [4, 4])
