"""No read holds the node's loop for a time that grows with the swarm.

Each read runs in a swarm of a usual size and in one of ten times that size, while the Python calls
of the loop's longest uninterrupted step are counted. Steps are made shorter than they really are,
so that small swarms suffice.
"""

import sys
import threading
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass
from importlib import import_module
from types import SimpleNamespace

import pytest
import trio

from pyswarm import ChangeService, Cluster, Drain, Grants, Rebalance
from pyswarm._api.control import server
from pyswarm._api.docker_server.server import Engine
from pyswarm._api.sdk.admin.rescue import Rescue
from pyswarm._api.sdk.object_requests import ObjectRequests
from pyswarm._api.sdk.operations import remote_methods
from pyswarm._api.sdk.pacer import Pacer
from pyswarm._api.sdk.workloads import deployment
from pyswarm._api.web.lists import TABLES
from pyswarm._api.web.server import WebServer
from pyswarm._base import steps
from pyswarm._base.env import Rng
from pyswarm._core.docker_api.host_operations import HostState, HostStatus
from pyswarm._core.node.handlers import control
from pyswarm._core.node.queries.whatif import predict
from pyswarm._core.node.turns import reconcilers
from pyswarm._core.orchestrator import place
from pyswarm._core.store import Store, indexes, snapshot, transaction, watch
from pyswarm.errors import DeadlineExceeded, FailedPrecondition, NotFound, Unimplemented
from pyswarm.model import replace
from pyswarm.testing import LocalSwarm
from support.credentials import Report, manager_and_task
from support.wire_classes import all_targets

pytestmark = pytest.mark.long

GROWTH_MAX = 3
HARMLESS_CALLS = 1500  # a step of fewer calls may grow by any factor

PART = """\
  part{number}:
    image: idle
    deploy: {{replicas: 1, placement: {{constraints: [{constraint}]}}}}
"""


@dataclass
class Key:
    value: int = 0


async def idle(task):
    await trio.sleep_forever()


async def briefly(wait, seconds=0.2):
    """Begin a wait that need not end."""
    with trio.move_on_after(seconds):
        await wait


async def drained(stream):
    """Read a stream until it ends or pauses."""

    async def read():
        async with stream:
            async for _ in stream:
                pass

    await briefly(read())


async def followed(stream):
    """Follow a log for a moment, and wait until its readers have ended."""
    await drained(stream)
    await trio.sleep(0.2)


async def failing(error, call):
    with pytest.raises(error):
        await call


async def each(*calls):
    for call in calls:
        await call


async def get(server, target):
    token = "/t" if isinstance(server, WebServer) else ""
    response = await server.respond("GET", token + target, {"host": "localhost"}, b"")
    assert response.status == 200, response.body


async def engine_events(w):
    answer = await w.engine.respond("GET", f"/v1.44/events?until={w.backend.now():.0f}", {}, b"")
    async with aclosing(answer.items) as commits:
        assert any([answer.head.encode(commit) async for commit in commits])


async def view_feed(w):
    async with trio.open_nursery() as nursery, aclosing(w.web.feed.watch()) as messages:
        nursery.start_soon(w.web.feed.run)
        async for message in messages:
            if message.startswith(b"event: status"):
                break
        nursery.cancel_scope.cancel()


def changed(service):
    spec = service.spec
    return replace(spec, task=replace(spec.task, force_update=1))


async def scrape(w):
    await trio.to_thread.run_sync(lambda: list(w.cluster.collector().collect()))


# By the names on the control socket. Each call takes the namespace of `populated`.


async def read_twice(tx) -> None:
    await tx.objects(Key).list()
    await tx.objects(Key).list(label="a")


