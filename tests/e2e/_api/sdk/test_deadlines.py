"""``Cluster.with_timeout`` and the ``timeout`` of methods, while the swarm does not answer."""

from __future__ import annotations

import asyncio
import inspect
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from types import SimpleNamespace

import psutil
import pytest
import trio

import pyswarm
from pyswarm import Cluster, Grants, blocking
from pyswarm._api.sdk.deadlines import ANSWER_S
from pyswarm._api.sdk.operations import ApiObject
from pyswarm.errors import (
    DeadlineExceeded,
    InvalidArgument,
    LeaseLost,
    SwarmError,
    Unavailable,
    Unimplemented,
)
from pyswarm.model import Availability
from pyswarm.testing import LocalSwarm
from support.calling_styles import Caller, done, entered, executor, first
from support.engines import IMAGE, engine, missing
from support.recovery import replicas
from support.replicas import connect, running
from support.swarms import IMAGES, WAIT_S, free_ports

pytestmark = pytest.mark.long


@dataclass
class Key:
    value: str = ""


STACK = "services: {app: {image: sleeper, deploy: {replicas: 0}}}"
NODE_VERBS = ("pause", "activate", "promote", "demote")

# Each call takes the namespace of `prepared`. Those in `WAITS` also pass on a `timeout`.
WRITES = {
    "Cluster.rotate_join_token": lambda w: w.cluster.rotate_join_token(),
    "Cluster.rotate_unlock_key": lambda w: w.cluster.rotate_unlock_key(),
    "Cluster.rotate_ca": lambda w: w.cluster.rotate_ca(),
    "Cluster.rotate_keys": lambda w, **t: w.cluster.rotate_keys(**t),
    "Cluster.update": lambda w: w.cluster.update(task_history_retention_limit=3),
    "Cluster.backup": lambda w: w.cluster.backup(w.directory / "backup"),
    "Cluster.rebalance": lambda w, **t: w.cluster.rebalance(**t),
    "Cluster.reschedule": lambda w: w.cluster.reschedule(),
    "Cluster.remove_plugin": lambda w: w.cluster.remove_plugin("quota"),
    "Cluster.run": lambda w, **t: w.cluster.run(["true"], **t),
    "Cluster.transaction": lambda w: commit(w.cluster),
    "FunctionCaller.__call__": lambda w, **t: w.cluster.call.options(**t)("os:getpid"),
    "Cluster.transact": lambda w: w.cluster.transact(lambda tx: tx.configs.create("retried", b"1")),
    "Cluster.map": lambda w: w.cluster.map("mapped", "os:getpgid", [0]),
    "ServiceHandle.retry_failed": lambda w: w.service.retry_failed(),
    "Objects.modify": lambda w: w.keys.modify("a", lambda key: key),
    "Services.create": lambda w: w.cluster.services.create("new", image="sleeper"),
    "Services.apply": lambda w: w.cluster.services.apply("applied", image="sleeper"),
    "ServiceHandle.scale": lambda w: w.service.scale(2),
    "ServiceHandle.update": lambda w: w.service.update(label_add={"a": "b"}),
    "ServiceHandle.rollback": lambda w: w.service.rollback(),
    "ServiceHandle.resume": lambda w: w.service.resume(),
    "ServiceHandle.cancel": lambda w: w.service.cancel(),
    "ServiceHandle.remove": lambda w, **t: w.service.remove(wait=True, **t),
    "TaskHandle.remove": lambda w: w.task.remove(),
    "NodeHandle.drain": lambda w, **t: w.node.drain(wait=True, **t),
    "NodeHandle.label": lambda w: w.node.label(rack="3"),
    "NodeHandle.taint": lambda w: w.node.taint("gpu"),
    "NodeHandle.untaint": lambda w: w.node.untaint("gpu"),
    "NodeHandle.update": lambda w: w.node.update(availability="pause"),
    "NodeHandle.remove": lambda w: w.node.remove(),
    **{f"NodeHandle.{verb}": lambda w, verb=verb: getattr(w.node, verb)() for verb in NODE_VERBS},
    "Networks.create": lambda w: w.cluster.networks.create("new"),
    "NetworkHandle.remove": lambda w: w.network.remove(),
    "_Payloads.create": lambda w: w.cluster.secrets.create("new", b"1"),
    "_Payloads.rotate_together": lambda w, **t: w.cluster.secrets.rotate_together(
        {"key": b"2"}, **t
    ),
    "_Payloads.rotate": lambda w, **t: w.cluster.secrets.rotate("key", b"2", **t),
    "SecretHandle.update": lambda w: w.secret.update(labels={"a": "b"}),
    "SecretHandle.remove": lambda w: w.secret.remove(),
    "ConfigHandle.update": lambda w: w.config.update(labels={"a": "b"}),
    "ConfigHandle.remove": lambda w: w.config.remove(),
    "Stacks.deploy": lambda w: w.cluster.stacks.deploy("other", w.compose),
    "StackHandle.rollback": lambda w: w.stack.rollback(),
    "StackHandle.remove": lambda w, **t: w.stack.remove(**t),
    "Locks.release": lambda w: w.cluster.locks.release("migrate"),
    "Credentials.create": lambda w: w.cluster.credentials.create("new", Grants(monitor=True)),
    "Credentials.remove": lambda w: w.cluster.credentials.remove("old"),
    "Autoscaler.run": lambda w: w.scaler.run(),
    "Objects.create": lambda w: w.keys.create("new", Key()),
    "Objects.apply": lambda w: w.keys.apply("applied", Key()),
    "Objects.renew": lambda w: w.keys.renew("a", ttl=None),
    "Objects.remove_all": lambda w: w.keys.remove_all(prefix="none/"),
    "Objects.remove": lambda w: w.keys.remove("a", if_version=w.key.version),
    "ObjectHandle.update": lambda w: w.key.update(Key("b")),
    "ObjectHandle.remove": lambda w: w.key.remove(),
}
READS = {
    "Cluster.swarm": lambda w: w.cluster.swarm(),
    "Cluster.join_token": lambda w: w.cluster.join_token(),
    "Cluster.unlock_key": lambda w: w.cluster.unlock_key(),
    "Cluster.ca_rotation": lambda w: w.cluster.ca_rotation(),
    "Cluster.plan": lambda w: w.cluster.plan(scale={"web": 2}),
    "Cluster.explain": lambda w: w.cluster.explain("web"),
    "Cluster.check": lambda w: w.cluster.check(),
    "Cluster.address": lambda w: w.cluster.address("web.1", 80),
    "Cluster.object_kinds": lambda w: w.cluster.object_kinds(),
    "Cluster.wait_stopped": lambda w: w.cluster.wait_stopped(),
    "Cluster.lock": lambda w, **t: w.cluster.lock("migrate", **t),
    "Cluster.autoscale": lambda w: w.cluster.autoscale("web", max=2),
    "Collection.get": lambda w: w.cluster.services.get("web"),
    "Collection.list": lambda w: w.cluster.secrets.list(),
    "Handle.refresh": lambda w: w.service.refresh(),
    "Services.list": lambda w: w.cluster.services.list(),
    "ServiceHandle.tasks": lambda w: w.service.tasks(),
    "ServiceHandle.running": lambda w: w.service.running(),
    "ServiceHandle.usage": lambda w: w.service.usage(),
    "ServiceHandle.wait_converged": lambda w, **t: w.service.wait_converged(**t),
    "ServiceHandle.outcome": lambda w: w.service.outcome(),
    "ServiceHandle.results": lambda w: w.service.results(),
    "ServiceHandle.as_completed": lambda w: w.service.as_completed(),
    "ServiceHandle.progress": lambda w: w.service.progress(),
    "ServiceHandle.update_progress": lambda w: w.service.update_progress(),
    "ServiceHandle.explain": lambda w: w.service.explain(),
    "ServiceHandle.logs": lambda w: w.service.logs(follow=True),
    "Tasks.list": lambda w: w.cluster.tasks.list(),
    "Tasks.running": lambda w: w.cluster.tasks.running(),
    "TaskHandle.run": lambda w, **t: w.task.run(["true"], **t),
    "TaskHandle.explain": lambda w: w.task.explain(),
    "TaskHandle.logs": lambda w: w.task.logs(),
    "Nodes.list": lambda w: w.cluster.nodes.list(),
    "NodeHandle.tasks": lambda w: w.node.tasks(),
    "NodeHandle.maintenance": lambda w, **t: w.node.maintenance(**t),
    "Networks.list": lambda w: w.cluster.networks.list(),
    "ConfigHandle.data": lambda w: w.config.data(),
    "Stacks.get": lambda w: w.cluster.stacks.get("shop"),
    "Stacks.list": lambda w: w.cluster.stacks.list(),
    "Stacks.diff": lambda w: w.cluster.stacks.diff("shop", w.compose),
    "Stacks.export": lambda w: w.cluster.stacks.export("shop"),
    "StackHandle.services": lambda w: w.stack.services(),
    "StackHandle.tasks": lambda w: w.stack.tasks(),
    "StackHandle.wait_converged": lambda w, **t: w.stack.wait_converged(**t),
    "Locks.list": lambda w: w.cluster.locks.list(),
    "Credentials.list": lambda w: w.cluster.credentials.list(),
    "Objects.get": lambda w: w.keys.get("a"),
    "Objects.list": lambda w: w.keys.list(),
    "Objects.watch": lambda w: w.keys.watch(),
    "Objects.hold": lambda w, **t: w.keys.hold("held", Key(), **t),
    "Objects.cache": lambda w, **t: w.keys.cache(**t),
    "ObjectHandle.refresh": lambda w: w.key.refresh(),
    "ObjectHandle.wait_for": lambda w, **t: w.key.wait_for(lambda key: key.status, **t),
    "ObjectCache.sync": lambda w, **t: w.cache.sync(**t),
    "Rotation.progress": lambda w: w.rotation.progress(),
    "Rotation.wait": lambda w, **t: w.rotation.wait(**t),
    "Rotation.steps": lambda w: first(w.rotation.steps()),
    "Rotation.progress_after": lambda w: w.rotation.progress_after(w.progress),
    "Autoscaler.measure": lambda w: w.scaler.measure(),
}
# A node answers these without a leader. They fail only if the node itself is frozen.
WITHOUT_LEADER = {
    "Cluster.status": lambda w: w.cluster.status(),
    "Cluster.health": lambda w: w.cluster.health(),
    "Cluster.wait_ready": lambda w, **t: w.cluster.wait_ready(**t),
    "Cluster.resolve": lambda w: w.cluster.resolve("web"),
    "Cluster.recover": lambda w: w.cluster.recover(dry_run=True),
    "Cluster.leave": lambda w: w.cluster.leave(),
}
FROZEN_ONLY = {"Cluster.events": lambda w: w.cluster.events()}
CALLS = WRITES | READS | WITHOUT_LEADER
WAITS = {name: call for name, call in CALLS.items() if "t" in inspect.signature(call).parameters}
# These do not wait for the swarm, or have tests of their own below.
OTHERS = {
    *("Cluster.crash", "Cluster.web", "Cluster.singleton", "Cluster.partitions"),
    *("Cluster.controller", "Lease.wait_lost", "HeldObject.wait_lost"),
    *("ObjectHandle.wait_cancelled", "Lease.release", "Volumes.list", "Volumes.remove"),
    *("ObjectWrites.get", "ObjectWrites.list"),  # `Objects.modify` makes such a read
}


