"""A plan agrees with what then happens.

Each seed builds a swarm with jobs, gangs, sticky slots and budgets. It predicts a drain, a loss or
a scale, performs it, and compares the stopped, started and missing tasks, several times in a row.
"""

import random
from collections import Counter

import pytest
import trio

from pyswarm import CallableExecutor, Drain, Lose, Scale, TaskState
from pyswarm.testing import LocalSwarm

CHANGES = 3
QUIET_S = 30  # longer than a restart delay, and than it takes to notice a lost node


async def work(task):
    try:
        await trio.sleep_forever()
    finally:
        with trio.CancelScope(shield=True):
            await trio.sleep(1)  # a plan assumes that all tasks take equally long to stop


async def finish(task):
    return 0


def random_service(rng):
    mode = rng.choice([*["replicated"] * 4, *["replicated-job"] * 2, "global", "global-job"])
    keys = {"image": "work", "mode": mode, "reserve_cpu": rng.choice([0.5, 1, 1, 2])}
    options = [
        (0.25, {"restart_condition": rng.choice(["none", "on-failure"])}),
        (0.15, {"restart_max_attempts": 1, "restart_delay": 20}),
        (0.25, {"constraints": ["node.labels.zone!=a"]}),
    ]
    if mode.startswith("replicated"):
        keys["replicas"] = rng.randint(1, 4)
        options += [(0.25, {"gang": True}), (0.25, {"priority": 5})]
    if mode == "replicated-job":
        options += [(0.2, {"image": "finish"})]
    if mode == "replicated":
        options += [
            (0.5, {"max_unavailable": rng.choice([1, 1, 2])}),
            (0.25, {"update_order": "start-first"}),
            (0.25, {"sticky": True}),
            (0.15, {"max_replicas_per": {"zone": 2}}),
        ]
    for chance, more in options:
        keys |= more if rng.random() < chance else {}
    return keys


def random_change(rng, workers, services):
    scalable = [name for name, keys in services.items() if keys["mode"] == "replicated"]
    if scalable and rng.random() < 0.35:
        return Scale(rng.choice(scalable), rng.randint(0, 6))
    node = workers.pop(rng.randrange(len(workers)))
    return rng.choice([Lose(node), Drain(node), Drain(node, graceful=True)])


async def perform(swarm, cluster, change):
    match change:
        case Scale(name, replicas):
            await (await cluster.services.get(name)).scale(replicas)
        case Lose(nodes=(name,)):
            await swarm.crash(name)
        case Drain(nodes=(name,)):
            await (await cluster.nodes.get(name)).drain(graceful=change.graceful)


async def tasks_at_rest(swarm, cluster):
    """Return the tasks that run or wait to run, once no task changes any more."""
    before = None
    for _ in range(20):
        await swarm.advance(QUIET_S)
        tasks = [handle.value for handle in await cluster.tasks.list()]
        if tasks == before:
            unfinished = [task for task in tasks if task.state <= TaskState.RUNNING]
            return {t.id: t for t in unfinished if t.desired_state <= TaskState.COMPLETE}
        before = tasks
    raise AssertionError("the swarm does not come to rest")


def count(tasks, field):
    return Counter((task.service_name, getattr(task, field)) for task in tasks)


def running(tasks):
    return {id: task for id, task in tasks.items() if task.state is TaskState.RUNNING}


async def check(seed):
    rng = random.Random(seed)
    cpus = {f"node-{number}": rng.choice([2, 3, 4]) for number in range(1, rng.randint(5, 6))}
    services = {f"s{number}": random_service(rng) for number in range(rng.randint(2, 4))}
    labels = {name: {"zone": rng.choice("abc")} for name in cpus}
    workers = list(cpus)[1:]

    def executor(name):
        return CallableExecutor({"work": work, "finish": finish}, hostname=name, cpus=cpus[name])

    async with LocalSwarm(
        1, len(workers), executor=executor, labels=labels, virtual_time=True, seed=seed
    ) as swarm:
        cluster = await swarm.leader()
        for name, keys in services.items():
            await cluster.services.create(name, **keys)
        after, story = await tasks_at_rest(swarm, cluster), [cpus, labels, services]
        for _ in range(CHANGES):
            before, change = after, random_change(rng, workers, services)
            plan = await cluster.plan(change)
            await perform(swarm, cluster, change)
            after = await tasks_at_rest(swarm, cluster)
            if isinstance(change, Scale):
                services[change.service]["replicas"] = change.replicas
            told = "\n".join(map(str, story := [*story, change, plan]))

            placed = {id for id, task in before.items() if task.state >= TaskState.ASSIGNED}
            assert {task.id for task in plan.stopped} == placed - after.keys(), told
            started = [task for id, task in running(after).items() if id not in running(before)]
            planned = [one.task for one in plan.placement.assignments]
            assert count(planned, "slot") == count(started, "slot"), told
            # If several tasks make room, the nodes depend on which of them stops first.
            left = {(await cluster.nodes.get(name)).id for name in getattr(change, "nodes", ())}
            if sum(task.node_id not in left for task in plan.stopped) < 2:
                assert count(planned, "node_id") == count(started, "node_id"), told
            counts = Counter(task.service_name for task in running(after).values())
            waiting = Counter(task.service_name for task in after.values()) - counts
            for name, keys in services.items():
                if keys["image"] == "finish":
                    assert plan.missing.get(name, 0) == waiting[name], told
                elif "replicas" in keys:
                    lacking = max(keys["replicas"] - counts[name], 0)
                    assert plan.missing.get(name, 0) == lacking, told
                else:
                    assert plan.missing.get(name, 0) >= (waiting[name] or not counts[name]), told


@pytest.mark.seeds("seed", range(4))
async def test_a_plan_agrees_with_what_then_happens(seed):
    await check(seed)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(100, 130))
async def test_plans_agree_on_many_swarms(seed):
    await check(seed)
