"""One lock object can be kept in a variable and entered again, like ``threading.Lock``."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from pyswarm import Cluster, DeadlineExceeded, blocking


async def test_a_lock_can_be_entered_again_after_a_timeout_but_is_not_reentrant():
    async with Cluster.init() as cluster:
        lock = cluster.lock("a", timeout=0)
        async with cluster.lock("a"):
            with pytest.raises(DeadlineExceeded):
                await lock.__aenter__()
        for _ in range(2):
            async with lock as lease:
                with pytest.raises(RuntimeError, match="not reentrant"):
                    await lock.__aenter__()
                assert lease.is_held
            assert not lease.is_held


def test_asyncio_tasks_that_share_a_lock_object_exclude_each_other():
    leases = []

    async def use(lock):
        async with lock as lease:
            leases.append(lease)
            await asyncio.sleep(0.01)
            assert [one for one in leases if one.is_held] == [lease]

    async def main():
        async with Cluster.init() as cluster:
            lock = cluster.lock("a")
            await asyncio.gather(*(use(lock) for _ in range(4)))

    asyncio.run(main())
    assert len({lease.token for lease in leases}) == 4


def test_each_thread_sees_and_releases_its_own_lease_of_a_semaphore():
    together = threading.Barrier(2, timeout=60)

    def use(_):
        with lock as lease:
            together.wait()
            assert lock.token == lease.token and lease.is_held
        assert not lease.is_held
        return lease.token

    with blocking.Cluster.init() as cluster, ThreadPoolExecutor(2) as pool:
        lock = cluster.lock("a", limit=2)
        assert len(set(pool.map(use, range(6)))) == 6
        lease = pool.submit(lock.__enter__).result()
        lock.__exit__(None, None, None)
        assert not lease.is_held
