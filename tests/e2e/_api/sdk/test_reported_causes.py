"""The log, the errors and ``health()`` name what an application could not see otherwise."""

import asyncio
import time

import pytest

from pyswarm import CallableExecutor, Cluster, Unavailable, blocking
from pyswarm._api.sdk.leases import callbacks
from pyswarm._io.ioutil import internals
from support.held_objects import Member, one_node
from support.storages import DictStorage
from support.swarms import WAIT_S, until


async def test_a_lock_or_object_that_ends_with_its_outer_lease_is_logged(caplog):
    async with one_node() as (swarm, cluster, _):
        async with cluster.lock("shop") as shop, shop.cluster.lock("queue") as lease:
            await lease.cluster.lock("order-17").start()
            await lease.cluster.objects(Member).hold("packer", Member()).start()
            await (await lease.cluster.lock("released").start()).release()
            independent = await cluster.lock("order-18").start()
        await swarm.advance(1)
        lock, held = (line for line in caplog.messages if "lock.outer-ended" in line)
        assert "order-17" in lock and "queue" in lock and "packer" in held
        assert independent.is_held
        await independent.release()


@pytest.mark.parametrize(("method", "count"), [("singleton", []), ("partitions", [2])])
async def test_a_plain_function_is_named_while_it_blocks(method, count, caplog, monkeypatch):
    monkeypatch.setattr(callbacks, "BLOCKING_S", 0.001)
    calls, deadline = [], time.monotonic() + WAIT_S

    def send_invoices(*arguments):
        while "send_invoices" not in caplog.text and time.monotonic() < deadline:
            time.sleep(0.001)
        time.sleep(0.02)
        calls.append(arguments)

    async with (
        Cluster.init(executor=CallableExecutor({})) as cluster,
        getattr(cluster, method)("billing", *count, send_invoices, ttl=300),
    ):
        await until(lambda: len(calls) == max(count, default=1))
    (warning,) = (line for line in caplog.messages if "callback.blocking" in line)
    assert "billing" in warning and "send_invoices" in warning


def test_health_under_asyncio_reports_a_missing_safeguard_and_a_close(monkeypatch, request):
    async def codes(cluster):
        return [problem.code for problem in (await cluster.health()).problems]

    async def main():
        async with Cluster.init(executor=CallableExecutor({})) as cluster:
            assert await codes(cluster) == []
            monkeypatch.setitem(internals.NEEDS, internals.AWAITED_WORK, {"asyncio": "_renamed"})
            internals.is_available.cache_clear()
            assert await codes(cluster) == ["safeguard-off"]
            assert "asyncio._renamed" in (await cluster.health()).problems[0].message
        assert await codes(cluster) == ["stopped"]

    request.addfinalizer(internals.is_available.cache_clear)
    asyncio.run(main())


def test_health_in_blocking_code_reports_a_close():
    with blocking.Cluster.init(executor=CallableExecutor({})) as cluster:
        assert cluster.health().is_ready
    assert [problem.code for problem in cluster.health().problems] == ["stopped"]


@pytest.mark.long
async def test_calls_and_health_name_the_error_of_a_storage():
    def fail(changes):
        raise ConnectionError("the database is restarting")

    storage = DictStorage()
    async with Cluster.init(storage=storage, executor=CallableExecutor({})) as cluster:
        storage.write = fail
        for name in "ab":
            with pytest.raises(Unavailable) as raised:
                await cluster.configs.create(name, "x")
            assert "the database is restarting" in raised.value.message
            assert "too few managers" not in str(raised.value)
        del storage.write
        problems = (await cluster.health()).problems
        assert {problem.code for problem in problems} == {"no-leader", "disk"}
        for problem in problems:
            assert "is restarting" in problem.message and "election" not in problem.message
