"""Controllers: when they are called, what they own, and how they fail over."""

from __future__ import annotations

import functools
import threading
import time
from collections import Counter
from itertools import pairwise

import attrs
import pytest
import trio
import trio.testing

from pyswarm import (
    CallableExecutor,
    Cluster,
    InvalidArgument,
    LeaseLost,
    LocalSwarm,
    Requeue,
    blocking,
)
from support.swarms import WAIT_S

pytestmark = pytest.mark.long


@attrs.frozen
class Database:
    replicas: int = 1


@attrs.frozen
class Replica:
    of: str


PREDEFINED = ("ingress", "bridge", "host")


async def idle(task) -> None:
    await trio.sleep_forever()


LIFETIME_S = 240


async def mortal(task) -> int:
    await trio.sleep(LIFETIME_S)
    return 1


def with_cluster(test):
    """Run a test on one node, in virtual time."""

    def run() -> None:
        async def main() -> None:
            with trio.fail_after(600):
                executor = CallableExecutor({"idle": idle, "mortal": mortal})
                async with Cluster.init(executor=executor) as cluster:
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
async def test_reconcile_runs_on_spec_changes_but_not_on_status_changes(cluster, databases) -> None:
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
async def test_reconcile_concurrency_is_bounded_and_serial_per_object(cluster, databases) -> None:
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
async def test_requeue_repeats_the_call_and_invalid_results_are_errors(cluster, databases) -> None:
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
async def test_owned_resources_are_watched_and_garbage_collected(cluster, databases) -> None:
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


# -- calls that do not end


@pytest.mark.parametrize("has_finalizer", [False, True])
def test_removing_an_object_cancels_its_call(has_finalizer) -> None:
    seen = []

    async def reconcile(db, cluster):
        try:
            await trio.sleep(0 if db.name == "good" else 1000)
        finally:
            seen.append((db.name, db.is_cancelled))

    async def finalize(db, cluster):
        seen.append("finalized")

    @with_cluster
    async def run(cluster, databases) -> None:
        options = {"concurrency": 1, "finalize": finalize if has_finalizer else None}
        async with cluster.controller(Database, reconcile, **options) as controller:
            stuck = await databases.create("stuck", Database())
            await databases.create("good", Database())
            await trio.sleep(5)
            metrics = controller.metrics
            assert (metrics.running, metrics.queue_length, round(metrics.oldest_age)) == (1, 1, 5)
            await stuck.remove()
            await trio.sleep(1)
            assert await names(databases) == ["good"] and controller.metrics.errors == 0

    run()
    assert seen == [("stuck", True), ("good", False), *["finalized"] * has_finalizer]


@with_cluster
async def test_a_long_call_is_reported_and_times_out(cluster, databases) -> None:
    async def reconcile(db, cluster):
        await trio.sleep(40 if db.error else 1000)

    orders = await databases.create("orders", Database())
    async with cluster.controller(Database, reconcile, timeout="1m") as controller:
        await trio.sleep(29)
        await orders.refresh()
        assert orders.running_since is None
        await trio.sleep(2)
        await orders.refresh()
        assert round(cluster.now() - orders.running_since) == 31
        assert round(cluster.now() - orders.created_at) == 31
        await trio.sleep(30)
        await orders.refresh()
        assert orders.error == "DeadlineExceeded: the call did not end within 60 s"
        assert orders.running_since is None
        await trio.sleep(45)
        await orders.refresh()
        assert (orders.error, orders.running_since) == ("", None)
        samples = {
            sample.name: sample.value
            for metric in cluster.collector().collect()
            for sample in metric.samples
            if sample.labels == {"kind": "Database"}
        }
    assert samples == {
        "pyswarm_controller_active": 1,
        "pyswarm_controller_queue_length": 0,
        "pyswarm_controller_queue_age_seconds": 0,
        "pyswarm_controller_running_calls": 0,
        "pyswarm_controller_calls_total": 2,
        "pyswarm_controller_errors_total": 1,
        "pyswarm_controller_call_seconds_count": 2,
        "pyswarm_controller_call_seconds_sum": pytest.approx(100, abs=0.1),
    }
    assert controller.metrics.calls == 2 and not controller.metrics.is_active


