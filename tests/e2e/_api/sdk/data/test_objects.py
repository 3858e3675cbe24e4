"""Objects of an application's own kinds, and transactions."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager

import attrs
import pytest
import trio

from pyswarm import (
    AlreadyExists,
    CallableExecutor,
    Cluster,
    Daemon,
    FailedPrecondition,
    InvalidArgument,
    LocalSwarm,
    MemoryNetwork,
    NotFound,
    OutOfSequence,
    Unavailable,
    UndecodableObject,
)
from pyswarm._api.daemon import HostConfig, control, open_host
from pyswarm._api.sdk.backends.local.backup import restore
from pyswarm._core.store import watch
from support.swarms import WAIT_S, until


@attrs.frozen
class Database:
    version: str
    replicas: int = 1


@attrs.frozen
class Queue:
    version: int


def start(**options):
    return Cluster.init(
        executor=CallableExecutor({"idle": lambda task: task.wait_stop(None)}), **options
    )


async def changes(stream, count: int) -> list[tuple[str, str, str]]:
    """The next changes; the action of one that follows a gap ends with "!"."""
    with trio.fail_after(WAIT_S):
        taken = [await anext(stream) for _ in range(count)]
    return [(one.action + "!" * one.after_gap, one.name, one.spec.version) for one in taken]


@asynccontextmanager
async def daemon(directory):
    config = HostConfig(state_dir=directory, executor=CallableExecutor, network=MemoryNetwork())
    socket = directory / "control.sock"
    async with open_host(config) as host, control.serving(host, socket, Cluster):
        yield socket


async def test_names_are_unique_within_a_kind_and_updates_are_checked() -> None:
    async with start() as cluster:
        databases = cluster.objects(Database)
        orders = await databases.create("orders", Database("16"), labels={"team": "shop"})
        await cluster.objects(Queue).create("orders", Queue(1))
        with pytest.raises(AlreadyExists, match="Database orders"):
            await databases.create("orders", Database("16"))
        outdated = await databases.get("orders")
        await orders.update(Database("17"))
        with pytest.raises(OutOfSequence):
            await outdated.update(Database("18"))
        assert (orders.generation, orders.labels, orders.status) == (2, {"team": "shop"}, {})
        assert (await databases.apply("orders", Database("17"))).version == orders.version
        assert await databases.list(label="team=shop") == [orders]
        assert await databases.list(label="team=blog") == []
        await orders.remove()
        await databases.create("orders", Database("16"))
        with pytest.raises(NotFound):
            await orders.refresh()


async def test_concurrent_applies_all_succeed() -> None:
    async with start() as cluster:
        async with trio.open_nursery() as nursery:
            for number in range(20):
                nursery.start_soon(cluster.objects(Queue).apply, "shared", Queue(number))
        assert (await cluster.objects(Queue).get("shared")).generation == 20


async def test_an_empty_list_of_labels_selects_nothing_and_an_empty_value_is_refused() -> None:
    async with start() as cluster:
        queues = cluster.objects(Queue)
        await queues.create("a", Queue(1), labels={"team": "shop"})
        await cluster.configs.create("a", b"x", labels={"team": "shop"})
        assert await queues.list(label=[]) == await cluster.configs.list(label=[]) == []
        async with queues.cache(label=()) as cache, queues.watch(name="a", label=[]) as changes:
            await queues.apply("a", Queue(2))
            await cache.sync()
            with trio.move_on_after(0.01):
                pytest.fail(f"the watch reports {await anext(changes)}")
            assert not cache
        others = (cluster.services, cluster.tasks, cluster.nodes, cluster.networks, cluster.configs)
        calls = [queues.list, queues.remove_all, queues.watch, queues.cache]
        for call in *calls, *(collection.list for collection in others):
            with pytest.raises(InvalidArgument, match="'team=' in a filter has no value"):
                await call(label=["team=shop", "team="])
        with pytest.raises(InvalidArgument, match="has no value"):
            await cluster.nodes.list(node_label="team=")
        assert await queues.list(label="team==") == []
        assert len(await queues.list(label="team!=")) == 1


async def test_bad_input_is_refused() -> None:
    async with start() as cluster:
        for cls, kind in (dict, None), (Queue, "a/b"), (Queue, "pyswarm.stack"):
            with pytest.raises(InvalidArgument):
                cluster.objects(cls, kind=kind)
        for name, version in ("", "1"), ("n" * 256, "1"), ("big", "x" * 2**20):
            with pytest.raises(InvalidArgument):
                await cluster.objects(Database).create(name, Database(version))
        assert await cluster.objects(Database).list() == []


async def test_an_undecodable_object_affects_only_itself() -> None:
    async with start() as cluster:
        await cluster.objects(Queue, kind="Database").create("bad", Queue(1))
        await cluster.objects(Database).create("good", Database("16"))
        async with cluster.objects(Database).watch() as stream:
            bad, good = await anext(stream), await anext(stream)
        assert good.spec == Database("16")
        with pytest.raises(UndecodableObject, match="bad"):
            _ = bad.spec
        await bad.remove()


async def test_a_watch_begins_with_its_block_and_a_slow_reader_misses_nothing() -> None:
    async with start() as cluster:
        await cluster.update(snapshot_interval=5)
        async with cluster.objects(Database).watch() as stream:
            orders = await cluster.objects(Database).create("orders", Database("0"))
            for version in range(1, 30):
                await orders.update(Database(str(version)))
            await orders.remove()
            updates = [("update", "orders", str(version)) for version in range(1, 30)]
            expected = [("create", "orders", "0"), *updates, ("remove", "orders", "29")]
            assert await changes(stream, 31) == expected


async def test_a_watch_resynchronizes_after_a_gap(monkeypatch) -> None:
    async with start() as cluster:
        databases = cluster.objects(Database)
        _, changed, removed = [await databases.create(name, Database("1")) for name in "abc"]
        async with databases.watch() as stream:
            assert await changes(stream, 3) == [("create", name, "1") for name in "abc"]
            with monkeypatch.context() as patch:
                patch.setattr(watch, "HISTORY_BYTES_MAX", 1)
                await removed.remove()
                for version in "234":
                    await changed.update(Database(version))
            await databases.create("c", Database("5"))
            assert await changes(stream, 4) == [
                ("remove!", "c", "1"),
                ("update!", "b", "3"),
                ("update", "b", "4"),  # the history still has these
                ("create", "c", "5"),
            ]
            monkeypatch.setattr(watch, "HISTORY_BYTES_MAX", 1)
            await (await databases.create("brief", Database("1"))).remove()
            await changed.update(Database("5"))
            assert await changes(stream, 1) == [("update!", "b", "5")]


async def test_a_watch_reads_its_old_store_to_the_end_after_a_snapshot() -> None:
    async with LocalSwarm(managers=3, workers=0, virtual_time=True) as swarm:
        leader = await swarm.leader()
        await leader.update(snapshot_interval=5, log_entries_for_slow_followers=1)
        follower = next(one for one in swarm.managers if not one.is_leader)
        orders = await leader.objects(Database).create("orders", Database("0"))
        async with follower.objects(Database).watch() as stream:
            for version in "12":
                await orders.update(Database(version))
            await follower.objects(Database).list()
            swarm.network.isolate(follower.addr)
            for version in range(3, 40):
                await orders.update(Database(str(version)))
            await swarm.advance(10)
            swarm.network.heal()
            await swarm.advance(10)
            seen = await changes(stream, 4)
            assert [action for action, _, _ in seen] == ["create", "update", "update", "update!"]
            assert [version for _, _, version in seen[:3]] == ["0", "1", "2"]
            rest = range(int(seen[3][2]) + 1, 40)
            assert await changes(stream, len(rest)) == [("update", "orders", str(n)) for n in rest]


async def test_a_connection_and_its_watch_continue_after_a_restart_of_the_daemon(tmp_path) -> None:
    async with trio.open_nursery() as nursery:

        async def run(task_status) -> None:
            with trio.CancelScope() as scope:
                async with daemon(tmp_path) as socket:
                    task_status.started((scope, socket))
                    await trio.sleep_forever()
            stopped.append(scope)

        stopped = []
        running, socket = await nursery.start(run)
        async with Daemon.connect(socket) as client:
            await client.init()
        async with Cluster.connect(socket) as cluster, cluster.objects(Database).watch() as stream:
            orders = await cluster.objects(Database).create("orders", Database("1"))
            assert await changes(stream, 1) == [("create", "orders", "1")]
            for version in "23":
                await orders.update(Database(version))
            held = AsyncExitStack()
            lease = await held.enter_async_context(cluster.lock("held", ttl=WAIT_S))
            running.cancel()
            await until(lambda: bool(stopped))
            with pytest.raises(Unavailable) as caught:
                await orders.update(Database("never"))
            assert caught.value.outcome == "not_applied"
            early = []  # the daemon may have sent some updates ahead
            with trio.move_on_after(0.1):
                while True:
                    early += await changes(stream, 1)  # waits for the daemon
            await nursery.start(run)
            await cluster.wait_ready(timeout=WAIT_S)
            await lease.cluster.objects(Database).apply("orders", Database("4"))
            await held.aclose()
            await orders.remove()
            updates = [("update", "orders", version) for version in "234"]
            seen = early + await changes(stream, 4 - len(early))
            assert seen == [*updates, ("remove", "orders", "4")]
        nursery.cancel_scope.cancel()


@pytest.mark.long
async def test_a_watch_continues_across_an_election() -> None:
    async with LocalSwarm(managers=3, workers=0) as swarm:
        leader = await swarm.leader()
        follower = next(one for one in swarm.managers if not one.is_leader)
        orders = await follower.objects(Database).create("orders", Database("1"))
        async with follower.objects(Database).watch() as stream:
            assert await changes(stream, 1) == [("create", "orders", "1")]
            await orders.update(Database("2"))
            await swarm.crash(leader)
            await orders.update(Database("3"))
            assert await changes(stream, 2) == [("update", "orders", one) for one in "23"]


async def test_a_watch_continues_when_another_process_takes_over(tmp_path) -> None:
    owner = await Cluster.open_or_init(tmp_path, shared=True).start()
    async with Cluster.open_or_init(tmp_path, shared=True) as cluster:
        databases = cluster.objects(Database)
        _, changed, removed = [await databases.create(name, Database("1")) for name in "abc"]
        async with databases.watch() as stream:
            assert await changes(stream, 3) == [("create", name, "1") for name in "abc"]
            await owner.aclose()
            await removed.remove()
            for version in "23":
                await changed.update(Database(version))
            updates = [("update", "b", version) for version in "23"]
            assert await changes(stream, 3) == [("remove", "c", "1"), *updates]


async def test_a_worker_is_told_that_it_needs_a_manager() -> None:
    async with LocalSwarm(managers=1, workers=1, virtual_time=True) as swarm:
        (worker,) = swarm.workers
        databases = worker.objects(Database)

        async def transact() -> None:
            async with worker.transaction() as tx:
                tx.objects(Database).create("orders", Database("16"))

        for call in (
            lambda: databases.create("orders", Database("16")),
            lambda: databases.get("orders"),
            lambda: anext(databases.watch()),
            databases.list,
            transact,
        ):
            with pytest.raises(FailedPrecondition, match="need a manager") as caught:
                await call()
            assert "promote this node" in caught.value.hint


async def test_objects_are_in_events_and_backups(tmp_path) -> None:
    async with start(state_dir=tmp_path / "state") as cluster:
        async with cluster.events(kinds=["resource"]) as events:
            await cluster.objects(Database).create("orders", Database("16"))
            event = await anext(events)
        assert (event.action, event.name) == ("create", "Database/orders")
        await cluster.backup(tmp_path / "backup")
    await restore(tmp_path / "backup", tmp_path / "restored")
    async with Cluster.open(tmp_path / "restored") as cluster:
        assert (await cluster.objects(Database).get("orders")).spec == Database("16")


async def test_a_transaction_is_one_commit() -> None:
    async with start() as cluster:
        async with cluster.transaction() as tx:
            tx.networks.create("back")
            tx.secrets.create("password", b"secret")
            tx.configs.create("settings", "text")
            tx.services.create("orders", image="idle", secrets=["password"], networks=["back"])
            tx.objects(Database).create("orders", Database("16"))
        service, secret = (
            await cluster.services.get("orders"),
            await cluster.secrets.get("password"),
        )
        orders, config = (
            await cluster.objects(Database).get("orders"),
            await cluster.configs.get("settings"),
        )
        assert service.version == secret.version == orders.version
        with pytest.raises(FailedPrecondition, match="has ended"):
            tx.secrets.remove(secret)

        async with cluster.transaction() as tx:
            tx.networks.create("front")
            tx.services.update(service, secret_rm="password", network_add="front")
            tx.secrets.remove(secret)
            tx.configs.update(config, labels={"a": "b"})
            tx.objects(Database).remove(orders)
        assert len((await service.refresh()).spec.task.networks) == 2
        assert await cluster.secrets.list() == await cluster.objects(Database).list() == []
        assert (await config.refresh()).spec.labels == {"a": "b"}


async def test_a_failed_transaction_changes_nothing() -> None:
    async with start() as cluster:
        await cluster.services.create("web", image="idle", replicas=0)
        await cluster.configs.create("settings", "text")
        await cluster.objects(Database).create("orders", Database("16"))
        service, config = await cluster.services.get("web"), await cluster.configs.get("settings")
        orders = await cluster.objects(Database).get("orders")
        await cluster.services.apply("web", image="idle", replicas=0, labels={"a": "b"})
        await (await cluster.configs.get("settings")).update(labels={"a": "b"})
        await cluster.objects(Database).apply("orders", Database("17"))
        for error, change in [
            (OutOfSequence, lambda tx: tx.services.update(service, replicas=1)),
            (OutOfSequence, lambda tx: tx.services.remove(service)),
            (OutOfSequence, lambda tx: tx.configs.remove(config)),
            (OutOfSequence, lambda tx: tx.objects(Database).update(orders)),
            (OutOfSequence, lambda tx: tx.objects(Database).remove(orders)),
            (AlreadyExists, lambda tx: tx.objects(Database).create("orders", Database("1"))),
            (InvalidArgument, lambda tx: tx.services.remove("web")),
            (ZeroDivisionError, lambda tx: 1 / 0),
        ]:
            with pytest.raises(error):
                async with cluster.transaction() as tx:
                    tx.objects(Queue).create("first", Queue(1))
                    change(tx)
            assert await cluster.objects(Queue).list() == []


async def test_a_transaction_that_changes_something_twice_says_so() -> None:
    async with start() as cluster:
        web = await cluster.services.create("web", image="idle", replicas=0)
        config = await cluster.configs.create("settings", "text")
        orders = await cluster.objects(Database).create("orders", Database("16"))
        for change in [
            lambda tx, labels: tx.objects(Database).update(orders, labels=labels),
            lambda tx, labels: tx.services.update(web, labels=labels),
            lambda tx, labels: tx.configs.update(config, labels=labels),
        ]:
            with pytest.raises(OutOfSequence, match="earlier in this transaction"):
                async with cluster.transaction() as tx:
                    change(tx, {"a": "1"})
                    change(tx, {"a": "2"})
        async with cluster.transaction() as tx:
            tx.objects(Database).update(orders)  # only a check
            tx.objects(Database).update(orders, Database("17"))
        current = await cluster.objects(Database).get("orders")
        with pytest.raises(OutOfSequence, match="another writer"):
            async with cluster.transaction() as tx:
                tx.objects(Database).update(current)
                tx.objects(Database).remove(orders)