READS: dict[str, Callable[[SimpleNamespace], Awaitable[object]]] = {
    "cluster._health": lambda w: w.cluster.health(),
    "cluster._wait_for_job": lambda w: briefly(w.cluster._wait_for_job("job", 0, "")),
    "cluster.address": lambda w: failing(FailedPrecondition, w.cluster.address(w.task, 80)),
    "cluster.ca_rotation": lambda w: w.cluster.ca_rotation(),
    "cluster.check": lambda w: w.cluster.check(),
    "cluster.events": lambda w: drained(w.cluster.events(w.objects_since)),
    "cluster.explain": lambda w: each(
        w.cluster.explain("big.1"), w.cluster.explain("shop_part0"), w.cluster.explain("spread.1")
    ),
    "cluster._dashboard_token": lambda w: w.cluster._dashboard_token(),
    "cluster.join_token": lambda w: w.cluster.join_token(),
    "cluster.plan": lambda w: w.cluster.plan(scale={"shop_part1": 2}),
    "cluster.resolve": lambda w: each(
        w.cluster.resolve("big"),
        w.cluster.resolve("tasks.big"),
        failing(NotFound, w.cluster.resolve("absent")),
    ),
    "cluster.status": lambda w: w.cluster.status(),
    "cluster.swarm": lambda w: w.cluster.swarm(),
    "cluster.unlock_key": lambda w: w.cluster.unlock_key(),
    "cluster.wait_ready": lambda w: w.cluster.wait_ready(),
    "cluster.wait_stopped": lambda w: briefly(w.cluster.wait_stopped()),
    "task.explain": lambda w: w.task.explain(),
    "task.logs": lambda w: drained(w.task.logs()),
    "tasks.get": lambda w: each(w.cluster.tasks.get("big.1"), w.cluster.tasks.get(w.task.id[:9])),
    "tasks.list": lambda w: each(w.cluster.tasks.list(), w.cluster.tasks.list(state="running")),
    "tasks.running": lambda w: w.cluster.tasks.running(),
    "node._wait_empty": lambda w: failing(FailedPrecondition, w.stuck_node._wait_empty(None)),
    "node.tasks": lambda w: w.node.tasks(),
    "nodes.get": lambda w: w.cluster.nodes.get(w.node.name),
    "nodes.list": lambda w: w.cluster.nodes.list(role="worker"),
    "service.explain": lambda w: w.service.explain(),
    "service.logs": lambda w: drained(w.service.logs()),
    "service.outcome": lambda w: each(w.service.outcome(), w.unplaced.outcome()),
    "service.progress": lambda w: each(w.service.progress(), w.unplaced.progress()),
    "service._results": lambda w: w.job._results(),
    "service._wait_ended": lambda w: drained(w.job.as_completed()),
    "transactions._read": lambda w: w.cluster.transact(read_twice),
    "service.running": lambda w: w.service.running(),
    "service.tasks": lambda w: w.service.tasks(),
    "service.update_progress": lambda w: drained(w.service.update_progress()),
    "service.usage": lambda w: w.service.usage(),
    "service.wait_converged": lambda w: each(
        w.service.wait_converged(monitored=True, check=True),
        w.unplaced.wait_converged(check=False),
        failing(DeadlineExceeded, w.job.wait_converged(timeout=0.1, check=False)),
    ),
    "services.get": lambda w: w.cluster.services.get("big"),
    "services.list": lambda w: each(w.cluster.services.list(), w.cluster.services.list(label="a")),
    "networks.get": lambda w: w.cluster.networks.get("net0"),
    "networks.list": lambda w: w.cluster.networks.list(name="net"),
    "secrets.get": lambda w: w.cluster.secrets.get("secret0"),
    "secrets.list": lambda w: w.cluster.secrets.list(name="secret"),
    "config.data": lambda w: w.config.data(),
    "configs.get": lambda w: w.cluster.configs.get("config0"),
    "configs.list": lambda w: w.cluster.configs.list(name="config"),
    **{
        f"{name}.refresh": lambda w, name=name: getattr(w, name).refresh()
        for name in ("task", "node", "service", "network", "secret", "config", "stack")
    },
    "objects._builtin_updates": lambda w: drained(w.objects._builtin_updates("service")),
    "objects._created_by_finalizer": lambda w: w.objects._created_by_finalizer(w.key.id),
    "objects._finalizer_version": lambda w: w.objects._finalizer_version("Key"),
    "objects._find": lambda w: w.keys.get("key0"),
    "objects._is_case_sensitive": lambda w: w.objects._is_case_sensitive("Key", False),
    "objects._is_permanent": lambda w: w.objects._is_permanent(w.key.id),
    "objects._kinds": lambda w: w.cluster.object_kinds(),
    "objects._last_change": lambda w: w.objects._last_change("Other", ("", 0)),
    "objects._list": lambda w: each(
        w.keys.list(), w.keys.list(prefix="key"), w.keys.list(label="a"), w.keys.list(limit=5)
    ),
    "objects._list_all": lambda w: w.objects._list_all(),
    "objects._problems": lambda w: w.objects._problems(),
    "objects._updates": lambda w: each(
        drained(w.objects._updates("Key", True, where=w.keys._filter())),
        drained(w.objects._updates("Key", False, where=w.keys._filter(prefix="key"))),
    ),
    "objects._wait_changed": lambda w: briefly(w.objects._wait_changed(w.key.id, w.key.version)),
    "locks._check_grant": lambda w: w.cluster.locks._check_grant("lock0", 10),
    "locks._problems": lambda w: w.cluster.locks._problems(),
    "locks._records": lambda w: w.cluster.locks._rows(None, False),
    "locks._wait_granted": lambda w: w.cluster.locks._wait_granted(w.lock.id, 0),
    "locks._wait_outranked": lambda w: briefly(w.cluster.locks._wait_outranked("lock0", 1)),
    "locks._wait_share": lambda w: w.cluster.locks._wait_share(w.lock.id, None),
    "locks.list": lambda w: w.cluster.locks.list(),
    "rotation.progress": lambda w: w.rotation.progress(),
    "rotation.progress_after": lambda w: w.rotation.progress_after(None),
    "rotation.wait": lambda w: briefly(w.rotation.wait()),
    "stack.services": lambda w: w.stack.services(),
    "stack.tasks": lambda w: w.stack.tasks(),
    "stack.wait_converged": lambda w: w.stack.wait_converged(check=False),
    "stacks.diff": lambda w: w.cluster.stacks.diff("shop", w.changed_file),
    "stacks.export": lambda w: w.cluster.stacks.export("all", everything=True),
    "stacks.get": lambda w: w.cluster.stacks.get("shop"),
    "stacks.list": lambda w: w.cluster.stacks.list(),
    "credentials.list": lambda w: w.cluster.credentials.list(),
    "volumes._list": lambda w: w.cluster.volumes.list(),
    "rescue._plan": lambda w: failing(FailedPrecondition, w.cluster.recover(dry_run=True)),
    "rescue._backup_parts": lambda w: drained(Rescue(w.backend)._backup_parts(False)),
    "task_commands._output": lambda w: failing(Unimplemented, w.task.run(["true"])),
}
WITHOUT_SWARM = {"daemon.state", "process._attach", "process._updates"}
"""These belong to a node's process, and read nothing of its swarm."""

