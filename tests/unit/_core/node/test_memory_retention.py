"""Removed objects leave nothing behind in a node's memory."""

from __future__ import annotations

import gc
import types

from pyswarm._api.sdk.events import Event
from pyswarm._api.web import feed
from pyswarm._base.machine import Reason
from pyswarm._core.docker_api import rendering
from pyswarm._core.node import snapshots
from pyswarm._core.store import watch
from pyswarm.model import (
    IPAMConfig,
    IPAMOptions,
    NetworkSpec,
    Sealed,
    Secret,
    SecretReference,
    SecretSpec,
    Task,
    TaskState,
    replace,
    service_spec,
)
from pyswarm.model.requests import (
    CreateNetwork,
    CreateSecret,
    CreateService,
    RemoveNetwork,
    RemoveNode,
    RemoveSecret,
    RemoveService,
    UpdateService,
)
from pyswarm.model.settings.references import with_container
from pyswarm.scheduler import Scheduler
from pyswarm.scheduler.placing import pool_cache
from support.stepped_cluster import SteppedCluster
from support.swarms import WAIT_S, one_node, until

PAYLOAD = Sealed(1, b"", bytes(100_000), 100_000, b"")

BOUNDED = {"RecentHolders", "ConstrainedService", "NetworkTable", "TrafficTable"}
"""Classes that keep a bounded number of stale ids: a list with slack, cached shapes, journals."""


def reachable(root, without=()):
    """Yield the objects that ``root`` keeps alive, each with the classes on the way to it."""
    seen = {id(one) for one in without}
    waiting = [(root, ())]
    while waiting:
        obj, path = waiting.pop()
        if id(obj) not in seen and not isinstance(
            obj, type | types.ModuleType | types.FunctionType
        ):
            seen.add(id(obj))
            yield obj, path
            if type(obj).__module__.startswith("pyswarm"):
                path = (*path, type(obj).__name__)
            keys = list(obj) if isinstance(obj, dict) else []
            waiting += [(one, path) for one in (*gc.get_referents(obj), *keys)]


def test_no_part_of_a_leader_remembers_removed_objects():
    cluster = SteppedCluster.formed(1, 2)
    leader = cluster["m1"]
    small = IPAMOptions(configs=(IPAMConfig("10.9.0.0/29"),))
    network = cluster.ask("m1", CreateNetwork(NetworkSpec("gone", ipam=small)))
    stays = cluster.ask(
        "m1",
        CreateNetwork(NetworkSpec("stays", ipam=IPAMOptions(configs=(IPAMConfig("10.8.0.0/29"),)))),
    )
    # This service uses up its subnet, and never has a task that others could start after.
    cluster.ask(
        "m1",
        CreateService(
            service_spec(
                "full", image="web", replicas=9, networks=["stays"], constraints=["node.id==none"]
            )
        ),
    )
    secret = cluster.ask("m1", CreateSecret(SecretSpec("gone"), PAYLOAD))
    file = SecretReference(secret.id, "gone", "gone")
    kinds = [
        {"replicas": 9, "ports": [80], "update_parallelism": 0},
        {"replicas": 9, "networks": ["gone"]},
        {"replicas": 9, "networks": ["stays"]},
        {"replicas": 4, "preferences": ["spread=node.labels.zone"]},
        {"replicas": 4, "mode": "replicated-job", "max_concurrent": 4},
        {"replicas": 2, "constraints": ["node.labels.gone==1"]},
        {"replicas": 2, "constraints": ["services!=gone-0"]},
        {"mode": "global"},
        {"mode": "global-job"},
    ]
    services = []
    for number, options in enumerate(kinds):
        spec = with_container(
            service_spec(f"gone-{number}", image="web", **options), secrets=[file]
        )
        after = (("full", "started"),) if number == 7 else ()
        services.append(cluster.ask("m1", CreateService(spec, after=after)))
    cluster.settle()
    for one in services:
        spec = replace(one.spec, task=replace(one.spec.task, force_update=1))
        cluster.ask("m1", UpdateService(one.id, one.version, spec))
    cluster.settle()
    (node,) = leader.store.nodes_by_hostname("w2")
    cluster.crash("w2")
    cluster.ask("m1", RemoveNode(node.id, force=True))
    for one in services:
        cluster.ask("m1", RemoveService(one.id))
    cluster.settle()
    cluster.ask("m1", RemoveSecret(secret.id))
    cluster.ask("m1", RemoveNetwork(network.id))
    cluster.wait(70)  # deadlines that were cancelled leave their heap when they are due
    cluster.ask("m1", CreateService(service_spec("stays", image="web")))
    store = cluster.settle().store
    assert store.count("task") == 10 and store.network(stays.id)

    changed = {change.id for commit in leader.commits for change in commit.changes}
    kept = {
        one.id
        for kind in ("swarm", "node", "service", "task", "network", "request")
        for one in store.all(kind)
    }
    removed = changed - kept - {node.id}  # the list of revoked certificates keeps a node's id
    left = {
        " > ".join(path[-4:])
        for obj, path in reachable(leader.node, without=[store._history, store._tables["request"]])
        if isinstance(obj, str)
        and obj.rpartition(" ")[2] in removed
        and not BOUNDED.intersection(path)
    }
    assert not left, "\n".join(sorted(left))


