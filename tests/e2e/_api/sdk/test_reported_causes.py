"""The log, the errors and ``health()`` name what an application could not see otherwise."""

import asyncio

import pytest

from pyswarm import CallableExecutor, Cluster, Unavailable, blocking
from pyswarm._io import internals
from support.storages import DictStorage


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
