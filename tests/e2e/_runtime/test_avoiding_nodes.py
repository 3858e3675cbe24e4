"""Every kind of work avoids a node on which it keeps failing to start, whatever the reason."""

from contextlib import suppress
from functools import partial

import pytest
import trio

from pyswarm import CallableExecutor, Failed, TaskState
from pyswarm.errors import FailedPrecondition, TaskFailed, TaskRejected
from pyswarm.testing import LocalSwarm

BAD, PIECES = "node-1", 30
OWN_FAULT = "read-only disk"
REASONS = {
    OWN_FAULT: partial(TaskRejected, "cannot create the task's files: Read-only file system"),
    "mount": partial(TaskRejected, "no such directory", details={"cause": "spec"}),
    "port": partial(TaskFailed, "port is already allocated", details={"cause": "spec"}),
    "image": partial(TaskRejected, "No such image: work"),
    "pull": partial(TaskRejected, "cannot pull image work: no route to host"),
    "executable": partial(TaskFailed, "exec: x: not found", exit_code=127),
}


async def work(task):
    await trio.sleep(1e6 if task.task.service_name == "web" else 3)


async def service(cluster):
    web = await cluster.services.create("web", image="work", replicas=3)
    await trio.sleep(200)
    assert len(await web.running()) == 3


async def job(cluster):
    options = {"mode": "replicated-job", "restart_condition": "none", "max_concurrent": 3}
    await cluster.services.create("job", image="work", replicas=PIECES, **options)
    await trio.sleep(60)


async def job_that_fills_the_nodes(cluster):
    options = {"mode": "replicated-job", "restart_condition": "none", "reserve_cpu": 1}
    await cluster.services.create("job", image="work", replicas=PIECES, **options)
    await trio.sleep(60)


async def runs(cluster):
    for number in range(PIECES):
        with suppress(FailedPrecondition):
            await cluster.run(["x", str(number)], image="work")


async def runs_beside_other_work(cluster):
    for _ in range(2):
        await runs(cluster)
        await cluster.run(["x"], image="other", constraints=[f"node.hostname=={BAD}"])


@pytest.mark.parametrize("reason", REASONS)
@pytest.mark.parametrize(
    ("load", "most"),
    [(service, 7), (job, 7), (job_that_fills_the_nodes, 7), (runs, 2), (runs_beside_other_work, 4)],
)
async def test_work_avoids_a_bad_node_which_is_blamed_only_for_its_own_faults(load, most, reason):
    failures = []

    def executor(name):
        class Executor(CallableExecutor):
            async def prepare(self, task):
                if name == BAD and task.container.image == "work":
                    failures.append(task.id)
                    raise REASONS[reason]()
                await super().prepare(task)

        return Executor({"work": work, "other": work}, own_thread=False, cpus=2)

    async with LocalSwarm(1, 2, executor=executor, virtual_time=True, heartbeat_period=5) as swarm:
        await load(swarm[BAD])
        problems = [problem.code for problem in (await swarm[BAD].health()).problems]
    assert 0 < len(failures) <= most, len(failures)
    assert reason == OWN_FAULT or "node-sick" not in problems


def without_image_on_bad_node(program, name):
    return CallableExecutor({} if name == BAD else {"work": program}, own_thread=False, cpus=2)


async def test_a_wait_outlasts_a_queue_that_avoids_a_node():
    executor = partial(without_image_on_bad_node, work)

    options = {"mode": "replicated-job", "reserve_cpu": 1}
    async with LocalSwarm(1, 2, executor=executor, virtual_time=True, heartbeat_period=5) as swarm:
        queue = await swarm[BAD].services.create("job", image="work", replicas=PIECES, **options)
        await queue.wait_converged(check=True, timeout=60)


@pytest.mark.parametrize("bad_nodes", [1, 2, 3])
async def test_a_queue_ends_soon_however_many_nodes_lack_its_mount(bad_nodes):
    def executor(name):
        class Executor(CallableExecutor):
            async def prepare(self, task):
                if name <= f"node-{bad_nodes}" and task.container.image == "work":
                    raise REASONS["mount"]()
                await super().prepare(task)

        return Executor({"work": work, "other": work}, own_thread=False, cpus=2)

    options = {"mode": "replicated-job", "restart_condition": "none", "reserve_cpu": 1}
    async with LocalSwarm(1, 2, executor=executor, virtual_time=True, heartbeat_period=5) as swarm:
        cluster = swarm[BAD]
        queue = await cluster.services.create("job", image="work", replicas=PIECES, **options)
        await trio.sleep(2)
        assert (await cluster.run(["x"], image="other", reserve_cpu=1, timeout=4)).node == BAD
        assert isinstance(await queue.wait_converged(timeout=60), Failed)
        await trio.sleep(60)
        tasks = await queue.tasks()
    assert len(tasks) == PIECES and all(task.state > TaskState.RUNNING for task in tasks)
    assert not any(task.spec.placement.constraints for task in tasks)
    assert sum(bool(task.err) for task in tasks) <= (4 * bad_nodes if bad_nodes < 3 else PIECES)


