"""Controllers: when they are called, what they own, and how they fail over."""

from __future__ import annotations

import functools
from collections import Counter
from itertools import pairwise

import attrs
import pytest
import trio
import trio.testing

from pyswarm import CallableExecutor, Cluster, InvalidArgument, LeaseLost, LocalSwarm, Requeue


@attrs.frozen
class Database:
    replicas: int = 1


@attrs.frozen
class Replica:
    of: str


PREDEFINED = ("ingress", "bridge", "host")


async def idle(task) -> None:
    await trio.sleep_forever()


def with_cluster(test):
    """Run a test on one node, in virtual time."""

    def run() -> None:
        async def main() -> None:
            with trio.fail_after(600):
                async with Cluster.init(executor=CallableExecutor({"idle": idle})) as cluster:
                    await test(cluster, cluster.objects(Database))

        clock = trio.testing.MockClock(autojump_threshold=0)
        trio.run(main, clock=clock)

    functools.update_wrapper(run, test)
    del run.__wrapped__  # pytest would take its parameters for fixtures
    return run


async def until(objects, condition):
    async with objects.watch() as changes:
        async for change in changes:
            if condition(change):
                return change
    raise AssertionError("the watch has ended")


async def names(collection) -> list[str]:
    return sorted(one.name for one in await collection.list() if one.name not in PREDEFINED)


@with_cluster
async def test_calls_follow_changes_but_not_the_status(cluster, databases) -> None:
    calls = []

    async def reconcile(db, cluster):
        calls.append(db.generation)
        return {"calls": len(calls)}

    orders = await databases.create("orders", Database())
    async with cluster.controller(Database, reconcile):
        await trio.sleep(5)
        await orders.update(Database(2))  # the new status is no conflict
        await trio.sleep(5)
    await orders.refresh()
    assert (calls, orders.status, orders.observed_generation) == ([1, 2], {"calls": 2}, 2)


@with_cluster
async def test_calls_are_bounded_and_one_for_each_object(cluster, databases) -> None:
    running, peaks, seen = Counter(), [], []

    async def reconcile(db, cluster):
        running[db.name] += 1
        peaks.append((running.total(), running[db.name]))
        seen.append((db.name, db.spec.replicas))
        await trio.sleep(1)
        running[db.name] -= 1

    first, *_ = [await databases.create(name, Database()) for name in "abcde"]
    async with cluster.controller(Database, reconcile, concurrency=3):
        await trio.sleep(0.5)
        for replicas in 2, 3, 4:
            await first.update(Database(replicas))
        await trio.sleep(5)
    assert tuple(map(max, zip(*peaks, strict=True))) == (3, 1)
    assert [replicas for name, replicas in seen if name == "a"] == [1, 4]


@with_cluster
async def test_a_failing_object_backs_off_until_it_changes(cluster, databases) -> None:
    times = []

    async def reconcile(db, cluster):
        if db.spec.replicas < 0:
            times.append(trio.current_time())
            await cluster.configs.create(f"attempt-{len(times)}", "owned changes are no reason")
            raise ValueError("negative")
        return {"ok": True}

    bad = await databases.create("bad", Database(-1))
    good = await databases.create("good", Database())
    events = cluster.events(kinds=["resource"])
    async with events, cluster.controller(Database, reconcile):
        await trio.sleep(2)
        assert [round(b - a, 1) for a, b in pairwise(times)] == [0.1, 0.2, 0.4, 0.8]
        await bad.refresh()
        await good.refresh()
        assert (bad.error, bad.observed_generation) == ("ValueError: negative", 0)
        assert good.status == {"ok": True}
        reasons = [(await anext(events)).reason for _ in "ab"]
        assert "its controller failed: ValueError: negative" in reasons
        await bad.update(Database(1))
        await trio.sleep(0.1)
        await bad.refresh()
        assert (bad.error, bad.status) == ("", {"ok": True})


