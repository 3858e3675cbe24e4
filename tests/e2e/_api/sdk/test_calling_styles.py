"""One suite for every way of calling the API: trio, asyncio, uvloop and blocking code, each with a
node in its own process, in a child process, and through ``Cluster.connect``.

A behaviour is written once, as a coroutine. ``done(x)`` awaits ``x`` if the API made it awaitable.
"""

from __future__ import annotations

import io
import threading
from contextlib import suppress
from pathlib import Path

import attrs
import pytest
import trio
import trio.testing

import pyswarm
from pyswarm import Converged, blocking
from pyswarm._io.loops.calls import Workers
from pyswarm.errors import AlreadyExists, DeadlineExceeded, NotFound, OutOfSequence, Unavailable
from support.calling_styles import (
    Caller,
    caller as caller,
    daemon,
    done,
    entered,
    executor,
    first,
    invert,
)
from support.swarms import WAIT_S

pytestmark = pytest.mark.long


@attrs.frozen
class Session:
    user: str


def test_a_job_is_suspended_and_cancelled(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        options = {"retry_exit_codes": [75], "remove_after": "1h", "affects_health": False}
        options |= {"image": "greeter", "mode": "replicated-job", "constraints": ["node.id==none"]}
        job = await done(cluster.services.create("job", **options))
        await done(job.update(max_concurrent=0))
        assert "max_concurrent is 0" in (await done(job.outcome())).reason
        await done(job.cancel())
        assert job.job_status.is_cancelled and job.job_status.iteration == 0
        assert (await done(job.wait_converged(timeout=0, check=False))).is_cancelled

    caller.run(behaviour)


def test_a_job_returns_its_results(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        options = {"image": "echo", "mode": "replicated-job", "replicas": 2, "result_limit": "4k"}
        job = await done(cluster.services.create("job", command=["hello"], **options))
        await done(job.wait_converged(timeout=60, check=True))
        assert await done(job.results()) == {0: None, 1: None}

    caller.run(behaviour)


def test_a_map_streams_its_results_and_is_retried(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        job = await done(cluster.map("m", invert, [2, 0], max_concurrent=2))
        await done(job.retry_failed())
        async with entered(job.as_completed()) as stream:
            ends = dict([await first(stream), await first(stream)])
            assert await first(stream) is None
        assert ends[0] == 0.5 and ends[1].remote_type == "ZeroDivisionError"

    caller.run(behaviour)


def test_a_transaction_is_a_plain_or_an_async_function(caller: Caller) -> None:
    def plain(tx) -> str:
        return tx.objects(Session).get("s").spec.user

    async def in_loop(tx) -> str:
        return (await tx.objects(Session).list())[0].spec.user

    async def behaviour(cluster) -> None:
        sessions = cluster.objects(Session)
        await done(sessions.modify("s", lambda old: Session(old.user + "b"), default=Session("a")))
        for function in plain, in_loop, lambda tx: in_loop(tx):
            assert await done(cluster.transact(function)) == "ab"

    caller.run(behaviour)


def test_what_objects_share_or_a_finalizer_saves_is_kept(caller: Caller) -> None:
    def plain(session, cluster) -> dict:
        cluster.services.apply("shared", image="greeter")
        if session.pending_delete:
            cluster.configs.create("saved", "1")
        else:
            cluster.without_owner().services.apply(session.name, image="greeter", replicas=0)
        return {"is_done": True}

    async def asynchronous(session, cluster) -> dict:
        await cluster.services.apply("shared", image="greeter")
        if session.pending_delete:
            await cluster.configs.create("saved", "1")
        else:
            await cluster.without_owner().services.apply(session.name, image="greeter", replicas=0)
        return {"is_done": True}

    async def behaviour(cluster) -> None:
        function, sessions = plain if caller.style == "blocking" else asynchronous, []
        async with entered(cluster.controller(Session, function, finalize=function)):
            for name in ("ada", "bob"):
                sessions.append(await done(cluster.objects(Session).create(name, Session(name))))
                await done(sessions[-1].wait_for(lambda one: one.status, timeout=WAIT_S))
            await done(sessions[0].remove())
            with pytest.raises(NotFound):
                await done(sessions[0].wait_for(lambda _: False, timeout=WAIT_S))
            assert [one.name for one in await done(cluster.configs.list())] == ["saved"]
            services = await done(cluster.services.list())
            assert [one.name for one in services] == ["shared", "ada", "bob"]

    caller.run(behaviour)


def test_services_take_owners_secrets_and_tasks_as_handles(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        token = await done(cluster.secrets.create("token", "tulip"))
        session = await done(cluster.objects(Session).create("ada", Session("ada")))
        options = {"image": "greeter", "replicas": 2, "env_secrets": {"TOKEN": token}}
        async with entered(cluster.lock("mine")) as lease:
            await done(cluster.services.create("leased", image="greeter", owner=lease))
            key = await done(cluster.secrets.create("key", "1", owner=lease))
            config = await done(cluster.configs.create("site", "1", owner=session))
            network = await done(cluster.networks.create("net", owner=lease))
            assert key.owner == network.owner != "" and config.owner == session.id
            web = await done(cluster.services.apply("web", owner=session, **options))
        assert await done(cluster.services.list()) == [web] and web.owner == session.id
        await done(web.update(env_secret_add={"TOKEN": token}))
        await done(web.wait_converged(timeout=WAIT_S))
        first, second = sorted(await done(web.running()), key=lambda task: task.slot)
        await done(web.scale(1, remove=[first, first.value]))
        assert await done(web.running()) == [second]
        await done(web.scale(2))
        await done(web.wait_converged(timeout=WAIT_S))
        await done(web.scale(1, remove={*await done(web.running())} - {second}))
        assert await done(web.running()) == [second]
        await done(web.remove(wait=True, timeout=WAIT_S))
        assert second not in await done(cluster.tasks.list())

    caller.run(behaviour)


def test_service_is_created_updated_and_removed(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        web = await done(cluster.services.create("web", image="greeter"))
        await done(web.scale(2))
        assert web.spec.mode.replicas == 2
        assert isinstance(await done(web.wait_converged(timeout=WAIT_S)), Converged)
        assert await done(cluster.services.list()) == [web]
        task, _ = await done(web.running())
        assert task.node_id == cluster.node.id == cluster.node_id
        for reference in (task, task.name, f"web.{task.slot}"):
            assert await done(cluster.tasks.get(reference)) == task
            assert (await done(cluster.explain(reference))).task_id == task.id
        async with entered(task.logs(follow=True)) as lines:
            assert (await first(lines)).text == f"hello from {task.slot}"
        assert await first(lines) is None
        await done(web.remove())
        assert await done(cluster.services.list()) == []

    caller.run(behaviour)


def test_a_job_returns_its_output(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        result = await done(cluster.run(["hello"], image="echo", timeout=WAIT_S))
        assert (result.exit_code, result.stdout, result.node_id) == (0, "hello\n", cluster.node_id)
        with pytest.raises(pyswarm.RemoteError, match="ended without a result"):
            await done(cluster.call.options(image="echo")("math:sqrt", 4))
        assert await done(cluster.services.list()) == await done(cluster.secrets.list()) == []

    caller.run(behaviour)


def test_errors_keep_their_classes(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        with pytest.raises(NotFound):
            await done(cluster.services.get("web"))
        web = await done(cluster.services.create("web", image="missing"))
        with pytest.raises(AlreadyExists):
            await done(cluster.services.create("web", image="greeter"))
        with pytest.raises(DeadlineExceeded):
            await done(web.wait_converged(timeout=0))
        outdated = await done(cluster.services.get("web"))
        await done(web.update(image="greeter"))
        with pytest.raises(OutOfSequence):
            await done(outdated.update(outdated.spec))
        with pytest.raises(TypeError, match="becuase"):
            await done(web.scale(1, becuase=""))
        raise KeyError("the application's own")

    with pytest.raises(KeyError, match="the application's own"):
        caller.run(behaviour)


def test_events_and_config_payloads_are_delivered(caller: Caller, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("from a file")

    async def behaviour(cluster) -> None:
        async with entered(cluster.events(kinds=["config"])) as events:
            a = await done(cluster.configs.create("a", tmp_path / "file"))
            b = await done(cluster.configs.create("b", io.BytesIO(b"from a reader")))
            assert [(await first(events)).name for _ in "ab"] == ["a", "b"]
        assert (await done(a.data()), await done(b.data())) == (b"from a file", b"from a reader")

    caller.run(behaviour)


def test_autoscaling_rule_runs_in_the_application_thread(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        web = await done(cluster.services.create("web", image="greeter"))
        home = threading.current_thread()

        async def async_rule(load) -> int:
            assert threading.current_thread() is home
            await caller.sleep(0)
            return len(await cluster.services.list()) + 2

        def plain_rule(load) -> int:
            return len(cluster.services.list()) + 2

        rule = plain_rule if caller.style == "blocking" else async_rule
        async with entered(cluster.autoscale(web, rule, max=5, every=0.01)) as scaler:
            while scaler.last == "nothing has changed yet":
                await caller.sleep(0.01)
            assert scaler.last.startswith("scaled from 1 to 3 replicas")

    caller.run(behaviour)


def test_start_and_close_without_a_block(caller: Caller) -> None:
    async def main() -> None:
        before = {one for one in threading.enumerate() if one.name == "pyswarm node"}
        cluster = await done(caller.start().start())
        assert (await done(cluster.status())).is_leader
        for _ in range(2):
            await done(cluster.close() if caller.style == "blocking" else cluster.aclose())
        assert {one for one in threading.enumerate() if one.name == "pyswarm node"} == before
        with pytest.raises(pyswarm.SwarmError, match=r"has stopped|is not running"):
            await done(cluster.services.list())

    caller.drive(main)


def test_a_lease_fences_writes_and_handles(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        async with entered(cluster.lock("migrate")) as lease:
            config = await done(lease.cluster.configs.create("schema", b"1"))
            (lock,) = await done(cluster.locks.list())
            assert lease.is_held and (lock.name, lock.token) == ("migrate", lease.token)
        assert not lease.is_held
        with pytest.raises(pyswarm.LeaseLost):
            await done(lease.cluster.configs.create("late", b"2"))
        with pytest.raises(pyswarm.LeaseLost):
            await done(config.remove())
        assert await done(lease.cluster.configs.list()) == [config]
        await done((await done(cluster.configs.get("schema"))).remove())

    caller.run(behaviour)


def test_a_lost_lease_ends_its_block(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        with pytest.raises(pyswarm.LeaseLost):
            async with entered(cluster.lock("migrate", ttl=0.5)) as lease:
                await done(cluster.crash())
                while lease.is_held or caller.style != "blocking":
                    await caller.sleep(0.01)

    caller.run(behaviour)


def test_a_singleton_runs_in_the_callers_style(caller: Caller) -> None:
    async def job(lease) -> None:
        await caller.sleep(0)
        await lease.cluster.configs.create("ran", b"1")

    def blocking_job(lease) -> None:
        lease.cluster.configs.create("ran", b"1")

    async def behaviour(cluster) -> None:
        function = blocking_job if caller.style == "blocking" else job
        async with entered(cluster.singleton("billing", function)) as singleton:
            while not (singleton.failures or await done(cluster.configs.list())):
                await caller.sleep(0.01)
            assert singleton.is_active and singleton.last_error is None
        assert await done(cluster.locks.list()) == []

    caller.run(behaviour)


@attrs.frozen
class Database:
    version: str


def test_custom_objects_support_watches_and_transactions(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        databases = cluster.objects(Database)
        orders = await done(databases.create("orders", Database("16"), labels={"team": "shop"}))
        async with entered(databases.watch()) as changes:
            assert (await first(changes)).spec == Database("16")
            async with entered(cluster.transaction()) as tx:
                tx.secrets.create("password", io.BytesIO(b"secret"))
                tx.services.create("orders", image="greeter", replicas=0, secrets=["password"])
                tx.objects(Database).update(orders, Database("17"))
            with pytest.raises(OutOfSequence):
                await done(orders.update(Database("18")))
            change = await first(changes)
            assert (change.action, change.spec, change.generation) == ("update", Database("17"), 2)
            service = await done(cluster.services.get("orders"))
            async with entered(cluster.transaction()) as tx:
                tx.services.remove(service)
                tx.objects(Database).remove(change)
            assert (await first(changes)).action == "remove"
        assert await done(databases.list()) == await done(cluster.services.list()) == []

    caller.run(behaviour)


def test_an_object_is_renewed_by_version_and_expires(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        databases, spec = cluster.objects(Database), Database("16")
        first_write = await done(databases.create("orders", spec, ttl="1h"))
        version = first_write.version
        renewed = await done(databases.apply("orders", spec, ttl="2h", if_version=version))
        assert (renewed.version, renewed.expires_at > first_write.expires_at) == (version, True)
        await done(renewed.update(ttl=None))
        assert renewed.expires_at is None
        await done(databases.remove("orders", if_version=version))
        async with entered(databases.watch()) as changes:
            async with entered(cluster.transaction()) as tx:
                tx.objects(Database).create("brief", spec, ttl=0.01)
            assert [(await first(changes)).action for _ in range(2)] == ["create", "remove"]

    caller.run(behaviour)


def test_an_object_of_a_later_version_is_held_during_a_block(caller: Caller) -> None:
    @pyswarm.kind("Database", version=2)
    @attrs.frozen
    class Postgres:
        major: int

    async def behaviour(cluster) -> None:
        databases = cluster.objects(Postgres)
        async with entered(databases.hold("orders", Postgres(16))) as held:
            await done(held.update(Postgres(17)))
            assert not await done(held.wait_lost(0))
            [seen] = await done(databases.list())
            assert (seen.spec, seen.class_version) == (Postgres(17), 2)
        assert await done(databases.list()) == []

    caller.run(behaviour)


def test_a_controller_watches_nodes_and_services(caller: Caller) -> None:
    calls = []

    def reconcile(db, cluster) -> dict:
        calls.append(db.name)
        return {"calls": len(calls), "is_young": 0 <= cluster.now() - db.created_at + 1 < WAIT_S}

    async def behaviour(cluster) -> None:
        async def called(times: int) -> None:
            while (change := await first(changes)).status.get("calls", 0) < times:
                assert not change.error
            assert change.status["is_young"]

        databases = cluster.objects(Database)
        await done(databases.create("orders", Database("16")))
        watches = {"node": None, "service": lambda service: [service.name]}
        async with (
            entered(cluster.controller(Database, reconcile, timeout="10m", watches=watches)),
            entered(databases.watch(name="orders")) as changes,
        ):
            await called(1)
            await done(cluster.services.create("orders", image="greeter", replicas=0))
            await called(2)
            await done(cluster.node.update(labels={"rack": "1"}))
            await called(3)

    caller.run(behaviour)


def test_a_lock_with_a_limit_is_shared_until_an_operator_releases_it(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        with pytest.raises(pyswarm.LeaseLost, match="operator"):
            async with (
                entered(cluster.lock("crawler", limit=2)),
                entered(cluster.lock("crawler", limit=2, timeout=0)),
            ):
                await done(cluster.locks.release("crawler"))
        assert await done(cluster.locks.list()) == []

    caller.run(behaviour)


def test_a_controller_owns_what_it_creates(caller: Caller) -> None:
    def plain(db, cluster) -> dict:
        service = cluster.services.apply(db.name, image="greeter")
        return {"running": len(service.running())}

    async def asynchronous(db, cluster) -> dict:
        await caller.sleep(0)
        service = await cluster.services.apply(db.name, image="greeter")
        return {"running": len(await service.running())}

    async def behaviour(cluster) -> None:
        reconcile = plain if caller.style == "blocking" else asynchronous
        databases = cluster.objects(Database)
        orders = await done(databases.create("orders", Database("16")))
        async with (
            entered(cluster.controller(Database, reconcile)),
            entered(databases.watch()) as changes,
        ):
            while (change := await first(changes)).status != {"running": 1}:
                assert not change.error
        assert (await done(cluster.services.get("orders"))).owner == orders.id
        await done(orders.remove())
        assert await done(cluster.services.list()) == []

    caller.run(behaviour)


def test_a_blocking_call_needs_no_task_in_the_nodes_loop(monkeypatch):
    with blocking.Cluster.init(executor=executor()) as cluster, monkeypatch.context() as patch:
        patch.setattr(Workers, "start", lambda self, call: call.refuse())
        cluster.configs.create("settings", "on").update(labels={"tier": "web"})
        assert cluster.configs.get("settings").spec.labels["tier"] == "web"
        with pytest.raises(NotFound):
            cluster.services.get("web")
    with pytest.raises(pyswarm.FailedPrecondition, match="it was closed"):
        cluster.configs.list()


async def test_closing_a_client_during_a_watch_logs_no_lost_connection(tmp_path, caplog):
    @attrs.frozen
    class Flag:
        is_on: bool

    async def watch(cluster, task_status):
        with suppress(Unavailable):
            async for _ in cluster.objects(Flag).watch():
                task_status.started()

    connect = pyswarm.Cluster.connect
    async with daemon(tmp_path), connect(tmp_path / "control.sock") as writer:
        await writer.objects(Flag).create("flag", Flag(True))
        for _ in range(5):  # the order of the tasks that are woken is random
            async with trio.open_nursery() as nursery, connect(tmp_path / "control.sock") as reader:
                await nursery.start(watch, reader)
                await trio.testing.wait_all_tasks_blocked()
    assert "watch.waiting" not in caplog.text


def test_a_failed_check_carries_its_outcome(caller: Caller) -> None:
    async def behaviour(cluster) -> None:
        web = await done(cluster.services.create("web", image="missing", restart_condition="none"))
        with pytest.raises(pyswarm.NotConverged) as caught:
            await done(web.wait_converged(timeout=WAIT_S, check=True))
        assert isinstance(caught.value.outcome, pyswarm.Failed)
        assert "missing" in caught.value.reason

    caller.run(behaviour)