def test_a_blocking_call_is_asked_to_stop_and_keeps_the_lock_until_it_has() -> None:
    began = threading.Event()

    def reconcile(db, cluster):
        began.set()
        assert db.wait_cancelled(WAIT_S) and db.is_cancelled
        time.sleep(0.05)
        cluster.configs.create("last-words", b"1")

    with blocking.Cluster.init() as cluster:
        assert not cluster.objects(Database).create("orders", Database()).wait_cancelled(0)
        with cluster.controller(Database, reconcile, ttl=WAIT_S):
            assert began.wait(WAIT_S)
        assert [one.name for one in cluster.configs.list()] == ["last-words"]


def test_a_blocking_call_that_ignores_its_timeout_holds_up_only_its_own_object() -> None:
    calls, may_end = [], threading.Event()

    def reconcile(db, cluster):
        calls.append(db.name)
        if len(calls) == 1:
            may_end.wait(WAIT_S)
        return {"done": True}

    with blocking.Cluster.init() as cluster:
        databases = cluster.objects(Database)
        for name in "stuck", "good":
            databases.create(name, Database())
        with cluster.controller(Database, reconcile, concurrency=1, timeout=1, ttl=3):
            next(db for db in databases.watch(name="good") if db.status)
            time.sleep(0.5)
            assert calls == ["stuck", "good"] and "DeadlineExceeded" in databases.get("stuck").error
            may_end.set()
            next(db for db in databases.watch(name="stuck") if db.status)


class Unprintable(Exception):
    def __str__(self) -> str:
        raise AttributeError("the exception has no message")


@with_cluster
async def test_an_unprintable_exception_affects_only_its_object(cluster, databases) -> None:
    async def reconcile(db, cluster):
        if db.name == "bad":
            raise Unprintable
        return {"done": True}

    async def fail(argument):
        raise Unprintable

    await cluster.objects(Replica).create("first", Replica("good"))
    async with (
        cluster.controller(Database, reconcile, watches={Replica: fail}) as controller,
        cluster.singleton("other", fail) as singleton,
    ):
        for name in "bad", "good":
            await databases.create(name, Database())
        await cluster.objects(Replica).create("second", Replica("good"))
        await trio.sleep(1)
        assert controller.failures == 0 and isinstance(singleton.last_error, Unprintable)
    assert (await databases.get("bad")).error == "Unprintable: <exception str() failed>"
    assert (await databases.get("good")).status == {"done": True}


@with_cluster
async def test_a_requeue_without_a_delay_does_not_spin(cluster, databases) -> None:
    calls = []

    async def reconcile(db, cluster):
        calls.append(trio.current_time())
        return Requeue(after=-(len(calls) % 2)) if len(calls) < 5 else {"done": True}

    await databases.create("orders", Database())
    async with cluster.controller(Database, reconcile):
        await until(databases, lambda db: db.status)
    assert all(0.005 < later - earlier < 0.1 for earlier, later in pairwise(calls))


# -- back-off


@with_cluster
async def test_a_failed_task_ends_a_back_off_that_own_writes_do_not(cluster, databases) -> None:
    times = []

    async def reconcile(db, cluster):
        times.append(trio.current_time())
        await cluster.services.apply("db", image="mortal", restart_condition="none")
        await cluster.services.apply("probe", image="idle", env={"ATTEMPT": str(len(times))})
        await cluster.configs.create(f"attempt-{len(times)}", "text")
        raise ConnectionError

    await databases.create("orders", Database())
    async with cluster.controller(Database, reconcile):
        await trio.sleep(LIFETIME_S - 1)
        count = len(times)
        assert count <= 15, "a plain back-off makes 12 calls"
        await trio.sleep(3)
        assert len(times) > count