ENGINE_LISTS = ("nodes", "services", "services?status=true", "tasks", "secrets", "configs")
OTHER_READS = {
    "events of a limited client": lambda w: drained(w.limited.events(w.objects_since)),
    "followed logs": lambda w: followed(w.service.logs(follow=True)),
    "plan of a drain": lambda w: w.cluster.plan(drain=w.node.id),
    "plan of a graceful drain": lambda w: w.cluster.plan(Drain(w.node.id, graceful=True)),
    "plan of a loss": lambda w: w.cluster.plan(lose=w.node.id),
    "plan of an update": lambda w: w.cluster.plan(ChangeService(changed(w.service))),
    "plan of a removal": lambda w: w.cluster.plan(remove="big"),
    "plan of a scaling": lambda w: w.cluster.plan(scale={"big": 1}),
    "plan of a rebalance": lambda w: w.cluster.plan(Rebalance(["big"])),
    "rebalance": lambda w: w.cluster.rebalance(dry_run=True),
    "dashboard feed": view_feed,
    "dashboard metrics": lambda w: get(w.web, "/metrics"),
    "dashboard task": lambda w: get(w.web, f"/task/{w.task.id}"),
    "dashboard service": lambda w: get(w.web, f"/service/{w.service.id}"),
    "dashboard what-if": lambda w: get(w.web, f"/whatif?lose={w.node.id}"),
    **{f"dashboard {kind}": lambda w, kind=kind: get(w.web, f"/list/{kind}") for kind in TABLES},
    **{
        f"engine {path}": lambda w, path=path: get(w.engine, f"/v1.44/{path}")
        for path in (*ENGINE_LISTS, "networks")
    },
    "engine events": engine_events,
    "scrape": scrape,
}


class LongestStep(trio.abc.Instrument):
    """Counts the Python calls in the loop's thread between two switches of tasks."""

    calls = longest = 0

    def count(self, frame, event, argument):
        self.calls += event == "call"

    def before_task_step(self, task):
        self.calls = 0

    def after_task_step(self, task):
        self.longest = max(self.longest, self.calls)

    async def of(self, read, w):
        await trio.lowlevel.checkpoint()
        self.calls = self.longest = 0
        trio.lowlevel.add_instrument(self)
        sys.setprofile(self.count)
        try:
            await read(w)
            await trio.lowlevel.checkpoint()
        finally:
            sys.setprofile(None)
            trio.lowlevel.remove_instrument(self)
        return self.longest