async def commit(cluster):
    async with entered(cluster.transaction()) as tx:
        tx.configs.create("together", b"1")


async def prepared(cluster, stack, directory, image="sleeper"):
    """Return a handle of each kind."""
    w = SimpleNamespace(cluster=cluster, directory=directory, node=cluster.node)
    w.service = await done(cluster.services.create("web", image=image, command=["sleep", "600"]))
    await done(w.service.wait_converged(timeout=WAIT_S))
    (w.task,) = await done(w.service.tasks())
    w.network = await done(cluster.networks.create("net"))
    w.secret = await done(cluster.secrets.create("key", b"1"))
    w.config = await done(cluster.configs.create("settings", b"1"))
    (directory / "compose.yml").write_text(STACK)
    w.compose = directory / "compose.yml"
    w.stack = await done(cluster.stacks.deploy("shop", w.compose))
    if image != IMAGE:  # a Docker swarm has none of these
        w.keys = cluster.objects(Key)
        w.key = await done(w.keys.create("a", Key("a")))
        w.cache = await stack.enter_async_context(entered(w.keys.cache()))
        scaling = cluster.autoscale("web", lambda load: None, max=2, every="1h")
        w.scaler = await stack.enter_async_context(entered(scaling))
        w.rotation = await done(cluster.rotate_ca())
        w.progress = await done(w.rotation.wait())
    return w


