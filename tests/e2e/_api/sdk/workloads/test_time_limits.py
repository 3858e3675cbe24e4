"""A job's task that runs for too long is stopped, and fails."""

from datetime import timedelta

import pytest
import trio

from pyswarm import Cluster, InvalidArgument, TaskState
from pyswarm.model import Healthcheck
from pyswarm.testing import LocalSwarm

pytestmark = pytest.mark.computes


def swarm_with_log(managers=1, workers=0):
    log = []

    async def hang(task):
        log.append("start")
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(8)  # longer than the delay of a restart
            log.append("end")

    async def brief(task):
        await trio.sleep(5)

    images = {"hang": hang, "brief": brief}
    return LocalSwarm(managers, workers, images=images, virtual_time=True), log


@pytest.mark.parametrize("mode", ["replicated-job", "global-job"])
async def test_a_task_fails_at_its_limit_and_its_retry_does_not_overlap_it(mode):
    swarm, log = swarm_with_log()
    async with swarm:
        keywords = {"mode": mode, "time_limit": timedelta(seconds=10), "restart_max_attempts": 1}
        hung = await swarm["node-1"].services.create("hung", image="hang", **keywords)
        brief = await swarm["node-1"].services.create("brief", image="brief", **keywords)
        await swarm.advance(55)
        assert [(task.state, task.err) for task in await hung.tasks()] == 2 * [
            (TaskState.FAILED, "the task exceeded its time limit of 10s")
        ]
        assert [task.state for task in await brief.tasks()] == [TaskState.COMPLETE]
    assert log == ["start", "end"] * 2


@pytest.mark.long
async def test_an_election_neither_restarts_nor_shortens_the_limit():
    swarm, log = swarm_with_log(3, 1)
    async with swarm:
        keywords = {"mode": "replicated-job", "constraints": ["node.role==worker"]}
        await (await swarm.leader()).services.create(
            "dump", image="hang", time_limit=40, **keywords
        )
        await swarm.advance(20)
        await swarm.crash(await swarm.leader())
        await swarm.advance(27)
        assert log == ["start"]
        await swarm.advance(3)
        assert log == ["start", "end"]


@pytest.mark.long
async def test_a_process_that_exits_cleanly_at_its_limit_has_failed():
    async with Cluster.init() as cluster:
        done = await cluster.run(["sh", "-c", "trap 'exit 0' TERM; sleep 600 & wait"], time_limit=1)
    assert done.exit_code != 0
    assert "time limit of 1s" in done.error


@pytest.mark.long
async def test_a_process_that_never_passes_its_health_check_fails_at_its_limit():
    health = Healthcheck(test=("CMD", "false"), start_period=3600)
    async with Cluster.init() as cluster:
        done = await cluster.run("sleep 600", time_limit=1, timeout=60, healthcheck=health)
    assert "time limit of 1s" in done.error


async def test_a_limit_needs_a_job_and_a_positive_duration():
    swarm, _ = swarm_with_log()
    async with swarm:
        for mode, limit in ("replicated", "1h"), ("global-job", 0), ("global-job", "soon"):
            with pytest.raises(InvalidArgument, match=r"time.limit"):
                await swarm["node-1"].services.create(
                    "a", image="hang", mode=mode, time_limit=limit
                )