# -- watches


@attrs.frozen
class Team:
    databases: list[str]


@with_cluster
async def test_watches_cause_calls_for_the_objects_that_they_name(cluster, databases) -> None:
    calls = []

    async def reconcile(db, cluster):
        calls.append(db.name)

    async def called() -> str:
        await trio.sleep(30)
        found, calls[:] = "".join(sorted(calls)), []
        return found

    async def of_service(service):
        return [service.spec.labels["db"]]

    for name in "abc":
        await databases.create(name, Database())
    team = await cluster.objects(Team).create("shop", Team(["a"]))
    watches = {"node": None, "service": of_service, Team: lambda team: team.spec.databases}
    async with cluster.controller(Database, reconcile, watches=watches):
        assert await called() == "abc"
        assert await called() == "", "heartbeats are no changes"
        await team.update(Team(["b", "C", "missing"]))
        assert await called() == "ab", "both the former and the present one"
        await team.remove()
        assert await called() == "b"
        await cluster.services.create("client", image="idle", replicas=0, labels={"db": "c"})
        assert await called() == "c"
        await (await cluster.services.get("client")).update(env_add="A=1")
        assert await called() == "c", "an update of a built-in kind does not restart the controller"
        await cluster.services.create("unlabelled", image="idle", replicas=0)
        assert await called() == "abc", "the function has raised"
        await (await cluster.nodes.get(cluster.node_id)).update(labels={"rack": "1"})
        assert await called() == "abc"
    for watches in ["node"], {"task": None}, {"node": "all"}, {int: None}:
        with pytest.raises(InvalidArgument):
            cluster.controller(Database, reconcile, watches=watches)


@with_cluster
async def test_a_watch_can_be_limited_to_a_name_or_a_label(cluster, databases) -> None:
    orders = await databases.create("orders", Database(), labels={"team": "shop"})
    stock = await databases.create("stock", Database())
    async with databases.watch(label="team=shop") as shop, databases.watch(name="stock") as named:
        await stock.update(Database(2))
        await orders.update(labels={"team": "bank"})
        await stock.update(labels={"team": "shop"})
        changes = [await anext(shop) for _ in range(3)] + [await anext(named) for _ in range(2)]
    assert [f"{one.action} {one.name}" for one in changes] == [
        *("create orders", "remove orders", "create stock"),
        *("create stock", "update stock"),
    ]
    with pytest.raises(InvalidArgument):
        databases.watch(label=5)


@with_cluster
async def test_a_mapping_as_a_label_filter_matches_its_values(cluster, databases) -> None:
    for team in ("shop", "mail"):
        await databases.create(team, Database(), labels={"team": team})
        await cluster.configs.create(team, b"x", labels={"team": team})
    for collection in databases, cluster.configs:
        assert [one.name for one in await collection.list(label={"team": "shop"})] == ["shop"]


# -- an object that is created again


@with_cluster
async def test_waiting_for_a_predecessor_is_not_part_of_the_timeout(cluster, databases) -> None:
    calls = []

    async def reconcile(db, cluster):
        calls.append(f"begin {db.spec.replicas}")
        try:
            await trio.sleep(1)
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(5 if db.is_cancelled else 0)
            calls.append(f"end {db.spec.replicas}")
        return {"done": True}

    async with cluster.controller(Database, reconcile, timeout=2) as controller:
        for replicas in 1, 2:
            orders = await databases.create("orders", Database(replicas))
            await trio.sleep(0.5)
            await orders.remove()
        await databases.create("orders", Database(3))
        await until(databases, lambda db: db.status)
        assert controller.metrics.errors == 0
    assert calls == ["begin 1", "end 1", "begin 3", "end 3"]


