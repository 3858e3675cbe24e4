"""A commit wakes only the callers that it concerns, and the others miss nothing."""

from collections import Counter
from contextlib import AsyncExitStack, suppress
from functools import partial

import pytest
import trio

from pyswarm import Cluster, Grants, LeaseLost, new_secret
from pyswarm._api.control import server
from pyswarm._api.sdk.leases import locks
from pyswarm._api.sdk.object_requests import ObjectRequests
from pyswarm._base import steps
from pyswarm._core.node.coordination.listeners import BOOKMARK_EVERY, Interest, Listeners
from pyswarm._core.store import watch
from pyswarm._runtime.node import RunningNode
from pyswarm.model.custom_objects.object_filter import ObjectFilter
from pyswarm.testing import LocalSwarm
from support.credentials import Report, limited_to, manager
from support.held_objects import Mailbox
from support.locks import queued
from support.object_caches import Flag, virtual
from support.swarms import free_ports, until


@pytest.fixture
def waits(monkeypatch):
    """The waits for a commit, as they begin. A caller that is woken in vain begins another."""
    begun, wait_changed = [], RunningNode.wait_changed

    def counted(self, interest=None):
        begun.append(interest)
        return wait_changed(self, interest)

    monkeypatch.setattr(RunningNode, "wait_changed", counted)
    return begun


async def test_renewals_and_handovers_wake_no_other_waiter(waits):
    async with virtual() as (swarm, cluster, _), trio.open_nursery() as nursery:
        order = []

        async def wait(number):
            async with cluster.lock("migrate", ttl=1):
                order.append(number)
                await trio.sleep(1)

        for number in range(10):
            nursery.start_soon(wait, number)
            await swarm.advance("10ms")
        async with cluster.lock("other"):
            queue = await cluster.locks.list("migrate")
        assert [lock.is_held for lock in queue] == [True] + 9 * [False]
        await swarm.advance("11s")
        assert order == [*range(10)]
        assert len(waits) <= 4 * sum(range(10)) + 20  # each is woken by its own renewals only


async def test_only_the_holder_of_a_lock_polls_for_a_suspend_of_the_system(monkeypatch):
    readings, lease_clock = [], locks.lease_clock

    def counted_clock():
        now, times = lease_clock(), []
        readings.append(times)
        return lambda: times.append(now()) or times[-1]

    async def wait():
        async with cluster.lock("migrate", ttl=900):
            pass

    monkeypatch.setattr(locks, "lease_clock", counted_clock)
    monkeypatch.setattr(locks, "SUSPEND_CHECK_S", 0.001)
    async with manager() as cluster, trio.open_nursery() as nursery, cluster.lock("migrate"):
        nursery.start_soon(wait)
        await queued(cluster, 2)
        holder, waiter = readings
        holder.clear()
        await until(lambda: len(holder) >= 100)
        assert len(waiter) < 20


async def test_a_write_wakes_only_the_readers_that_select_it(waits):
    async with virtual() as (swarm, cluster, flags), AsyncExitStack() as stack:
        other = await flags.create("other", Flag())
        nursery = await stack.enter_async_context(trio.open_nursery())
        stack.callback(nursery.cancel_scope.cancel)
        nursery.start_soon(other.wait_for, lambda current: False)
        for stream in flags.watch(name="absent"), flags.watch(label="absent"):
            nursery.start_soon(anext, stream)
        await stack.enter_async_context(cluster.objects(Report).cache())
        await stack.enter_async_context(flags.cache(prefix="web/"))
        cache = await stack.enter_async_context(flags.cache(prefix="db/"))
        await swarm.advance("10ms")
        waits.clear()
        await flags.create("db/leader", Flag())
        await swarm.advance("10ms")
        assert [*cache] == ["db/leader"]
        assert len([one for one in waits if one is not None]) == 1


async def test_writes_neither_examine_nor_wake_the_watches_of_other_prefixes(waits, monkeypatch):
    async with virtual() as (swarm, _, flags), AsyncExitStack() as stack:
        for number in range(20):
            cache = await stack.enter_async_context(flags.cache(prefix=f"tenant-{number}/"))
        flag = await flags.create("tenant-1", Flag())
        await swarm.advance("10ms")
        waits.clear()
        monkeypatch.setattr(ObjectFilter, "matches", lambda *_: pytest.fail("it was examined"))
        for number in range(BOOKMARK_EVERY + 5):
            await flag.update(Flag(number + 1))
        await cache.sync()
        assert not any(waits)


async def idle(task):
    await trio.sleep_forever()


def with_idle_tasks():
    return LocalSwarm(1, 0, images={"idle": idle}, virtual_time=True)


