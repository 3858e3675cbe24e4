"""New work avoids a node that answers, but cannot start tasks."""

from collections import Counter
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio

from pyswarm import CallableExecutor
from pyswarm.errors import FailedPrecondition, TaskRejected
from pyswarm.model import Node, NodeDescription
from pyswarm.model.rules.sickness import sickness
from pyswarm.model.settings.faults import fault_labels, subject_labels
from pyswarm.testing import LocalSwarm

SICK, READ_ONLY = "node-1", "cannot create the task's files: Read-only file system"


async def serve(task):
    await trio.sleep_forever()


async def work(task):
    await trio.sleep(3)


async def crash(task):
    return 1


class Trouble:
    """Has the error with which each node rejects tasks, and counts the rejections."""

    def __init__(self):
        self.errors, self.rejections, self.kind = {}, 0, TaskRejected
        self.prefix = ""  # only the services whose names begin with it are rejected

    def executor(self, name):
        trouble = self

        class Executor(CallableExecutor):
            async def prepare(self, task):
                if name in trouble.errors and task.task.service_name.startswith(trouble.prefix):
                    trouble.rejections += 1
                    raise trouble.kind(trouble.errors[name])
                await super().prepare(task)

        return Executor({"serve": serve, "work": work, "crash": crash}, own_thread=False, cpus=2)


@asynccontextmanager
async def swarm_of(nodes=3, **options):
    trouble = Trouble()
    async with LocalSwarm(
        1, nodes - 1, executor=trouble.executor, virtual_time=True, heartbeat_period=5, **options
    ) as swarm:
        yield swarm[SICK], trouble


async def sicken(cluster, trouble):
    trouble.errors[SICK] = READ_ONLY
    for _ in range(2):
        await cluster.run(["x"], image="work", retries=1, affinities={f"node.hostname=={SICK}": 9})
    assert await reports(cluster)


async def reports(cluster):
    return [one.message for one in (await cluster.health()).problems if one.code == "node-sick"]


async def on_sick_node(cluster, service):
    await service.wait_converged(timeout=60, check=False)
    return sum(task.node_id == cluster.node_id for task in await service.running())


async def test_two_runs_are_rejected_and_the_node_is_named_until_it_returns():
    async with swarm_of() as (cluster, trouble):
        trouble.errors[SICK] = READ_ONLY
        for number in range(8):
            await cluster.run([str(number)], image="work")
        assert trouble.rejections == 2
        [report] = await reports(cluster)
        assert SICK in report and READ_ONLY in report
        web = await cluster.services.create("web", image="serve", replicas=4)
        assert not await on_sick_node(cluster, web)
        assert READ_ONLY in str(await web.explain())
        trouble.errors.clear()
        await trio.sleep(300)
        assert not await reports(cluster)
        assert (await cluster.run(["x"], image="work")).node == SICK


@pytest.mark.parametrize("strategy", ["spread", "binpack", "least-fragmentation"])
async def test_a_sick_node_ranks_last_before_preferences_and_affinities(strategy):
    labels = {SICK: {"zone": "a"}, "node-2": {"zone": "b"}, "node-3": {"zone": "c"}}
    async with swarm_of(strategy=strategy, labels=labels) as (cluster, trouble):
        await sicken(cluster, trouble)
        for number, options in enumerate(
            [
                {},
                {"replicas": 3, "preferences": ["spread=node.labels.zone"]},
                {"replicas": 2, "affinities": {"node.labels.zone==a": 5}},
                {"replicas": 2, "max_replicas_per": {"zone": 1}},
            ]
        ):
            service = await cluster.services.create(f"s{number}", image="serve", **options)
            assert not await on_sick_node(cluster, service)
        assert trouble.rejections == 2


async def test_jobs_and_updates_wait_for_room_on_healthy_nodes():
    async with swarm_of() as (cluster, trouble):
        await sicken(cluster, trouble)
        options = {"mode": "replicated-job", "restart_condition": "none", "reserve_cpu": 1}
        job = await cluster.services.create("job", image="work", replicas=100, **options)
        await job.wait_converged(timeout=200)
        assert Counter(str(task.state) for task in await job.tasks()) == {"complete": 100}
        web = await cluster.services.create("web", image="serve", replicas=2, reserve_cpu=2)
        await web.wait_converged(timeout=60)
        await web.update(env={"VERSION": "2"})
        assert not await on_sick_node(cluster, web) and trouble.rejections == 2