@with_cluster
async def test_requeue_and_bad_results(cluster, databases) -> None:
    async def reconcile(db, cluster):
        polls = db.status.get("polls", 0) + 1
        polled = Requeue("2s", {"polls": polls}) if polls < 3 else None
        return {"poll": polled, "list": [1], "huge": {"x": "x" * 70_000}}[db.name]

    for name in "poll", "list", "huge":
        await databases.create(name, Database())
    async with cluster.controller(Database, reconcile):
        await trio.sleep(1)
        assert (await databases.get("poll")).status == {"polls": 1}
        await trio.sleep(9)
    poll, wrong, huge = await databases.list()
    assert poll.status == {"polls": 2}
    assert "must be a dict" in wrong.error and "above the limit" in huge.error
    for options in {"concurrency": 0}, {"finalize": "text"}, {"ttl": -1}:
        with pytest.raises(InvalidArgument):
            cluster.controller(Database, reconcile, **options)


@with_cluster
async def test_what_a_controller_creates_is_followed_and_removed(cluster, databases) -> None:
    async def reconcile(db, cluster):
        if not await cluster.secrets.list():
            async with cluster.transaction() as tx:
                tx.networks.create("back")
                tx.secrets.create("password", b"secret")
                tx.configs.create("shared", "text")
        await cluster.objects(Replica).apply("child", Replica(db.name))
        await cluster.services.apply("before", image="idle", replicas=0, configs=["shared"])
        service = await cluster.services.apply(
            "db", image="idle", replicas=2, networks=["back"], secrets=["password"]
        )
        return {"running": len(await service.running())}

    before = await cluster.services.create("before", image="idle", replicas=0)
    orders = await databases.create("orders", Database())
    async with cluster.controller(Database, reconcile):
        await until(databases, lambda db: db.status == {"running": 2})
        await (await cluster.services.get("db")).remove()
        await trio.sleep(5)
        assert (await cluster.services.get("db")).owner == orders.id
    await orders.remove()
    await trio.sleep(5)
    assert await names(cluster.services) == ["before"]
    assert await names(cluster.configs) == ["shared"], "it is still in use"
    for collection in cluster.networks, cluster.secrets, cluster.objects(Replica):
        assert await names(collection) == []
    await before.remove()
    assert await names(cluster.configs) == await cluster.check() == []


@with_cluster
async def test_finalize_is_retried_before_anything_is_removed(cluster, databases) -> None:
    found = []

    async def reconcile(db, cluster):
        await cluster.services.apply(db.name, image="idle", replicas=0)

    async def finalize(db, cluster):
        found.append(await names(cluster.services))
        if len(found) == 1:
            raise OSError("no room")
        return Requeue(1) if len(found) == 2 else None

    orders, forced = [await databases.create(name, Database()) for name in ("orders", "forced")]
    async with cluster.controller(Database, reconcile, finalize=finalize):
        await trio.sleep(1)
    await orders.remove()
    await forced.remove(force=True)
    assert [one.pending_delete for one in await databases.list()] == [True]
    async with cluster.controller(Database, reconcile, finalize=finalize):
        await until(databases, lambda db: db.action == "remove")
    assert found == [["orders"]] * 3
    assert await names(cluster.services) == []


async def test_one_instance_is_active_and_the_previous_one_is_fenced() -> None:
    clusters = {}

    async def reconcile(db, cluster):
        clusters[cluster.node_id] = cluster
        return {"by": cluster.node_id}

    async with LocalSwarm(managers=2, workers=0) as swarm:
        one, other = swarm.managers
        databases = one.objects(Database)
        await databases.create("orders", Database())
        first = one.controller(Database, reconcile)
        await first.start()
        await until(databases, lambda db: db.status)
        async with other.controller(Database, reconcile) as standby:
            await databases.apply("orders", Database(2))
            await until(databases, lambda db: db.observed_generation == 2)
            assert list(clusters) == [one.node_id] and not standby.is_active
            await first.aclose()
            await until(databases, lambda db: db.status == {"by": other.node_id})
            with pytest.raises(LeaseLost):
                await clusters[one.node_id].configs.create("late", "text")