async def outcome_of(call, w, **options):
    """Make a call, enter its block or start its stream. Return its error, if it has one."""
    try:
        result = call(w, **options)
        if "Stream" in type(result).__name__:
            await first(result)
        elif "Startable" in type(result).__name__:
            async with entered(result):
                pass
        else:
            await done(result)
    except SwarmError as error:
        return error
    return None


async def outcomes(calls, w, **options):
    """Make all calls at once. Return the error and the duration of each."""
    results = {}

    async def measure(name):
        began = trio.current_time()
        results[name] = await outcome_of(calls[name], w, **options), trio.current_time() - began

    async with trio.open_nursery() as nursery:
        for name in calls:
            nursery.start_soon(measure, name)
    return results


def three_managers():
    return LocalSwarm(managers=3, workers=0, images=IMAGES, virtual_time=True)


async def follower_of(swarm):
    leader = await swarm.leader()
    return next(node for node in swarm.managers if node is not leader)


@asynccontextmanager
async def outage(swarm, survivor, kind="frozen", seconds=60):
    """Take away all managers but ``survivor``. Frozen ones are back at the end of the block."""
    async with trio.open_nursery() as nursery:
        for node in swarm.managers:
            if node is not survivor and kind == "frozen":
                nursery.start_soon(swarm.pause, node, seconds)
            elif node is not survivor:
                await swarm.crash(node)
        await trio.sleep(10 if kind == "no quorum" else 0.001)
        yield