async def as_if_in_thread(function):
    """In virtual time, the loop calls what it would otherwise give to a thread."""
    await trio.lowlevel.checkpoint()
    profile = sys.getprofile()
    sys.setprofile(None)
    try:
        return function()
    finally:
        sys.setprofile(profile)


async def populated(swarm, exits, directory, scale):
    """Fill the swarm with every kind of object, and return a handle of each kind."""
    cluster = await swarm.leader()
    w = SimpleNamespace(cluster=cluster, backend=cluster._backend, keys=cluster.objects(Key))
    w.objects, w.web = ObjectRequests(w.backend), WebServer(lambda: cluster, "t")
    w.node, w.stuck_node = await cluster.nodes.list(role="worker")
    async with cluster.transaction() as tx:
        for number in range(10 * scale):
            tx.secrets.create(f"secret{number}", b"1")
            tx.configs.create(f"config{number}", b"1")
    for number in range(3 * scale):
        w.network = await cluster.networks.create(f"net{number}")
        await cluster.credentials.create(f"client{number}", Grants(monitor=True))
        await exits.enter_async_context(cluster.lock(f"lock{number}", ttl=3600))
    pinned = {"image": "idle", "constraints": [f"node.id=={w.stuck_node.id}"]}
    stays = await cluster.services.create("stays", replicas=10 * scale, **pinned)
    await stays.wait_converged(check=True)
    await w.stuck_node.drain(order="start-first")
    await cluster.networks.create("wide", subnet="10.99.0.0/16")
    w.service = await cluster.services.create(
        "big", image="idle", replicas=25 * scale, networks=["wide"]
    )
    w.unplaced = await cluster.services.create("unplaced", replicas=10 * scale, **pinned)
    w.job = await cluster.services.create(
        "job", image="idle", mode="replicated-job", replicas=10 * scale, result_limit=1
    )
    parts = [
        PART.format(number=number, constraint="node.role==worker" if number % 2 else "node.id==x")
        for number in range(6 * scale)
    ]
    (file := directory / "stack.yml").write_text("services:\n" + "".join(parts))
    w.stack = await cluster.stacks.deploy("shop", file)
    w.changed_file = directory / "changed.yml"
    w.changed_file.write_text(file.read_text().replace("replicas: 1", "replicas: 2", 2))
    w.objects_since = w.backend.store.version
    async with cluster.transaction() as tx:
        for number in range(60 * scale):
            tx.objects(Key).create(f"key{number}", Key(number), labels={"a": "b"})
    w.key = await w.keys.get("key0")
    w.rotation = await cluster.rotate_ca()
    await w.rotation.wait()
    for number in range(7 * scale):  # these come late, so that `w.node` has many tasks
        await swarm.join(f"late{number}")
    await cluster.services.create(
        "spread", image="idle", replicas=10 * scale, preferences=["spread=node.labels.zone"]
    )
    await cluster.services.create("client", image="connect", grants=Grants(read=[Key]))
    await swarm.advance(10)
    w.task = next(task for task in await w.service.running() if task.node_id != cluster.node.id)
    w.secret, w.config = await cluster.secrets.get("secret0"), await cluster.configs.get("config0")
    (w.lock,) = await cluster.locks.list("lock0")
    w.engine = Engine(engine_host(w.backend))
    return w


def engine_host(member):
    state = HostStatus(state=HostState.ACTIVE, node_id=member.node_id)
    return SimpleNamespace(
        member=lambda: member,
        node=lambda: member,
        executor=lambda: member.executor,
        state=lambda: state,
    )


async def longest_steps(directory, scale, monkeypatch):
    connections = []

    async def connect(task):
        async with Cluster.connect() as cluster:
            connections.append(cluster)
            await trio.sleep_forever()

    images = {"idle": idle, "connect": connect}
    options = {"images": images, "virtual_time": True, "heartbeat_period": 600}
    async with LocalSwarm(1, 2, seed=1, **options) as swarm, AsyncExitStack() as exits:
        w = await populated(swarm, exits, directory, scale)
        (w.limited,) = connections
        with monkeypatch.context() as patch:
            patch.setattr(Pacer, "_call", staticmethod(as_if_in_thread))
            patch.setattr(deployment, "run_blocking", as_if_in_thread)
            patch.setattr(indexes, "BUILD_STEP", 50)
            patch.setattr(snapshot, "CHUNK_OBJECTS_MAX", 20)
            patch.setattr(steps, "STEP_OBJECTS", 20)
            patch.setattr(transaction, "SLICE_WORK", 100)
            patch.setattr(server, "ITEMS_MAX", 10)
            patch.setattr(place, "SLICE_WORK", 100)
            patch.setitem(Store.begin.__kwdefaults__, "changes_max", 20)
            patch.setattr(reconcilers, "SLICE_CHANGES", 10)
            patch.setattr(control, "STEPS_PER_SLICE", 2)
            meter = LongestStep()
            return {name: await meter.of(read, w) for name, read in (READS | OTHER_READS).items()}