def without_mount_on(broken, name):
    class Executor(CallableExecutor):
        async def prepare(self, task):
            if name in broken:
                raise REASONS["mount"]()
            await super().prepare(task)

    return Executor({"work": work}, own_thread=False, cpus=2)


@pytest.mark.parametrize("loss", ["drain", "pause", "crash"])
async def test_a_queue_returns_to_a_repaired_node_once_the_others_are_gone(loss):
    executor = partial(without_mount_on, broken := {BAD})

    options = {"mode": "replicated-job", "reserve_cpu": 1}
    async with LocalSwarm(1, 1, executor=executor, virtual_time=True, heartbeat_period=5) as swarm:
        queue = await swarm[BAD].services.create("job", image="work", replicas=PIECES, **options)
        await trio.sleep(5)
        broken.clear()
        other = await swarm[BAD].nodes.get("node-2")
        await (swarm.crash("node-2") if loss == "crash" else other.update(availability=loss))
        await queue.wait_converged(check=True, timeout=120)


@pytest.mark.parametrize("obstacle", ["gang", "taint", "service"])
async def test_a_job_is_not_blocked_by_avoiding_the_only_node_with_room(obstacle):
    executor = partial(without_mount_on, broken := {BAD})

    size = {"gang": True, "replicas": 4} if obstacle == "gang" else {"replicas": 12}
    async with LocalSwarm(1, 1, executor=executor, virtual_time=True, heartbeat_period=5) as swarm:
        create = partial(swarm[BAD].services.create, image="work")
        queue = await create("job", mode="replicated-job", reserve_cpu=1, **size)
        await trio.sleep(2)
        broken.clear()
        if obstacle == "taint":
            await (await swarm[BAD].nodes.get("node-2")).taint("reserved")
        elif obstacle == "service":
            await create("web", reserve_cpu=2, priority=5, constraints=["node.role==worker"])
        await queue.wait_converged(check=True, timeout=60)


async def test_a_queue_avoids_a_node_for_as_long_as_its_slow_tasks_run_elsewhere():
    async def slow(task):
        await trio.sleep(100)

    executor = partial(without_image_on_bad_node, slow)

    options = {"mode": "replicated-job", "reserve_cpu": 1}
    async with LocalSwarm(1, 1, executor=executor, virtual_time=True, heartbeat_period=5) as swarm:
        queue = await swarm[BAD].services.create("job", image="work", replicas=PIECES, **options)
        await trio.sleep(10)
        tasks = {task.id for task in await queue.tasks()}
        await trio.sleep(240)
        assert {task.id for task in await queue.tasks()} == tasks


async def test_a_queue_that_could_lose_work_waits_until_the_node_is_made_active_again():
    executor = partial(without_mount_on, broken := {BAD})

    async def count_failures():
        return sum(task.state is TaskState.REJECTED for task in await queue.tasks())

    options = {"mode": "replicated-job", "restart_condition": "none", "reserve_cpu": 1}
    async with LocalSwarm(1, 1, executor=executor, virtual_time=True, heartbeat_period=5) as swarm:
        create = partial(swarm[BAD].services.create, image="work")
        queue = await create("job", replicas=PIECES, **options)
        await trio.sleep(2)
        await create("web", reserve_cpu=2, priority=5, constraints=["node.role==worker"])
        await trio.sleep(100)
        assert 0 < (failures := await count_failures()) <= 4
        node = await swarm[BAD].nodes.get(BAD)
        await node.update(availability="pause")
        broken.clear()
        await node.update(availability="active")
        assert isinstance(await queue.wait_converged(timeout=60), Failed)
        assert await count_failures() == failures


@pytest.mark.parametrize("condition", ["none", "on-failure"])
async def test_the_log_and_explain_say_why_a_queue_avoids_a_node(condition, caplog):
    executor = partial(without_mount_on, {BAD})

    options = {"mode": "replicated-job", "restart_condition": condition, "reserve_cpu": 1}
    async with LocalSwarm(1, 1, executor=executor, virtual_time=True, heartbeat_period=5) as swarm:
        queue = await swarm[BAD].services.create("job", image="work", replicas=PIECES, **options)
        await trio.sleep(10)
        await (await swarm[BAD].nodes.get(BAD)).update(labels={"disk": "new"})
        await trio.sleep(10)
        explanations = await queue.explain()
    reason = f"avoids node {BAD} for up to five minutes, because its tasks do not start there"
    assert caplog.text.count(f"job job {reason}: no such directory") == 1
    assert all((reason in one.note) == (not one.node) for one in explanations)
    assert not explanations[0].node


async def test_several_queues_avoid_one_node_at_the_same_time():
    executor = partial(without_mount_on, {BAD})

    options = {"mode": "replicated-job", "restart_condition": "none", "max_concurrent": 3}
    async with LocalSwarm(1, 1, executor=executor, virtual_time=True, heartbeat_period=5) as swarm:
        create = partial(swarm[BAD].services.create, image="work", replicas=12, **options)
        queues = [await create(f"job{number}") for number in range(6)]
        for queue in queues:
            await queue.wait_converged(timeout=60)
        await trio.sleep(20)
        failures = [sum(bool(task.err) for task in await queue.tasks()) for queue in queues]
    assert max(failures) <= 4, failures