async def test_objects_and_locks_wake_nobody_who_waits_for_workloads(waits):
    async def reconcile(obj, cluster):
        pass

    async def read(stream):
        async for _ in stream:
            pass

    async with with_idle_tasks() as swarm, trio.open_nursery() as nursery:
        cluster = await swarm.leader()
        job = await cluster.services.create("job", image="idle", mode="replicated-job")
        nursery.start_soon(job.wait_converged)
        nursery.start_soon(partial(cluster.run, ["idle"], image="idle"))
        watch = ObjectRequests(cluster._backend)._builtin_updates("node")
        for stream in job.logs(follow=True), cluster.events(kinds=["secret"]), watch:
            nursery.start_soon(read, stream)
        async with cluster.controller(Report, reconcile):
            await swarm.advance("1s")
            waits.clear()
            async with cluster.lock("migrate"):
                await cluster.objects(Flag).create("on", Flag())
            await swarm.advance("10ms")
            assert not any(waits)
            assert len(waits) <= 3  # the node's own task, once for each commit
        nursery.cancel_scope.cancel()


async def test_a_wait_for_a_service_is_not_woken_by_other_services(waits):
    async with with_idle_tasks() as swarm, trio.open_nursery() as nursery:
        cluster = await swarm.leader()
        job = await cluster.services.create("job", image="idle", mode="replicated-job")
        nursery.start_soon(job.wait_converged)
        await swarm.advance("1s")
        waits.clear()
        await cluster.services.create("other", image="idle", replicas=3)
        await swarm.advance("1s")
        assert not any(waits)
        nursery.cancel_scope.cancel()


async def test_a_wait_misses_no_commit_that_arrives_while_its_query_pauses():
    async with virtual() as (_, cluster, flags), trio.open_nursery() as nursery:
        backend, flag = cluster._backend, await flags.create("on", Flag())

        def is_removed(view):
            found = view.get("resource", flag.id)
            if found is not None:
                nursery.start_soon(flag.remove)
            while backend.store.get("resource", flag.id) is not None:
                yield lambda: None
            return found is None or None

        async def after_a_pause(function):
            await trio.sleep(0.01)

        backend.pacer._call = after_a_pause
        assert await backend.wait_in_steps(is_removed, timeout=1)


async def test_a_timeout_of_zero_finds_a_service_whose_check_pauses(monkeypatch):
    async with with_idle_tasks() as swarm:
        web = await (await swarm.leader()).services.create("web", image="idle", replicas=3)
        await web.wait_converged()
        monkeypatch.setattr(steps, "STEP_OBJECTS", 1)
        await web.wait_converged(timeout=0, check=True)


async def test_a_sleeping_stream_of_events_does_not_fall_out_of_the_history():
    async with virtual() as (swarm, cluster, flags), trio.open_nursery() as nursery:
        cluster._backend.store._history.changes_max = 10
        events, names = cluster.events(kinds=["secret"]), []

        async def read():
            names.append((await anext(events)).name)

        nursery.start_soon(read)
        await swarm.advance("10ms")
        for number in range(20):
            await flags.apply("count", Flag(number))
        await cluster.update(task_history_retention_limit=3)  # this wakes every listener
        await cluster.secrets.create("key", b"1")
    assert names == ["key"]


async def test_only_a_waiting_watch_of_the_same_query_proves_that_nothing_has_changed():
    async with virtual() as (_, cluster, flags):
        store, listeners, wake = cluster._backend.store, Listeners(), lambda version: None
        commits = store.watch()
        interest = Interest(("kind", "Flag"), None, store.version, "query")
        listeners.add(wake, interest)

        async def is_idle_after(write):
            await write
            assert not listeners.is_idle(interest, store)  # the commit is not announced yet
            for commit in commits.take():
                listeners.on_commit(commit, store)
            return listeners.is_idle(interest, store)

        assert await is_idle_after(cluster.objects(Report).create("other", Report()))
        assert not listeners.is_idle(interest._replace(query="other"), store)
        assert not await is_idle_after(flags.create("flag", Flag()))
        listeners.add(wake, later := interest._replace(reported=store.version))
        assert [listeners.is_idle(one, store) for one in (interest, later)] == [False, True]
        listeners.wake_all()
        assert not listeners.is_idle(later, store)


async def test_a_write_wakes_the_watches_of_all_its_prefixes_in_any_case():
    async with virtual() as (swarm, cluster, _), AsyncExitStack() as stack:
        flags = cluster.objects(Mailbox)
        prefixes = "S", "straß", "Straße/ΛΣ", "straße/λσδ"
        caches = [await stack.enter_async_context(flags.cache(prefix=one)) for one in prefixes]
        async with flags.cache(prefix="x"):  # a prefix of the same length comes and goes
            await swarm.advance("10ms")
        await flags.create("Straße/ΛΣΔ", Mailbox())
        await swarm.advance("10ms")
        assert [len(cache) for cache in caches] == [1, 1, 1, 1]