def test_a_new_object_waits_for_the_thread_of_its_predecessor() -> None:
    calls, may_end = [], threading.Event()

    def reconcile(db, cluster):
        calls.append(db.name)
        if len(calls) == 1:
            may_end.wait(WAIT_S)
        return {"done": True}

    with blocking.Cluster.init() as cluster:
        databases = cluster.objects(Database)
        databases.create("stuck", Database())
        with cluster.controller(Database, reconcile, concurrency=1, timeout=1, ttl=3):
            next(db for db in databases.watch() if db.error).remove()
            for name in "stuck", "good":
                databases.create(name, Database())
            next(db for db in databases.watch(name="good") if db.status)
            assert calls == ["stuck", "good"]
            may_end.set()
            next(db for db in databases.watch(name="stuck") if db.status)


@with_cluster
async def test_recreated_object_adopts_the_resources_of_its_predecessor(cluster, databases) -> None:
    async def reconcile(db, cluster):
        if not await cluster.secrets.list():
            await cluster.secrets.create("password", b"secret")

    async with cluster.controller(Database, reconcile):
        old = await databases.create("orders", Database())
        await trio.sleep(1)
        client = await cluster.services.create("client", image="idle", secrets=["password"])
        await old.remove()
        secret = await cluster.secrets.get("password")
        assert secret.owner == "Database/orders"
        new = await databases.create("orders", Database())
        await client.remove()
        await trio.sleep(30)
        assert [(one.id, one.owner) for one in await cluster.secrets.list()] == [
            (secret.id, new.id)
        ]
        await new.remove()
        assert await cluster.secrets.list() == await cluster.check() == []


@with_cluster
async def test_a_new_object_is_called_when_an_old_child_has_gone(cluster, databases) -> None:
    async def reconcile(db, cluster):
        if not await cluster.objects(Replica).list():
            await cluster.objects(Replica).create("child", Replica(db.id))

    async def slowly(replica, cluster):
        await trio.sleep(10)

    async with (
        cluster.controller(Database, reconcile),
        cluster.controller(Replica, slowly, finalize=slowly),
    ):
        old = await databases.create("orders", Database())
        await trio.sleep(1)
        async with cluster.transaction() as tx:
            tx.objects(Database).remove(old)
            tx.objects(Database).create("orders", Database())
        await trio.sleep(30)
        child, new = await cluster.objects(Replica).get("child"), await databases.get("orders")
        assert child.spec.of == child.owner == new.id != old.id


@pytest.mark.virtual_time
async def test_a_block_with_a_finalizer_begins_without_a_leader() -> None:
    finalized = []

    async def note(db, cluster):
        finalized.append(db.pending_delete)

    async with LocalSwarm(managers=2, workers=0) as swarm:
        cluster, other = swarm.managers
        orders = await cluster.objects(Database).create("orders", Database())
        await swarm.crash(other)
        await trio.sleep(5)
        began = trio.current_time()
        async with cluster.controller(Database, note, finalize=note):
            assert trio.current_time() - began < 5
            await trio.sleep(60)
            await swarm.restart("node-2")
            await cluster.wait_ready()
            await orders.remove()
            await trio.sleep(30)
    assert finalized[-1:] == [True]


@pytest.mark.parametrize("in_transaction", [False, True])
async def test_a_removal_does_not_overtake_the_registration_of_a_finalizer(
    in_transaction: bool, monkeypatch
) -> None:
    finalized = []

    async def note(db, cluster):
        finalized.append(db.pending_delete)

    monkeypatch.setattr(
        "pyswarm._api.sdk.data.controllers.RETRY_S", 100.0
    )  # the removal comes first
    async with LocalSwarm(managers=2, workers=0, virtual_time=True) as swarm:
        cluster = swarm["node-1"]
        orders = await cluster.objects(Database).create("orders", Database())
        await swarm.crash("node-2")
        await swarm.advance(5)
        async with cluster.controller(Database, note, finalize=note):
            await swarm.advance(30)
            await swarm.restart("node-2")
            if in_transaction:
                async with cluster.transaction() as tx:
                    tx.objects(Database).remove(orders)
            else:
                await orders.remove()
            await swarm.advance(100)
    assert finalized[-1:] == [True]