def test_the_tables_cover_every_method_that_waits():
    classes = [getattr(pyswarm, name) for name in pyswarm.__all__]
    bases = {base for cls in classes if isinstance(cls, type) for base in cls.__mro__}
    methods = {
        f"{cls.__name__}.{name}": method
        for cls in bases - set(pyswarm.Daemon.__mro__) - {LocalSwarm}
        for name, method in vars(cls).items()
        if issubclass(cls, ApiObject) and inspect.isfunction(method)
        if name == "__call__" or not name.startswith("_")
        if hasattr(method, "_operation")
        or method.__annotations__.get("return", "").startswith(("Startable", "AsyncIterator"))
    }
    assert set(methods) == {*CALLS, *FROZEN_ONLY, *OTHERS}
    timed = {
        name for name, one in methods.items() if "timeout" in inspect.signature(one).parameters
    }
    assert timed - OTHERS <= set(WAITS)


@pytest.mark.parametrize("kind", ["frozen", "no quorum"])
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_every_call_of_a_view_ends_in_time(kind, role, tmp_path):
    async with three_managers() as swarm, AsyncExitStack() as stack:
        node = await (swarm.leader() if role == "leader" else follower_of(swarm))
        w = await prepared(node.with_timeout("2s"), stack, tmp_path)
        async with outage(swarm, node, kind, seconds=3):
            results = await outcomes(CALLS, w)
    assert not {name: took for name, (_, took) in results.items() if took > 2.001}
    errors = {name: results[name][0] for name in WRITES | READS}
    late = DeadlineExceeded | Unavailable
    assert not {name: error for name, error in errors.items() if not isinstance(error, late)}
    timed_out = [name for name in WRITES if isinstance(errors[name], DeadlineExceeded)]
    assert timed_out
    assert not [name for name in timed_out if errors[name].details.get("outcome") != "unknown"]


@pytest.mark.parametrize("kind", ["frozen", "no quorum"])
async def test_every_timeout_argument_covers_its_whole_call(kind, tmp_path):
    def chained(w, **t):
        return w.service.scale(3).wait_converged(**t)

    async with three_managers() as swarm, AsyncExitStack() as stack:
        w = await prepared(node := await follower_of(swarm), stack, tmp_path)
        async with outage(swarm, node, kind, seconds=3):
            results = await outcomes({**WAITS, "chained": chained}, w, timeout=0.5)
    assert not {name: took for name, (_, took) in results.items() if took > 0.501 + ANSWER_S}
    assert all(error or name in WITHOUT_LEADER for name, (error, _) in results.items())


