"""A user's program for type checkers; it never runs. Each line marked `# mistake` must be reported,
and no other line."""

from pathlib import Path
from typing import assert_type

import pyswarm
from pyswarm import (
    Blocked,
    Cluster,
    Converged,
    Event,
    Explanation,
    Failed,
    LocalSwarm,
    Service,
    ServiceHandle,
    ServiceSpec,
    TaskHandle,
    TaskState,
    blocking,
    service_spec,
)
from pyswarm.storage import FileDirectory, MemoryDirectory, StateDirectory
from pyswarm.testing import placement


async def correct(cluster: Cluster) -> None:
    key = await cluster.secrets.create("key", Path("key.pem"))
    network = await cluster.networks.create("back", attachable=True)
    web = await cluster.services.create(
        "web",
        command=[Path("/bin/sleep"), "9"],
        env={"PORT": 80, "HOME": None},
        secrets=[key, "other"],
        networks=[network],
        ports=["8080:80", 443],
        healthcheck={"test": "true", "retries": 3},
    )
    assert_type(web.spec, ServiceSpec)
    assert_type(await web.scale(3).wait_converged(), Converged)
    assert_type(await web.wait_converged(check=False), Converged | Failed | Blocked)
    await web.update(image="v2", update_parallelism=2, env_add={"A": "b"}, secret_rm=[key])
    assert_type(await cluster.services.list(mode="global", label=["a", "b"]), list[ServiceHandle])
    (task,) = await web.tasks(desired_state="running", slot=1)
    assert_type(task, TaskHandle)
    assert_type(task.state, TaskState)
    assert_type(await cluster.explain(task), Explanation)
    assert_type(await cluster.explain(web), tuple[Explanation, ...])
    async for event in cluster.events(kinds=["service"]):
        assert_type(event, Event)
        if isinstance(event.new, Service):
            assert_type(event.new.spec, ServiceSpec)
    await cluster.node.update(availability="drain")
    await cluster.update(autolock=True)
    async with Cluster.join("10.0.0.1", "token", state_dir="state", listen_addr="0.0.0.0") as other:
        assert_type(other, Cluster)


async def mistaken(cluster: Cluster, web: ServiceHandle, task: TaskHandle) -> None:
    print(pyswarm.Clutser)  # mistake
    print(cluster.service)  # mistake
    print(web.sepc)  # mistake
    print(web.spec.nmae)  # mistake
    print(task.exitcode)  # mistake
    print(cluster.node.host_name)  # mistake
    print(Cluster.init().services)  # mistake
    print(cluster.services.get("web").spec)  # mistake
    print((await web.wait_converged()).reason)  # mistake
    print((await cluster.explain(task)).nodes_rejected)  # mistake
    print((await anext(cluster.events())).new.spec)  # mistake
    Cluster.init(statedir="state")  # mistake
    Cluster.join("10.0.0.1", "token", listen="0.0.0.0")  # mistake
    Cluster.open("state", own_thread="yes")  # mistake
    Cluster.open_or_init("state", lables={})  # mistake
    cluster.events(kinds=["services"])  # mistake
    web.logs(folow=True)  # mistake
    await cluster.services.create("web", replica=3)  # mistake
    await cluster.services.create("web", replicas="3")  # mistake
    await cluster.services.create("web", command=["sleep", 99])  # mistake
    await cluster.services.create("web", secrets=[task])  # mistake
    await cluster.services.list(lable="a")  # mistake
    await cluster.services.list(role="manager")  # mistake
    await cluster.tasks.list(services="web")  # mistake
    await cluster.networks.create("back", attachible=True)  # mistake
    await cluster.node.update(role="manager")  # mistake
    await cluster.update(auto_lock=True)  # mistake
    await cluster.explain(3)  # mistake
    await web.update(imgae="v2")  # mistake
    await web.tasks(status="running")  # mistake
    await web.scale("3")  # mistake
    service_spec("web", port=[80])  # mistake
    LocalSwarm(worker=2)  # mistake
    placement.node("a", cpu=4)  # mistake


def invert(n: int) -> float:
    return 1 / n


async def count_paths(tx: pyswarm.ClusterTransaction) -> int:
    assert_type((await tx.objects(Path).get("a")).spec, Path)
    return len(await tx.objects(Path).list())


def first_path(tx: blocking.ClusterTransaction) -> Path:
    return tx.objects(Path).get("a").spec


async def typed_by_functions(cluster: Cluster) -> ServiceHandle:
    job = await cluster.map("m", invert, [1])
    assert_type(await job.results(), dict[int, float])
    async for _, result in job.as_completed():
        assert_type(result, float | pyswarm.RemoteError)
    assert_type(await (await cluster.map("m", count_paths, [])).results(), dict[int, int])
    assert_type(await cluster.transact(count_paths), int)
    assert_type(await cluster.objects(Path).modify("a", lambda old: old.parent), Path)
    await cluster.objects(Path).modify("a", invert)  # mistake
    return job


def in_blocking_code() -> None:
    with blocking.Cluster.init() as cluster:
        assert_type(cluster.map("m", invert, [1]).results(), dict[int, float])
        assert_type(cluster.transact(first_path), Path)
        web = cluster.services.get("web")
        assert_type(web.spec, ServiceSpec)
        assert_type(cluster.explain(web), tuple[Explanation, ...])
        for event in cluster.events():
            assert_type(event, Event)
        print(web.sepc)  # mistake
        web.update(imgae="v2")  # mistake
        cluster.tasks.list(services="web")  # mistake
    blocking.Cluster.open("state", unlockkey="key")  # mistake


def state_directories() -> list[StateDirectory]:
    return [MemoryDirectory(), FileDirectory.open("state")]
