"""Work that a node cannot start goes to the other nodes, whatever the reason."""

from collections import Counter
from functools import partial

import attrs
import pytest
import trio

from pyswarm import CallableExecutor, Converged, Failed, TaskState
from pyswarm.errors import FailedPrecondition, NotFound, TaskFailed, TaskRejected
from pyswarm.testing import LocalSwarm

pytestmark = pytest.mark.long  # the orchestrator's unit tests state the same rules quickly

BAD, PIECES = "node-1", 30
OWN_FAULT = "read-only disk"
REASONS = {
    OWN_FAULT: partial(TaskRejected, "cannot create the task's files: Read-only file system"),
    "mount": partial(TaskRejected, "no such directory", details={"cause": "spec"}),
    "port": partial(TaskFailed, "port is already allocated", details={"cause": "spec"}),
    "image": partial(TaskRejected, "No such image: work"),
    "executable": partial(TaskFailed, "exec: x: not found", exit_code=127),
}
POLICIES = [
    {},
    {"retry_exit_codes": [75]},
    {"restart_condition": "none"},
    {"restart_max_attempts": 1},
]
JOB = {"image": "work", "mode": "replicated-job"}


class Nodes:
    """Nodes with two CPUs, of which the ``broken`` ones cannot start the image ``work``."""

    def __init__(self, count, broken, reason="image", step="prepare", seconds=3):
        self.count, self.broken, self.reason, self.step = count, set(broken), reason, step
        self.seconds, self.failures, self.starts = seconds, Counter(), Counter()

    def swarm(self, **options):
        options |= {"executor": self.executor, "virtual_time": True, "heartbeat_period": 30}
        return LocalSwarm(1, self.count - 1, **options)

    def executor(self, name):
        images = {}

        def check(step, task_id):
            if name in self.broken and step == self.step and images[task_id] == "work":
                self.failures[name] += 1
                raise REASONS[self.reason]()

        class Executor(CallableExecutor):
            async def prepare(self, task):
                images[task.id] = task.container.image
                check("prepare", task.id)
                container = attrs.evolve(task.container, mounts=())  # functions have none
                await super().prepare(attrs.evolve(task, container=container))

            async def start(self, task_id):
                check("start", task_id)
                return await super().start(task_id)

        async def work(task):
            self.starts[name] += 1
            await trio.sleep(self.seconds if task.task.job_iteration is not None else 1e6)

        return Executor({"work": work, "other": work}, own_thread=False, cpus=2)


def all_but(count, good):
    return [f"node-{number}" for number in range(1, count + 1) if number != good]


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("reason", REASONS)
async def test_a_bad_node_costs_a_queue_no_index_and_is_blamed_only_for_its_own_faults(
    reason, policy
):
    nodes = Nodes(3, [BAD], reason, "start" if reason in ("port", "executable") else "prepare")
    async with nodes.swarm() as swarm:
        job = await swarm[BAD].services.create(
            "job", replicas=PIECES, reserve_cpu=1, **JOB, **policy
        )
        await job.wait_converged(check=True, timeout=PIECES / 4 * 3 + 10)
        problems = [problem.code for problem in (await swarm[BAD].health()).problems]
    assert 0 < nodes.failures[BAD] <= PIECES and nodes.starts.total() == PIECES
    assert reason == OWN_FAULT or "node-sick" not in problems


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
@pytest.mark.parametrize(("count", "good"), [(6, 4), (6, 6), (50, 50)])
async def test_a_task_finds_the_only_node_with_its_image(count, good, mode):
    nodes = Nodes(count, all_but(count, good))
    async with nodes.swarm() as swarm:
        await swarm[BAD].update(task_history_retention_limit=1)
        began = trio.current_time()
        service = await swarm[BAD].services.create("work", image="work", mode=mode)
        await service.wait_converged(check=True)
        assert trio.current_time() - began < 3 * count + 5
        [task] = [task for task in await service.tasks() if task.value.running_at]
        assert task.value.tally is None
    assert set(nodes.failures.values()) == {1}


