"""One lock object can be kept in a variable and entered again, like ``threading.Lock``."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from pyswarm import Cluster, DeadlineExceeded, NotStarted, blocking
from pyswarm._io.ioutil.reuse import Uses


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


@pytest.fixture
def semaphore():
    with blocking.Cluster.init() as cluster:
        yield cluster.lock("a", limit=3)


def in_thread(function, *arguments):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result()


def held_by_with(lock):
    with lock as lease:
        yield lease


def held_by_stack(lock):
    with ExitStack() as stack:
        yield stack.enter_context(lock)


@pytest.mark.parametrize("dependency", [held_by_with, held_by_stack])
def test_a_generator_releases_its_own_lease_in_any_thread(semaphore, dependency):
    """FastAPI runs each half of a dependency in whichever thread of its pool is free."""
    first, second, third = (dependency(semaphore) for _ in range(3))
    leases = [in_thread(next, first), next(second)]
    next(first, None)
    assert [lease.is_held for lease in leases] == [False, True]
    leases.append(next(third))
    in_thread(second.close)
    assert [lease.is_held for lease in leases] == [False, False, True]
    assert semaphore.token == leases[2].token
    with semaphore as own, pytest.raises(RuntimeError, match="not reentrant"):
        next(dependency(semaphore))
    assert leases[2].is_held and not own.is_held
    third.close()


def test_a_thread_that_holds_nothing_cannot_release_a_shared_lock(semaphore):
    with semaphore as lease:
        assert in_thread(getattr, semaphore, "token") == lease.token  # it is not shared yet
        other = held_by_with(semaphore)
        in_thread(next, other)
        with pytest.raises(RuntimeError, match="several holders"):
            in_thread(semaphore.__exit__, None, None, None)
        other.close()
        in_thread(semaphore.close)
        with pytest.raises(NotStarted, match="another thread"):
            in_thread(getattr, semaphore, "release")
        assert lease.is_held


def test_a_started_lock_can_be_entered_and_then_closed(semaphore):
    started = semaphore.start()
    with semaphore as entered:
        semaphore.close()
        assert started.is_held and not entered.is_held
    semaphore.close()
    assert not started.is_held


def test_a_lock_is_not_reentrant_in_a_generator(semaphore):
    def nested():
        with semaphore, semaphore:
            yield

    with pytest.raises(RuntimeError, match="not reentrant"):
        next(nested())


def test_callers_that_race_for_the_first_use_get_different_blocks():
    uses = Uses(lambda: "new")
    assert [uses.next("original", is_used=False) for _ in range(2)] == ["original", "new"]