async def test_a_write_that_timed_out_says_that_it_may_be_applied_and_a_read_does_not():
    async with three_managers() as swarm:
        node = await swarm.leader()
        keys = node.with_timeout(0.1).objects(Key)
        async with outage(swarm, node, seconds=0.3):
            with pytest.raises(DeadlineExceeded) as write:
                await keys.create("late", Key())
            with pytest.raises(DeadlineExceeded) as read:
                await keys.get("late")
        assert await node.objects(Key).get("late")
    assert str(write.value) == (
        "Objects.create() did not finish within 0.1 s, so its outcome is unknown"
    )
    assert "may have been applied" in write.value.hint
    assert str(read.value) == "Objects.get() did not finish within 0.1 s"
    assert "outcome" not in read.value.details


async def test_the_limit_covers_neither_the_body_of_a_block_nor_the_rest_of_a_stream():
    seen = []

    async def work(*arguments):
        await trio.sleep(20)
        seen.append(len(arguments))

    async def reconcile(key, cluster):
        seen.append(key.name)

    async def write_later():
        await trio.sleep(30)
        await keys.create("late", Key())

    async with three_managers() as swarm, trio.open_nursery() as nursery:
        quick = (await follower_of(swarm)).with_timeout(1)
        keys = quick.objects(Key)
        await quick.services.create("web", image="sleeper")
        async with (
            quick.lock("migrate") as lease,
            quick.objects(Key, kind="Held").hold("me", Key()) as held,
            quick.singleton("one", work),
            quick.partitions("parts", 1, work),
            quick.controller(Key, reconcile),
            quick.autoscale("web", lambda load: 2, max=2, every=10),
            quick.transaction() as tx,
            keys.cache() as cache,
            keys.watch() as changes,
            quick.events(kinds=["config"]) as events,
        ):
            nursery.start_soon(write_later)
            assert (await anext(changes)).name == "late"
            assert not await lease.wait_lost(5)
            assert held.is_held
            assert "late" in cache
            tx.configs.create("together", b"1")
            await quick.configs.create("config", b"1")
            assert await anext(events)
        assert len(await quick.configs.list()) == 2
        assert (await quick.services.get("web")).spec.mode.replicas == 2
    assert {1, 2, "late"} == set(seen)


@pytest.mark.parametrize("name", ["Cluster.lock", "Objects.hold", "NodeHandle.maintenance"])
async def test_the_end_of_a_block_is_in_time_and_is_completed_later(name):
    async with three_managers() as swarm:
        node = await swarm.leader()
        quick = node.with_timeout(0.1)
        w = SimpleNamespace(cluster=quick, keys=quick.objects(Key), node=quick.node)
        await (block := CALLS[name](w)).start()
        async with outage(swarm, node, seconds=0.4):
            began = trio.current_time()
            error = await outcome_of(lambda _: block.aclose(), w)
            assert trio.current_time() - began <= 0.101
        assert (error is not None) == (name == "NodeHandle.maintenance")
        await trio.sleep(1)
        await assert_nothing_is_left(node)


@pytest.mark.parametrize("is_in_block", [False, True])
async def test_a_release_is_in_time_and_is_completed_later(is_in_block):
    async with three_managers() as swarm, AsyncExitStack() as stack:
        node = await swarm.leader()
        lock = node.with_timeout(0.1).lock("migrate")
        lease = await (stack.enter_async_context(lock) if is_in_block else lock.start())
        async with outage(swarm, node, seconds=0.4):
            began = trio.current_time()
            await lease.release()
            assert trio.current_time() - began <= 0.101
        await trio.sleep(1)
        await assert_nothing_is_left(node)


async def assert_nothing_is_left(node):
    assert await node.locks.list() == await node.objects(Key).list() == []
    assert await node.services.list() == []
    assert (await node.nodes.get(node.node_id)).availability is Availability.ACTIVE


@pytest.mark.parametrize(
    "name", ["Cluster.lock", "Objects.hold", "NodeHandle.maintenance", "Cluster.run"]
)
async def test_a_start_that_timed_out_is_undone_when_the_swarm_answers_again(name):
    async with three_managers() as swarm:
        node = await swarm.leader()
        quick = node.with_timeout(0.1)
        w = SimpleNamespace(cluster=quick, keys=quick.objects(Key), node=quick.node)
        async with outage(swarm, node, seconds=0.4):
            assert isinstance(await outcome_of(CALLS[name], w), DeadlineExceeded)
        await trio.sleep(1)
        await assert_nothing_is_left(node)