async def test_a_sick_node_keeps_its_tasks_and_takes_those_that_fit_nowhere_else():
    async with swarm_of(2) as (cluster, trouble):
        web = await cluster.services.create("web", image="serve", replicas=2)
        await web.wait_converged(timeout=60)
        await sicken(cluster, trouble)
        assert not (await cluster.rebalance()).moves and await on_sick_node(cluster, web) == 1
        trouble.errors.clear()
        big = await cluster.services.create("big", image="serve", replicas=2, reserve_cpu=2)
        assert await on_sick_node(cluster, big) == 1
        assert not await reports(cluster)  # a start has shown that it works


@pytest.mark.parametrize(
    ("image", "errors", "is_sick"),
    [
        ("serve", {SICK: READ_ONLY}, True),
        ("crash", {}, False),
        ("missing", {}, False),
        ("serve", {SICK: "No such image: serve (connection refused)"}, False),
        ("serve", {SICK: "cannot pull image serve: toomanyrequests"}, False),
        ("serve", dict.fromkeys([SICK, "node-2"], "unable to find user nobody"), False),
    ],
)
async def test_only_several_services_that_start_elsewhere_make_a_node_sick(image, errors, is_sick):
    async with swarm_of(2) as (cluster, trouble):
        trouble.errors |= errors
        for name, expected in ("one", False), ("two", is_sick):
            await cluster.services.create(name, image=image, replicas=2)
            await trio.sleep(10)
            assert bool(await reports(cluster)) is expected


async def test_a_job_alone_loses_few_tasks_and_a_relapse_costs_one():
    async with swarm_of() as (cluster, trouble):
        trouble.errors[SICK] = READ_ONLY
        options = {"mode": "replicated-job", "restart_condition": "none", "reserve_cpu": 1}
        await cluster.services.create("job", image="work", replicas=30, **options)
        await trio.sleep(310)
        assert trouble.rejections <= 4 and not await reports(cluster)
        trouble.rejections = 0
        web = await cluster.services.create("web", image="serve")
        assert not await on_sick_node(cluster, web) and trouble.rejections == 1


async def test_a_failure_that_the_spec_explains_steers_only_its_own_service():
    async with swarm_of() as (cluster, trouble):
        trouble.errors[SICK], trouble.prefix = "no such directory", "mounts"
        trouble.kind = partial(TaskRejected, details={"cause": "spec"})
        for name in "mounts-a", "mounts-b":
            service = await cluster.services.create(name, image="serve", replicas=3)
            assert not await on_sick_node(cluster, service) and not await reports(cluster)
            failed = [task for task in await service.tasks() if task.err]
            assert failed and all(task.is_spec_error for task in failed)
        assert trouble.rejections <= 3
        assert await on_sick_node(cluster, await cluster.services.create("web", image="serve"))


async def test_the_services_that_made_a_working_node_sick_do_not_keep_it_so():
    async with swarm_of(2) as (cluster, trouble):
        trouble.errors[SICK], trouble.prefix = "no such device", "agent"
        for name in "agent-a", "agent-b":
            await cluster.services.create(name, image="serve", mode="global", restart_delay=45)
        await trio.sleep(10)
        assert await reports(cluster)
        await trio.sleep(400)
        assert not await reports(cluster)
        assert await on_sick_node(cluster, await cluster.services.create("web", image="serve"))


@pytest.mark.long
@pytest.mark.parametrize("change", [{"env": {"VERSION": "2"}}, {"replicas": 4}])
async def test_a_change_of_the_same_services_finds_a_node_that_is_still_broken(change):
    async with swarm_of(2) as (cluster, trouble):
        trouble.errors[SICK] = READ_ONLY
        options = {"image": "serve", "replicas": 2}
        services = [await cluster.services.create(name, **options) for name in ("web", "db")]
        await trio.sleep(10)
        for service in services:
            assert await reports(cluster)
            await trio.sleep(330)
            assert not await reports(cluster)
            await service.update(**change)
            await trio.sleep(10)
        assert await reports(cluster)


