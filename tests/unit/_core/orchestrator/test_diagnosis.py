"""The summary of a service that the dashboard and the CLI show."""

from __future__ import annotations

import pytest
import trio

from pyswarm._core.orchestrator.diagnosis import (
    runs_nowhere,
    service_state,
    specific_reason,
    summarize,
)
from pyswarm.model import GlobalJob, Node, Service, replace, service_spec
from pyswarm.testing import LocalSwarm
from support.reconciler_harness import ReconcilerHarness, make_spec


async def done(task) -> int:
    return 0


async def crash(task) -> None:
    raise SystemExit(3)


async def web(task) -> None:
    await trio.sleep_forever()


IMAGES = {"done": done, "crash": crash, "web": web}


async def summary(service, now=1e12, nodes=None):
    await service.refresh()
    return summarize(service.value, [one.value for one in await service.tasks()], now, nodes or {})


async def test_a_reason_counts_the_nodes_that_also_lack_something_else() -> None:
    async with LocalSwarm(managers=1, workers=3, images=IMAGES, virtual_time=True) as swarm:
        create = swarm["node-1"].services.create
        await create("busy", image="web", replicas=2, reserve_memory="900MiB")
        ssd = ["node.labels.disk==ssd"]
        picky = await create("picky", image="web", constraints=ssd, reserve_memory="512MiB")
        (found,) = await picky.explain()
        assert specific_reason(found) == "needs node.labels.disk==ssd, which no node offers"


async def test_summary_reports_job_progress_and_pending_tasks() -> None:
    labels = {"node-1": {"disk": "ssd"}}
    async with LocalSwarm(
        managers=1, workers=2, images=IMAGES, labels=labels, virtual_time=True
    ) as swarm:
        cluster = swarm["node-1"]
        create = cluster.services.create
        finished = {
            await create("a", image="done", mode="replicated-job", replicas=4): 4,
            await create("b", image="done", mode="global-job"): 3,
            await create("c", image="done", restart_condition="none"): 1,
        }
        failed = await create("d", image="crash", mode="global-job", restart_condition="none")
        restarted = await create("e", image="done")
        huge, ssd = {"image": "web", "reserve_memory": "900GiB"}, ["engine.labels.disk==ssd"]
        pending = {
            await create("f", **huge): "needs 900 GiB of memory, which no node has free",
            await create("g", mode="replicated-job", **huge): "needs 900 GiB of memory, which",
            await create("h", constraints=ssd, **huge): "needs 900 GiB of memory, node-1 has",
            await create("j", image="web", gang=True, replicas=9, reserve_memory="600MiB"): (
                "no suitable node (the gang needs room"
            ),
        }
        running = await create("i", image="web", mode="global")
        await swarm.advance(3)

        for service, count in finished.items():
            found = await summary(service)
            assert (found.completed, found.wanted, found.problem) == (count, count, "")
            assert found.is_completed
        found = await summary(failed)
        assert (found.is_completed, found.wanted) == (False, 3)
        assert found.problem == "the program ended with exit code 3"
        assert not (await summary(restarted)).is_completed
        for service, reason in pending.items():
            task = (await summary(service)).pending_task
            assert specific_reason(await cluster.explain(task)).startswith(reason)
        found = await summary(running, nodes={cluster.node_id: Node(cluster.node_id)})
        assert (found.running, found.wanted) == (2, 3)


async def test_a_manager_without_a_leader_reports_how_old_its_state_is() -> None:
    async with LocalSwarm(managers=3, workers=0, virtual_time=True) as swarm:
        await swarm.advance(20)
        cluster = swarm["node-3"]
        assert (await cluster.status()).stale_since is None
        crashed_at = cluster._store_backend.now()
        await swarm.crash("node-1")
        await swarm.crash("node-2")
        await swarm.advance(10)
        status = await cluster.status()
        assert abs(status.stale_since - crashed_at) < 1
        reachable = [one.hostname for one in status.managers if one.reachability == "reachable"]
        assert reachable == ["node-3"]


async def test_a_program_that_keeps_exiting_with_0_never_looks_healthy() -> None:
    async def brief(task) -> None:
        await trio.sleep(3)

    async def recycled(task) -> None:
        await trio.sleep(40)

    images = {"brief": brief, "recycled": recycled}
    async with LocalSwarm(managers=1, workers=0, images=images, virtual_time=True) as swarm:
        cluster = swarm["node-1"]
        create = cluster.services.create
        looping = await create("looping", image="brief")
        fine = [
            await create("recycled", image="recycled"),
            await create("once", image="brief", restart_condition="on-failure"),
            await create(
                "job", image="brief", mode="replicated-job", replicas=50, max_concurrent=1
            ),
        ]
        await swarm.advance(5)
        for _ in range(30):
            now = cluster._store_backend.now()
            found = await summary(looping, now)
            assert service_state(looping.value, found) == "failing"
            assert "exit code 0" in found.problem
            assert [(await summary(one, now)).problem for one in fine] == ["", "", ""]
            await swarm.advance(2)
        assert found.problem.startswith("keeps failing")


@pytest.mark.parametrize(("mode", "expected"), [("global", True), ("replicated", False)])
def test_only_a_global_service_runs_nowhere_when_it_has_no_task(mode, expected) -> None:
    assert runs_nowhere(Service("web", service_spec("web", image="web", mode=mode)), []) is expected


def test_a_global_job_runs_nowhere_only_without_a_task_of_its_current_run() -> None:
    world = ReconcilerHarness()
    job = world.create(make_spec("job", mode=GlobalJob()))
    world.run(2)
    service, tasks = world.service(job), world.tasks(job)
    earlier = [replace(task, job_iteration=task.job_iteration - 1) for task in tasks]
    assert not runs_nowhere(service, tasks)
    assert runs_nowhere(service, earlier)
