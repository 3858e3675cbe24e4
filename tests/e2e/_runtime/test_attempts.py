"""Every job reaches an outcome with default settings, and only a program that ran uses attempts."""

from collections import Counter

import pytest
import trio

from pyswarm import CallableExecutor, Converged, Failed
from pyswarm.errors import NotConverged, TaskRejected
from pyswarm.testing import LocalSwarm

pytestmark = pytest.mark.long  # the orchestrator's unit tests state the same rules quickly

ON_WORKERS = {"image": "work", "constraints": ["node.role==worker"]}


@pytest.mark.parametrize("mode", ["replicated-job", "global-job"])
async def test_a_failing_program_runs_eleven_times_whatever_the_history_and_the_leader(mode):
    starts = []

    async def work(task):
        starts.append(trio.current_time())
        raise SystemExit(3)

    async with LocalSwarm(3, 1, images={"work": work}, virtual_time=True) as swarm:
        await (leader := await swarm.leader()).update(task_history_retention_limit=1)
        await leader.services.create("job", mode=mode, **ON_WORKERS)
        await swarm.advance(40)
        await swarm.stop(leader)
        job = await (await swarm.leader()).services.get("job")
        with pytest.raises(NotConverged):
            await job.wait_converged(check=True)
        await swarm.advance("6m")
        assert len(await job.tasks()) == 1
    assert len(starts) == 11 and 360 < starts[-1] - starts[0] < 400


@pytest.mark.parametrize("limit", [2, 12])
async def test_failed_starts_leave_a_program_all_its_attempts(limit):
    counts = Counter()

    async def work(task):
        counts["runs"] += 1
        raise SystemExit(3)

    class Executor(CallableExecutor):
        async def prepare(self, task):
            counts["tasks"] += 1
            if counts["tasks"] % 3:
                raise TaskRejected("cannot pull image work: timeout")
            await super().prepare(task)

    def executor(name):
        return Executor({"work": work}, own_thread=False)

    options = {"mode": "replicated-job", "restart_max_attempts": limit, "restart_delay": 1}
    async with LocalSwarm(1, 0, executor=executor, virtual_time=True) as swarm:
        job = await swarm["node-1"].services.create("job", image="work", **options)
        assert isinstance(await job.wait_converged(timeout=60, check=False), Failed)
    assert counts["runs"] == limit + 1


async def disturb(job, starts, action):
    """Apply ``action`` to each start of a task, until the job has an outcome."""
    while (outcome := await job.outcome()) is None or not isinstance(outcome, Converged | Failed):
        if starts:
            await action(starts.pop(0))
        else:
            await trio.sleep(1)
    return outcome


@pytest.mark.parametrize("downtime", [1, 30])
@pytest.mark.parametrize(
    "size", [{"mode": "replicated-job", "replicas": 4}, {"mode": "global-job"}]
)
async def test_an_index_that_keeps_killing_its_node_fails_alone(size, downtime):
    bombs, kills = [], []

    async def work(task):
        if task.slot == 0:
            await trio.sleep(10)
            bombs.append(task.id)
        await trio.sleep(60)

    async def kill(bomb):
        kills.append(bomb)
        await swarm.crash("node-2")
        await swarm.advance(downtime)
        await swarm.restart("node-2")
        await swarm.advance(1)

    async with LocalSwarm(
        1, 1, images={"work": work}, virtual_time=True, heartbeat_period=5
    ) as swarm:
        await swarm["node-1"].update(task_history_retention_limit=1)
        job = await swarm["node-1"].services.create("job", **size, **ON_WORKERS)
        with trio.fail_after(3600):
            outcome = await disturb(job, bombs, kill)
        assert isinstance(outcome, Failed) and "its node went down 11 times" in outcome.reason
        await swarm.advance("2m")
        assert (await job.progress()).done == size.get("replicas", 1) - 1
    assert len(kills) == 11 and not bombs


@pytest.mark.parametrize(
    ("event", "after", "mode"),
    [
        ("drain", 10, "replicated-job"),
        ("restart", 10, "replicated-job"),
        ("restart", 10, "global-job"),
        ("vanish", 310, "replicated-job"),
    ],
)
async def test_a_healthy_job_outlasts_maintenance_and_preemptible_nodes(event, after, mode):
    starts, runs = [], []

    async def work(task):
        runs.append(task.id)
        if len(runs) <= 13:
            starts.append(task.id)
            await trio.sleep_forever()

    async def interrupt(_):
        await swarm.advance(after)
        if event == "drain":
            node = await swarm["node-1"].nodes.get("node-2")
            await node.update(availability="drain")
            await swarm.advance(15)
            await node.update(availability="active")
        else:
            await (swarm.stop if event == "restart" else swarm.crash)("node-2")
            await swarm.advance(150 if len(runs) != 7 else 1)
            await swarm.restart("node-2")

    async with LocalSwarm(
        1, 1, images={"work": work}, virtual_time=True, heartbeat_period=30
    ) as swarm:
        job = await swarm["node-1"].services.create("job", mode=mode, **ON_WORKERS)
        with trio.fail_after(1e4):
            assert isinstance(await disturb(job, starts, interrupt), Converged)
    assert len(runs) == 14
