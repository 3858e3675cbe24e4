"""A service that serves less than it should is unhealthy, and an ordinary update is not."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
from prometheus_client import CollectorRegistry

from pyswarm import CallableExecutor
from pyswarm._api.web.overview import Overview
from pyswarm._base.steps import finish
from pyswarm.model import Healthcheck, UpdateState
from pyswarm.testing import LocalSwarm

COMPLETED = "service_completed_successfully"
NEVER_READY = Healthcheck(("CMD", "never"), start_period=86400, start_interval=600)


async def web(task) -> None:
    await trio.sleep_forever()


async def brief(task) -> None:
    await trio.sleep(40)


async def crashing(task) -> None:
    await trio.sleep(10)
    raise SystemExit(1)


async def exiting(task) -> None:
    await trio.sleep(10)


class Executor(CallableExecutor):
    """Needs 20 s to pull the image `slow`, and never finishes pulling `huge`."""

    def __init__(self, name: str) -> None:
        images = {"web": web, "slow": web, "huge": web, "brief": brief, "crashing": crashing}
        images["exiting"] = exiting
        super().__init__(images, checks={"never": lambda task: False}, own_thread=False)

    async def prepare(self, task, /) -> None:
        await trio.sleep({"slow": 20, "huge": float("inf")}.get(task.container.image, 0))
        await super().prepare(task)


class Monitors:
    """The metrics and the dashboard's rows of one swarm."""

    def __init__(self, swarm: LocalSwarm) -> None:
        self.swarm, self.cluster = swarm, swarm["node-1"]
        self.create, self.advance = self.cluster.services.create, swarm.advance
        self._overview = Overview()
        self._known: dict[str, object] = {}

    def metric(self, name: str, **labels: str) -> float | None:
        registry = CollectorRegistry()
        registry.register(self.cluster.collector())
        return registry.get_sample_value(name, labels)

    async def problem(self, name: str = "web") -> str:
        """Return the dashboard's problem of a service, after checking that the metric agrees."""
        cluster = self.cluster
        lists = [await one.list() for one in (cluster.nodes, cluster.services, cluster.tasks)]
        current = {one.id: one.value for handles in lists for one in handles}
        for id in self._known.keys() - current.keys():
            self._overview.remove(self._known[id])
        for one in current.values():
            self._overview.put(one)
        self._known = current
        finish(self._overview.summarize(cluster._store_backend.now()))
        [row] = [one for one in self._overview.full()["service"] if one["name"] == name]
        is_starting = row["state"] == "starting" and not row["mode"].endswith("job")
        is_healthy = not row["problem"] and not is_starting
        assert self.metric("pyswarm_service_healthy", service=name) == is_healthy, row
        return row["problem"] or ("" if is_healthy else row["state"])


@asynccontextmanager
async def monitored(managers: int = 1, workers: int = 0) -> AsyncIterator[Monitors]:
    async with LocalSwarm(
        managers, workers, executor=Executor, heartbeat_period=5, virtual_time=True
    ) as swarm:
        yield Monitors(swarm)


@pytest.mark.parametrize("mode", ["global", "global-job"])
async def test_a_global_service_without_a_node_is_unhealthy(mode: str) -> None:
    async with monitored() as swarm:
        node = await swarm.cluster.nodes.get("node-1")
        await swarm.create("web", image="web", mode=mode, constraints=["node.labels.edge==yes"])
        await swarm.create("idle", image="web", replicas=0)
        assert await swarm.problem() == "no node meets its constraints: node.labels.edge==yes"
        assert await swarm.problem("idle") == ""
        await node.pause()
        await node.label(edge="yes")
        assert await swarm.problem() == "no node takes its tasks: node-1 is paused"
        await node.activate()
        await swarm.advance(1)
        assert await swarm.problem() == ""
        await node.drain()
        await swarm.advance(1)
        assert await swarm.problem() == "no node takes its tasks: node-1 is drained"


@pytest.mark.parametrize("is_updating", [False, True])
async def test_a_failed_global_task_counts_only_until_its_node_is_drained(is_updating) -> None:
    async with monitored(workers=2) as swarm:
        options = {"update_delay": 1000, "update_failure_action": "continue"}
        service = await swarm.create(
            "web", image="web", mode="global", restart_condition="none", **options
        )
        await swarm.advance(1)
        if is_updating:
            await service.update(image="crashing")
        else:
            await swarm.swarm.crash("node-2")
            await swarm.swarm.restart("node-2")
        await swarm.advance(200)
        [failed] = [task for task in await service.tasks() if task.err]
        assert await swarm.problem()
        await (await swarm.cluster.nodes.get(failed.node_id)).drain()
        await swarm.advance(1)
        assert await swarm.problem() == ""


@pytest.mark.parametrize(
    ("change", "seconds", "cause"),
    [
        ({"healthcheck": NEVER_READY}, 300, "waits for its health check"),
        ({"image": "huge"}, 120, "is being prepared on node-1"),
    ],
)
async def test_a_stuck_update_or_deployment_is_unhealthy(change, seconds: int, cause: str) -> None:
    async with monitored() as swarm:
        service = await swarm.create("web", image="web", replicas=3, update_parallelism=2)
        safe = await swarm.create("safe", image="web", update_order="start-first")
        await swarm.advance(1)
        await service.update(**change)
        await safe.update(**change)
        await swarm.create("new", **{"image": "web", **change})
        await swarm.advance(seconds - 5)
        assert swarm.metric("pyswarm_service_tasks_running", service="web") == 1
        assert (await swarm.problem(), await swarm.problem("new")) == ("", "starting")
        await swarm.advance(10)
        for name in ("web", "new"):
            problem = await swarm.problem(name)
            assert f"has not started within {seconds} s" in problem
            assert cause in problem
        assert await swarm.problem("safe") == ""  # its old task still serves every client
        await service.rollback()
        await swarm.advance(70)
        assert await swarm.problem() == ""