def test_the_scheduler_keeps_a_bounded_number_of_bytes_for_removed_tasks(monkeypatch):
    monkeypatch.setattr(pool_cache, "SHAPES_MAX", 100)
    placer = Scheduler()
    for number in range(300):
        constraints = [f"node.labels.a=={number}{'x' * 2000}", f"services!=other-{number}"]
        spec = service_spec("web", image="web", constraints=constraints).task
        placer.upsert_task(Task("task", f"service-{number}", spec, state=TaskState.PENDING))
        placer.schedule(0.0)
        placer.remove_task("task")
    assert sum(len(obj) for obj, _ in reachable(placer) if isinstance(obj, str)) < 200_000


def test_history_and_log_keep_a_bounded_number_of_bytes(monkeypatch):
    monkeypatch.setattr(watch, "HISTORY_BYTES_MAX", 500_000)
    monkeypatch.setattr(snapshots, "LOG_BYTES_MAX", 500_000)
    monkeypatch.setattr(snapshots, "KEPT_BYTES_MAX", 200_000)
    cluster = SteppedCluster.formed(2)
    for number in range(40):
        payload = replace(PAYLOAD, ciphertext=bytes([number]) * 100_000)
        secret = cluster.ask("m1", CreateSecret(SecretSpec("gone"), payload))
        cluster.ask("m1", RemoveSecret(secret.id))
    cluster.settle()
    for manager in cluster.managers():
        held = sum(len(obj) for obj, _ in reachable(manager.node) if isinstance(obj, bytes))
        assert held < 1_700_000


def test_the_engine_api_and_the_dashboard_keep_a_bounded_number_of_bytes(monkeypatch):
    monkeypatch.setattr(rendering, "CACHED_BYTES_MAX", 500_000)
    monkeypatch.setattr(feed, "HISTORY_BYTES_MAX", 500_000)
    rendered, dashboard = rendering.RenderCache(), feed.Feed(lambda: None)
    for number in range(40):
        payload = replace(PAYLOAD, ciphertext=bytes([number]) * 100_000)
        secret = Secret(f"s{number}", SecretSpec("gone"), payload)
        rendered.of(secret, lambda one: one.id)
        removal = Event(
            number, 0.0, "secret", "remove", secret.id, "gone", Reason("x"), secret, None
        )
        dashboard._handle_event(removal, is_new=False)
    for cache in (rendered, dashboard):
        assert 0 < sum(len(obj) for obj, _ in reachable(cache) if isinstance(obj, bytes)) < 600_000


async def test_a_node_without_kernel_networks_forgets_removed_networks():
    async with one_node() as cluster:
        network = await cluster.networks.create("gone")
        web = await cluster.services.create("web", image="sleeper", networks=["gone"])
        await web.wait_converged(timeout=WAIT_S)
        node = cluster._backend.node
        assert network.id in node.networks.networks
        await web.remove()
        await until(lambda: network.id not in node.networks.networks)
        tables = [value for value in vars(node.overlay).values() if isinstance(value, dict)]
        assert network.id not in [obj for obj, _ in reachable(tables)]