@pytest.mark.parametrize("first", [Flag, Mailbox])
async def test_a_watch_that_precedes_its_kind_follows_either_rule(first):
    async with virtual() as (swarm, cluster, flags), flags.cache(prefix="A b") as cache:
        await cluster.objects(first, kind="Flag").create("other", first())
        for name in "A b1", "a b2":
            await swarm.advance("10ms")
            await flags.create(name, Flag())
        await swarm.advance("10ms")
        assert [*cache] == ["A b1"]


async def test_a_remote_watch_gets_every_change_and_rarely_wakes_its_task(waits, monkeypatch):
    monkeypatch.setattr(server, "AHEAD_FRAMES", 8)
    addr, secret = f"127.0.0.1:{free_ports(1)[0]}", new_secret()
    async with (
        Cluster.form(None, listen_addr=addr, peers=[addr], secret=secret) as cluster,
        Cluster.connect(f"pyswarm://{addr}", secret=secret) as client,
    ):
        flag = await cluster.objects(Flag).create("flag", Flag())
        async with client.objects(Flag).watch() as changes:
            for number in range(30):
                assert (await anext(changes)).spec == Flag(number)
                await flag.update(Flag(number + 1))
        assert len([one for one in waits if one is not None]) < 15


async def test_an_idle_watch_has_no_gap_when_other_changes_leave_the_history(monkeypatch):
    monkeypatch.setattr(watch, "HISTORY_BYTES_MAX", 25_000)
    async with virtual() as (_, cluster, flags), trio.open_nursery() as nursery:
        changes = flags.watch()

        async def read():
            assert not (await anext(changes)).after_gap

        nursery.start_soon(read)
        async with flags.cache() as cache:
            for number in range(10):
                await cluster.objects(Report).apply("large", Report(number, "x" * 10_000))
                await cache.sync(timeout=0.5)
        await flags.create("first", Flag())


async def test_an_idle_watch_keeps_reporting_its_position():
    async with virtual() as (_, cluster, _), trio.open_nursery() as nursery:
        updates = ObjectRequests(cluster._backend)._updates("Flag", False)
        *_, (_, (_, start)) = await updates.take(9)
        versions = []

        async def read():
            async for _, (_, version) in updates:
                versions.append(version - start)

        nursery.start_soon(read)
        for number in range(2 * BOOKMARK_EVERY + 5):
            await cluster.objects(Report).apply("other", Report(number))
        assert versions == [BOOKMARK_EVERY, 2 * BOOKMARK_EVERY]
        updates.close()


async def test_watches_that_one_commit_wakes_see_only_what_each_may():
    async def read(client, expected, task_status):
        async with client.objects(Report).watch() as changes:
            assert (await anext(changes)).name == "shared"
            task_status.started()
            for name in expected:
                assert (await anext(changes)).name == name
            assert (await anext(changes)).name == "shared"

    async with manager() as cluster, AsyncExitStack() as stack:
        reports, readers = cluster.objects(Report), [(cluster, ["eu-1", "us-1"])]
        shared = await reports.create("shared", Report())
        for number, region in enumerate(["eu", "eu", "us"]):
            grants = Grants(read={Report: ["shared", f"{region}-*"]})
            client = await stack.enter_async_context(limited_to(cluster, grants, f"c{number}"))
            readers.append((client, [f"{region}-1"]))
        async with trio.open_nursery() as nursery:
            for reader in readers:
                await nursery.start(read, *reader)
            async with cluster.transaction() as tx:
                for name in "eu-1", "us-1":
                    tx.objects(Report).create(name, Report())
            await shared.update(Report(1))


async def test_a_hundred_leases_share_one_poll_and_all_notice_a_suspend(monkeypatch):
    readings, suspended_s, lease_clock = Counter(), 0, locks.lease_clock

    def counted_clock():
        def now():
            readings[now] += 1
            return real() + suspended_s

        real = lease_clock()
        return now

    async def hold(number, *, task_status):
        with suppress(LeaseLost, KeyError):
            async with cluster.lock(f"lock-{number}", ttl=900):
                task_status.started()
                if number < 50 and number % 2 == 0:
                    raise KeyError  # the poll must outlive the lease that has started it
                await trio.sleep_forever()
        ended.append(number)

    ended = []
    monkeypatch.setattr(locks, "lease_clock", counted_clock)
    monkeypatch.setattr(locks, "SUSPEND_CHECK_S", 0.001)
    async with manager() as cluster, trio.open_nursery() as nursery:
        for number in range(100):
            await nursery.start(hold, number)
        await until(lambda: len(ended) == 25)
        readings.clear()
        await until(lambda: max(readings.values(), default=0) >= 30)
        assert len([count for count in readings.values() if count >= 10]) == 1
        suspended_s = 900
        await until(lambda: len(ended) == 100)