async def test_a_caller_that_timed_out_has_left_the_queue_before_its_next_call():
    async with three_managers() as swarm:
        node = await follower_of(swarm)
        async with node.lock("migrate"):
            with pytest.raises(DeadlineExceeded, match="lock migrate was not acquired within 1 s"):
                async with node.with_timeout(1).lock("migrate", timeout=60):
                    pass
            assert len(await node.locks.list()) == 1


@pytest.mark.parametrize("name", ["Cluster.lock", "Objects.hold"])
async def test_cancelling_a_wait_in_an_outage_takes_at_most_a_second(name):
    async with three_managers() as swarm:
        node = await follower_of(swarm)
        async with outage(swarm, node, seconds=15):
            with trio.move_on_after(0.2) as scope:
                await outcome_of(CALLS[name], SimpleNamespace(cluster=node, keys=node.objects(Key)))
            assert trio.current_time() - scope.deadline <= 1.001


async def test_a_lock_without_waiting_does_not_report_an_outage_as_a_held_lock():
    async with three_managers() as swarm:
        node = await swarm.leader()
        async with outage(swarm, node, seconds=1):
            with pytest.raises(Unavailable, match=r"within 0\.1 s"):
                async with node.with_timeout(0.1).lock("migrate", timeout=0):
                    pass


async def test_a_stale_cache_starts_within_the_limit_while_the_swarm_does_not_answer():
    async with three_managers() as swarm:
        node = await follower_of(swarm)
        await node.objects(Key).create("a", Key())
        keys = node.with_timeout(0.5).objects(Key)
        async with outage(swarm, node, seconds=2), keys.cache(stale=True) as cache:
            assert list(cache) == ["a"]
            assert cache.stale_since is not None


@pytest.mark.parametrize("order", ["view first", "lease first"])
async def test_a_view_combines_with_a_lease(order):
    async with three_managers() as swarm:
        node = await swarm.leader()
        outer = node.with_timeout(0.1) if order == "view first" else node
        async with outer.lock("migrate") as lease:
            both = lease.cluster if order == "view first" else lease.cluster.with_timeout(0.1)
            key = await both.objects(Key).create("a", Key())
            async with outage(swarm, node, seconds=0.3):
                with pytest.raises(DeadlineExceeded):
                    await key.refresh()
            assert await node.objects(Key).get("a") == key
        with pytest.raises(LeaseLost):
            await key.update(Key("late"))


async def test_a_view_can_be_given_another_limit_or_none():
    async with three_managers() as swarm:
        node = await swarm.leader()
        quick = node.with_timeout(0.1)
        for cluster in (node, quick.with_timeout(None), quick.with_timeout("1m")):
            async with outage(swarm, node, seconds=0.3):
                assert await cluster.services.list() == []
        for invalid in (0, -1, "soon", float("nan"), [1]):
            with pytest.raises(InvalidArgument, match="timeout"):
                node.with_timeout(invalid)


async def test_the_steps_of_a_rotation_may_take_longer_than_the_limit():
    async with three_managers() as swarm, trio.open_nursery() as nursery:
        nursery.start_soon(swarm.pause, await follower_of(swarm), 5)
        rotation = await (await swarm.leader()).with_timeout(1).rotate_ca()
        assert [step async for step in rotation][-1].is_done


# -- real processes. Handles are made with a generous limit, which is then shortened.

LIMIT_S = 0.5


def shorten(w):
    view = getattr(w.cluster, "_wrapped", w.cluster)
    view._backend.timeout = LIMIT_S


@contextmanager
def frozen(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        # Threads go on answering until the one that takes the signal has been scheduled.
        os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOWAIT)
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


async def errors_of(style, calls, w):
    if style == "trio":
        return {name: error for name, (error, _) in (await outcomes(calls, w)).items()}
    if style == "asyncio":
        errors = await asyncio.gather(*(outcome_of(call, w) for call in calls.values()))
        return dict(zip(calls, errors, strict=True))

    def block(call):
        with pytest.raises(StopIteration) as end:
            outcome_of(call, w).send(None)
        return end.value.value

    with ThreadPoolExecutor(len(calls)) as pool:
        return dict(zip(calls, pool.map(block, calls.values()), strict=True))