def test_every_declared_read_has_a_row():
    for module in "cluster", "_api.daemon.rpc_methods", "_api.sdk.backends.child.methods":
        import_module(f"pyswarm.{module}")
    declared = {
        f"{target}.{name}"
        for target, cls in all_targets().items()
        for name, operation in remote_methods(cls).items()
        if operation.kind in ("reads", "streams") and cls.__module__.startswith("pyswarm")
    }
    assert declared == READS.keys() | WITHOUT_SWARM


async def test_functions_of_the_application_stay_in_the_nodes_thread(monkeypatch):
    threads = {"filter": set(), "admission": set()}

    def accepts(task, node):
        threads["filter"].add(threading.get_ident())
        return True

    def admit(spec, request):
        threads["admission"].add(threading.get_ident())

    options = {"images": {"idle": idle}, "filters": [accepts], "admission": [admit]}
    async with LocalSwarm(1, 1, **options) as swarm:
        cluster = await swarm.leader()
        web = await cluster.services.create("web", image="idle", replicas=12)
        await web.wait_converged()
        monkeypatch.setattr(steps, "STEP_OBJECTS", 10)
        for found in threads.values():
            found.clear()
        await cluster.plan([Rebalance()], scale={"web": 14})
        await web.explain()
        await cluster.rebalance(dry_run=True)
    assert threads["filter"] == threads["admission"] == {threading.get_ident()}


async def test_a_read_that_is_cancelled_within_a_large_commit_loses_no_event(monkeypatch):
    monkeypatch.setattr(steps, "STEP_OBJECTS", 10)
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        cluster, names = await swarm.leader(), [f"config{number}" for number in range(100)]
        events = cluster.events(kinds=["config"])
        async with cluster.transaction() as tx:
            for name in names:
                tx.configs.create(name, b"1")
        batches = []

        async def read():
            batches.append(await events.take(1000))

        attempts = 0
        while not batches:
            attempts += 1
            async with trio.open_nursery() as nursery:
                nursery.start_soon(read)
                for _ in range(4):
                    await trio.lowlevel.checkpoint()
                nursery.cancel_scope.cancel()
        assert attempts > 1 and [event.name for event in batches[0]] == names


async def test_a_server_sends_no_objects_to_name_their_kinds(monkeypatch):
    answers, encode = [], server._ClientSession._encode

    async def noting(session, value):
        answers.append(value)
        return await encode(session, value)

    async with manager_and_task() as (_, cluster, connected):
        await cluster.objects(Report).create("eu-1", Report())
        await cluster.objects(Key).create("hidden", Key())
        monkeypatch.setattr(server._ClientSession, "_encode", noting)
        assert await connected.object_kinds() == ["Report"]
        assert answers[-1] == ["Report"]


async def test_pauses_do_not_change_the_prediction_of_a_drain(monkeypatch):
    async with LocalSwarm(1, 3, images={"idle": idle}, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        for name, options in ("paced", {"max_unavailable": 2}), ("gang", {"gang": True}):
            service = await cluster.services.create(name, image="idle", replicas=16, **options)
            await service.wait_converged()
        drain = Drain(where="node.role==worker", graceful=True)
        results = []
        for work in 10**9, 1:
            monkeypatch.setattr(transaction, "SLICE_WORK", work)
            store, now = cluster._backend.store, cluster._backend.store.stamp
            prediction = steps.finish(predict(store, drain, now, Rng(1)))
            results.append(steps.finish(prediction.settled_result()).changes)
        assert len(results[0]) > 40 and results[0] == results[1]


async def test_the_longest_step_of_a_read_does_not_grow_with_the_swarm(tmp_path, monkeypatch):
    monkeypatch.setattr(watch, "RUN_CHANGES", 20)
    monkeypatch.setattr(watch, "RUN_CHANGES_MAX", 80)
    usual, large = [await longest_steps(tmp_path, scale, monkeypatch) for scale in (1, 10)]
    grown = {
        name: (usual[name], calls)
        for name, calls in large.items()
        if calls > max(GROWTH_MAX * usual[name], HARMLESS_CALLS)
    }
    assert not grown