@pytest.mark.long
@pytest.mark.parametrize(
    "options",
    [
        {"mode": "global"},
        {"mode": "global", "update_order": "start-first"},
        {"replicas": 2, "max_replicas_per_node": 1},
    ],
)
async def test_an_update_that_fails_on_a_working_node_makes_it_sick_only_once(options):
    async with swarm_of(2) as (cluster, trouble):
        options = {"restart_delay": 45, "update_failure_action": "continue", **options}
        agents = [await cluster.services.create(name, image="serve", **options) for name in "ab"]
        await trio.sleep(10)
        trouble.errors[SICK] = "no such device"
        for version in "12":
            for agent in agents:
                await agent.update(env={"VERSION": version})
            await trio.sleep(120)
            assert await reports(cluster)
            await trio.sleep(300)
            for _ in range(4):
                assert not await reports(cluster)
                await trio.sleep(30)


async def test_a_node_stays_sick_when_the_report_of_its_failing_executor_expires():
    async with swarm_of(2) as (cluster, trouble):
        trouble.errors[SICK], trouble.kind = READ_ONLY, OSError
        options = {"mode": "replicated-job", "restart_condition": "none", "reserve_cpu": 2}
        await cluster.services.create("job", image="work", replicas=40, **options)
        await trio.sleep(120)
        assert trouble.rejections == 2


@pytest.mark.parametrize(
    ("code", "subjects", "is_sick"),
    [
        ("disk", [], True),
        ("disk-full", [], True),
        ("disk-filling", [], False),
        ("plugin", ["the executor"], True),
        ("plugin", ["IPAM driver netbox"], False),
        ("task-stuck", ["a.1.x", "a.2.y"], False),
        ("task-stuck", ["a.1.x", "b.1.y"], True),
    ],
)
def test_only_faults_of_the_disk_or_the_executor_make_a_node_sick(code, subjects, is_sick):
    labels = fault_labels({code: "it fails"}) | subject_labels({code: subjects})
    node = Node("n", description=NodeDescription(engine_labels=labels))
    assert sickness(node) == ("it fails" if is_sick else "")


async def test_a_job_that_starts_nowhere_leaves_no_node_sick():
    async with swarm_of(2) as (cluster, trouble):
        trouble.errors = dict.fromkeys([SICK, "node-2"], "unable to find user nobody")
        options = {"mode": "replicated-job", "restart_condition": "none", "reserve_cpu": 1}
        await cluster.services.create("job", image="work", replicas=10, **options)
        await trio.sleep(10)
        assert trouble.rejections == 20 and not await reports(cluster)


async def test_the_end_of_an_outage_of_all_nodes_leaves_none_sick():
    async with swarm_of() as (cluster, trouble):
        trouble.errors = dict.fromkeys([SICK, "node-2", "node-3"], "the file server is down")
        for name in "one", "two":
            await cluster.services.create(name, image="serve", restart_delay=2)
        await trio.sleep(200)
        trouble.errors.clear()
        for service in await cluster.services.list():
            while not await service.running():  # noqa: ASYNC110
                await trio.sleep(1)
        assert not await reports(cluster)


async def test_runs_with_a_mistake_do_not_make_their_node_sick():
    async with swarm_of() as (cluster, _):
        for _ in range(2):
            with pytest.raises(FailedPrecondition):
                await cluster.run(["x"], image="work", read_only=True)
        assert (await cluster.run(["x"], image="work")).node == SICK
        assert not await reports(cluster)


@pytest.mark.parametrize("pause_s", [1, 8, 90])
async def test_services_with_one_replica_find_a_sick_node_soon(pause_s):
    async with swarm_of() as (cluster, trouble):
        trouble.errors[SICK] = READ_ONLY
        for name in "one", "two":
            here = {f"node.hostname=={SICK}": 1}
            await cluster.services.create(name, image="serve", affinities=here)
            await trio.sleep(pause_s)
        await trio.sleep(80)
        assert await reports(cluster) and trouble.rejections <= 4