@pytest.mark.parametrize(
    ("reason", "policy", "further"),
    [
        ("image", {}, 10),
        ("image", {"restart_max_attempts": 1, "retry_exit_codes": []}, 10),
        ("image", {"restart_condition": "none"}, 0),
        ("mount", {}, 10),
        ("mount", {"restart_max_attempts": 2}, 2),
    ],
)
async def test_a_job_that_starts_nowhere_fails_for_good_after_it_has_tried_each_node(
    reason, policy, further
):
    nodes = Nodes(3, all_but(3, None), reason)
    async with nodes.swarm() as swarm:
        job = await swarm[BAD].services.create("job", **JOB, **policy)
        assert isinstance(await job.wait_converged(timeout="7m", check=False), Failed)
        await swarm.join("node-4")
        await swarm.advance("1m")
        assert isinstance(await job.outcome(), Failed)
    assert len(nodes.failures) == 3 and nodes.failures.total() == 3 + further and not nodes.starts


async def test_a_start_that_may_have_had_an_effect_is_not_repeated_without_restarts():
    nodes = Nodes(2, all_but(2, None), OWN_FAULT, "start")
    async with nodes.swarm() as swarm:
        job = await swarm[BAD].services.create("job", restart_condition="none", **JOB)
        assert isinstance(await job.wait_converged(timeout=60, check=False), Failed)
    assert nodes.failures.total() == 1


async def test_a_slot_that_has_no_data_in_its_volume_yet_tries_the_other_nodes():
    nodes = Nodes(4, all_but(4, 4))
    async with nodes.swarm() as swarm:
        db = await swarm[BAD].services.create("db", image="work", mounts=["data:/data"])
        await db.wait_converged(timeout=60)
    assert nodes.failures and list(nodes.starts) == ["node-4"]


@pytest.mark.parametrize(
    "options", [{"sticky": True}, {"mode": "global"}, {"mounts": ["data:/data"]}]
)
async def test_a_task_that_is_tied_to_its_node_stays_there(options):
    nodes = Nodes(2, [])
    async with nodes.swarm() as swarm:
        web = await swarm[BAD].services.create("web", image="work", **options)
        await web.wait_converged(check=True)
        before = nodes.starts.copy()
        nodes.broken = set(before)
        await web.update(force=True, update_failure_action="continue")
        await swarm.advance("1m")
        assert nodes.starts == before and set(nodes.failures) == set(before)
        assert not any(
            task.value.tally.tried_nodes for task in await web.tasks() if task.value.tally
        )


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
async def test_a_task_returns_to_its_node_if_services_fill_the_others(mode):
    nodes = Nodes(2, [BAD])
    async with nodes.swarm() as swarm:
        create = partial(swarm[BAD].services.create, reserve_cpu=2)
        await create("full", image="other", constraints=["node.role==worker"])
        service = await create("work", image="work", mode=mode)
        await swarm.advance(1)
        nodes.broken.clear()
        await service.wait_converged(check=True, timeout=15)


async def test_a_service_keeps_its_room_while_it_looks_for_another_node():
    nodes = Nodes(2, [BAD])
    async with nodes.swarm() as swarm:
        create = partial(swarm[BAD].services.create, reserve_cpu=2)
        await create("full", image="other", constraints=["node.role==worker"])
        web = await create("web", image="work")
        await create("queued", image="other")
        await swarm.advance(1)
        nodes.broken.clear()
        await web.wait_converged(check=True, timeout=15)