def assert_all_timed_out(errors):
    assert not {name: e for name, e in errors.items() if not isinstance(e, DeadlineExceeded)}
    writes = errors.keys() & WRITES.keys()
    assert not [name for name in writes if errors[name].details.get("outcome") != "unknown"]


@pytest.mark.parametrize(
    "style",
    ["blocking", *(pytest.param(s, marks=pytest.mark.release) for s in ("asyncio", "trio"))],
)
def test_every_call_times_out_while_the_nodes_process_is_frozen(style, tmp_path):
    async def behaviour(cluster):
        (child,) = set(psutil.Process().children()) - others
        async with AsyncExitStack() as stack:
            w = await prepared(cluster.with_timeout(WAIT_S), stack, tmp_path, "greeter")
            shorten(w)
            with frozen(child.pid):
                assert_all_timed_out(await errors_of(style, CALLS | FROZEN_ONLY, w))

    others = set(psutil.Process().children())
    cls = blocking.Cluster if style == "blocking" else Cluster
    Caller(style, lambda: cls.init(executor=executor(), own_process=True)).run(behaviour)


@pytest.mark.parametrize("style", ["blocking", "asyncio"])
def test_a_view_limits_a_node_in_another_thread(style):
    async def behaviour(cluster):
        quick = cluster.with_timeout(0.05)
        async with entered(cluster.lock("migrate")):
            w = SimpleNamespace(cluster=quick)
            calls = {name: CALLS[name] for name in ("Cluster.lock", "Cluster.wait_stopped")}
            assert_all_timed_out(await errors_of(style, calls, w))
        keys = cluster.with_timeout(WAIT_S).objects(Key)
        assert await done(keys.apply("a", Key())) == await done(keys.get("a"))

    cls = blocking.Cluster if style == "blocking" else Cluster
    Caller(style, cls.init).run(behaviour)


@pytest.mark.release
async def test_every_call_of_a_client_ends_in_time_without_a_quorum(tmp_path):
    addrs = [f"127.0.0.1:{port}" for port in free_ports(3)]
    async with (
        running(tmp_path, addrs) as swarm,
        connect(addrs[0]) as client,
        AsyncExitStack() as stack,
    ):
        w = await prepared(client.with_timeout(WAIT_S), stack, tmp_path)
        shorten(w)
        for number in (1, 2):
            await swarm.running[number].crash()
        calls = {name: call for name, call in (WRITES | READS).items() if "stopped" not in name}
        results = await outcomes(calls, w)
    late = DeadlineExceeded | Unavailable
    assert not {name: error for name, (error, _) in results.items() if not isinstance(error, late)}
    assert not {name: took for name, (_, took) in results.items() if took > LIMIT_S + 4}


@pytest.mark.release
async def test_a_view_keeps_working_when_its_replica_gets_a_new_node(tmp_path):
    async with replicas(tmp_path, 3) as group:
        keys = group.running[0].with_timeout(WAIT_S).objects(Key)
        await keys.create("before", Key())
        await group.crash(1, 2)
        await group.until(lambda: not group.running[0].is_leader)
        await group.running[0].recover()
        await keys.create("after", Key())
        assert len(await keys.list()) == 2


@pytest.mark.release
async def test_every_call_times_out_while_a_docker_engine_is_frozen(tmp_path):
    if reason := missing("docker"):
        pytest.skip(reason)
    with ExitStack() as engines:
        docker = engines.enter_context(engine("docker"))
        at = f"127.0.0.1:{free_ports(1)[0]}"
        docker.ask("POST", "/swarm/init", None, {"ListenAddr": at, "AdvertiseAddr": at})
        async with Cluster.connect(docker.address, write=True) as cluster:
            w = await prepared(cluster.with_timeout(2 * WAIT_S), None, tmp_path, IMAGE)
            shorten(w)
            lacking = ("Object", "Rotation", "Autoscaler")
            calls = {name: call for name, call in CALLS.items() if not name.startswith(lacking)}
            with frozen(docker.process.pid):
                errors = await errors_of("trio", calls | FROZEN_ONLY, w)
    assert_all_timed_out({n: e for n, e in errors.items() if not isinstance(e, Unimplemented)})