@pytest.mark.parametrize(
    "options",
    [
        {"replicas": 2},
        {"replicas": 2, "max_replicas_per_node": 1},
        {"replicas": 2, "gang": True},
        {"replicas": 2, "update_order": "start-first"},
        {"mode": "global"},
    ],
    ids=str,
)
async def test_an_ordinary_update_is_healthy_despite_an_old_failure(options) -> None:
    async with monitored(workers=1) as swarm:
        service = await swarm.create("web", image="web", **options)
        await swarm.advance(1)
        await swarm.swarm.crash("node-2")
        await swarm.swarm.restart("node-2")
        await swarm.advance(10)
        assert await service.tasks(state="failed")
        await service.update(image="slow")
        for _ in range(6):
            assert await swarm.problem() == ""
            await swarm.advance(10)
        await swarm.advance(20)
        await service.refresh()
        assert service.update_status.state is UpdateState.COMPLETED


async def test_a_service_whose_program_ended_for_good_is_unhealthy() -> None:
    async with monitored() as swarm:
        await swarm.create("web", image="brief", restart_max_attempts=1)
        await swarm.create("port", image="brief", restart_condition="none", ports=["8080:80"])
        await swarm.create("once", image="brief", restart_condition="none")
        await swarm.advance(90)
        assert await swarm.problem() == "web.1 has finished on node-1, and is not restarted"
        assert await swarm.problem("port") == "port.1 has finished on node-1, and is not restarted"
        assert await swarm.problem("once") == ""


async def test_a_crash_loop_is_unhealthy_even_without_a_task_history() -> None:
    async with monitored() as swarm:
        await swarm.cluster.update(task_history_retention_limit=0)
        await swarm.create("web", image="crashing", restart_delay=1)
        await swarm.create("global", image="crashing", mode="global")
        for _ in range(6):
            await swarm.advance(13)
            assert "fail" in await swarm.problem()
            assert "fail" in await swarm.problem("global")


@pytest.mark.parametrize("limit", [0, 1])
async def test_every_kind_of_crash_loop_is_unhealthy_without_a_task_history(limit) -> None:
    loops = {
        "exits": {"image": "exiting"},
        "global": {"image": "crashing", "mode": "global"},
        "job": {"image": "crashing", "mode": "global-job"},
    }
    async with monitored() as swarm:
        await swarm.cluster.update(task_history_retention_limit=limit)
        for name, options in loops.items():
            await swarm.create(name, restart_delay=1, **options)
        await swarm.create("periodic", image="brief", restart_delay=1)
        for _ in range(4):
            await swarm.advance(13)
            for name in loops:
                assert "fail" in await swarm.problem(name)
            assert await swarm.problem("periodic") == ""
        await (await swarm.cluster.services.get("exits")).update(image="web")
        await swarm.advance(5)
        assert await swarm.problem("exits") == ""


async def test_the_first_task_of_a_replicated_job_is_named_by_its_slot() -> None:
    async with monitored() as swarm:
        await swarm.create("job", image="huge", mode="replicated-job")
        await swarm.create("each", image="huge", mode="global-job")
        await swarm.advance(125)
        assert (await swarm.problem("job")).startswith("job.0 has not started")
        assert (await swarm.problem("each")).startswith("each.node-1 has not started")


async def test_a_job_that_cannot_finish_is_unhealthy(tmp_path) -> None:
    async with monitored() as swarm:
        job = {"mode": "replicated-job", "restart_condition": "none"}
        await swarm.create("lost", image="web", **job)
        await swarm.advance(1)
        node = await swarm.cluster.nodes.get("node-1")
        await node.drain()
        await node.activate()
        await swarm.create("stuck", image="huge", **job)
        later = {"image": "web", "depends_on": {"long": {"condition": COMPLETED}}}
        as_job = {"deploy": {"mode": "replicated-job"}}
        services = {"long": {"image": "web", **as_job}, "next": later | as_job, "web": later}
        (tmp_path / "stack.json").write_text(json.dumps({"services": services}))
        await swarm.cluster.stacks.deploy("s", tmp_path / "stack.json")
        await swarm.advance(125)
        assert "not restarted" in await swarm.problem("lost")
        assert "has not started within 120 s" in await swarm.problem("stuck")
        assert [await swarm.problem(name) for name in ("s_long", "s_next")] == ["", ""]
        assert "waits for the services that it depends on" in await swarm.problem("s_web")


@pytest.mark.parametrize("limit", [{"max_replicas_per_node": 1}, {"reserve_memory": "900GiB"}])
async def test_a_gang_or_service_without_room_is_unhealthy(limit) -> None:
    async with monitored() as swarm:
        await swarm.create("web", image="web", replicas=2, **limit)
        await swarm.create("gang", image="web", replicas=2, gang=True, **limit)
        await swarm.advance(2)
        for name in ("web", "gang"):
            assert await swarm.problem(name) not in ("", "starting")


async def test_a_follower_with_a_full_disk_makes_the_swarm_unhealthy() -> None:
    async with monitored(managers=3) as swarm:
        disk = swarm.swarm._require_virtual("disks").hosts["node-3"].disk
        disk.is_full = True
        await swarm.cluster.configs.create("write", b"fails")
        await swarm.advance(30)
        assert swarm.metric("pyswarm_swarm_healthy") == 0
        assert "its log cannot be written" in (await swarm.cluster.nodes.get("node-3")).message
        disk.is_full = False
        await swarm.advance(15)
        assert swarm.metric("pyswarm_swarm_healthy") == 1