@pytest.mark.parametrize("policy", [{}, {"restart_condition": "none"}])
@pytest.mark.parametrize("count", [2, 4])
async def test_a_queue_passes_through_the_only_node_with_its_image_one_by_one(count, policy):
    async with Nodes(count, all_but(count, 2), seconds=20).swarm() as swarm:
        job = await swarm[BAD].services.create("job", replicas=20, reserve_cpu=2, **JOB, **policy)
        await job.wait_converged(check=True, timeout=20 * 20 + 10)


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
async def test_a_task_that_cannot_start_preempts_nothing_to_try_another_node(mode):
    nodes = Nodes(3, all_but(3, 0))
    async with nodes.swarm() as swarm:
        create = partial(swarm[BAD].services.create, reserve_cpu=2)
        await (await create("low", image="other", replicas=2)).wait_converged(check=True)
        await create("high", image="work", mode=mode, priority=10)
        await swarm.advance("10m")
    assert nodes.starts.total() == 2 and nodes.failures.total() > 1


async def test_a_run_reports_its_failed_start_although_a_long_job_fills_the_other_node():
    async with Nodes(2, [BAD], seconds=1e6).swarm() as swarm:
        options = {"reserve_cpu": 2, "constraints": ["node.role==worker"]}
        await swarm[BAD].services.create("long", **JOB, **options)
        with pytest.raises(FailedPrecondition, match="No such image"):
            await swarm[BAD].run(["x"], image="work", reserve_cpu=2, timeout="6m")


async def test_a_queue_waits_for_busy_nodes_and_tries_a_bad_node_ever_more_rarely():
    nodes = Nodes(2, [BAD], seconds=1e6)
    async with nodes.swarm() as swarm:
        cluster = swarm[BAD]
        job = await cluster.services.create("job", replicas=3, reserve_cpu=1, **JOB)
        await swarm.advance("4m")
        failures = nodes.failures[BAD]
        waiting, *_ = await job.explain()
        assert not waiting.node and f"it avoids {BAD}, where it could not start" in waiting.note
        assert await job.outcome() is None
        await cluster.services.create("other", image="other", reserve_cpu=2)
        await (other := await cluster.services.get("other")).wait_converged(timeout=2)
        await other.remove()
        await swarm.advance("26m")
        assert nodes.failures[BAD] == failures + 3
        nodes.broken.clear()
        await swarm.advance("11m")
        assert (await job.progress()).wanted == len(await job.running()) == 3


async def test_a_gang_uses_a_node_on_which_a_member_could_not_start():
    nodes = Nodes(2, [BAD])
    async with nodes.swarm() as swarm:
        job = await swarm[BAD].services.create("job", gang=True, replicas=4, reserve_cpu=1, **JOB)
        await swarm.advance(2)
        nodes.broken.clear()
        await job.wait_converged(check=True, timeout=60)
    assert nodes.starts.total() == 4


@pytest.mark.parametrize("reason", [OWN_FAULT, "mount", "image"])
async def test_a_run_tries_each_node_without_retries(reason):
    nodes = Nodes(3, all_but(3, 3), reason)
    async with nodes.swarm() as swarm:
        assert (await swarm[BAD].run(["x"], image="work")).node == "node-3"
        nodes.broken.add("node-3")
        nodes.failures.clear()
        with pytest.raises(FailedPrecondition, match="could not run the job"):
            await swarm[BAD].run(["x"], image="work")
    assert list(nodes.failures.values()) == [1, 1, 1]


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize(
    ("error", "outcome"), [(ConnectionError, Converged), (NotFound, Failed), (KeyError, Failed)]
)
async def test_a_job_outlasts_a_drivers_outage_but_not_its_refusal(error, outcome, policy):
    def vault(request):
        if is_failing:
            raise error("licence")
        return b"key"

    is_failing, nodes = True, Nodes(1, [])
    async with nodes.swarm(secret_drivers={"vault": vault}) as swarm:
        await swarm[BAD].secrets.create("licence", driver="vault")
        job = await swarm[BAD].services.create("job", secrets=["licence"], **JOB, **policy)
        await swarm.advance("7m")
        with pytest.raises(FailedPrecondition, match="driver vault"):
            await swarm[BAD].run(["x"], image="work", secrets=["licence"], timeout=5)
        is_failing = False
        assert isinstance(await job.wait_converged(timeout=20, check=False), outcome)
        assert any(task.state is TaskState.REJECTED for task in await job.tasks())
