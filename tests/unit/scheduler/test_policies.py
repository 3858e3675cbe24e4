"""Priorities, gangs, taints, sticky slots and affinities, in plans and in a running swarm."""

from __future__ import annotations

import pytest
import trio

from pyswarm import Blocked, Converged, InvalidArgument, LocalSwarm, TaskState, plan, service_spec
from pyswarm.testing.placement import node, service
from support.swarms import WAIT_S, until


def fleet(*cpus):
    return [node(f"n{i}", cpus=count) for i, count in enumerate(cpus)]


def after(nodes, first, *then):
    """Place ``first``, and then the others beside them."""
    existing = [one.task for one in plan(nodes, first).assignments]
    return plan(nodes, [*first, *then], existing=existing)


def evicted(made):
    return sorted((one.service, one.node) for one in made.evicted)


def on(name, host, cpu, **more):
    return service(name, reserve_cpu=cpu, constraints=[f"node.hostname=={host}"], **more)


def test_a_higher_priority_is_placed_first():
    made = plan(fleet(2), [service("a", reserve_cpu=2), service("b", reserve_cpu=2, priority=1)])
    assert [one.service for one in made.assignments] == ["b"] and not made.evicted


@pytest.mark.parametrize(
    ("running", "victims"),
    [
        (
            [on("a", "n0", 1, replicas=2), on("b", "n0", 2), on("c", "n1", 4, priority=9)],
            [("b", "n0")],
        ),
        ([on("a", "n0", 4, priority=2), on("b", "n1", 1, replicas=4)], [("b", "n1")] * 2),
        ([on("a", "n0", 1, replicas=4), on("b", "n1", 4)], [("b", "n1")]),
        ([on("a", "n0", 1), on("b", "n0", 3, priority=5), on("c", "n1", 4, priority=5)], []),
        ([on("a", "n0", 4), on("b", "n1", 2)], []),
    ],
    ids=["fewest", "lowest", "fewest of two nodes", "would not help", "has room"],
)
def test_preemption_stops_only_what_helps(running, victims):
    made = after(fleet(4, 4), running, service("urgent", reserve_cpu=2, priority=5))
    assert evicted(made) == victims


def test_a_gang_that_does_not_fit_holds_and_preempts_nothing():
    low = [service("low", reserve_cpu=2)]
    gang = service("gang", reserve_cpu=2, replicas=3, gang=True, priority=1)
    made = after(fleet(2, 2), low, gang, service("small", reserve_cpu=2))
    assert [one.service for one in made.assignments] == ["small"] and not made.evicted
    assert "the gang needs room for all its tasks" in made.pending[0].reason


def test_of_two_gangs_one_runs_and_a_victim_takes_its_gang_along():
    gangs = [service(name, reserve_cpu=2, replicas=2, gang=True) for name in "ab"]
    made = plan(fleet(2, 2, 2), gangs)
    assert [one.service for one in made.assignments] == ["a", "a"]
    made = after(fleet(2, 2), gangs[:1], service("urgent", reserve_cpu=2, priority=1))
    assert evicted(made) == [("a", "n0"), ("a", "n1")] and len(made.pending) == 2


def test_taints_keep_other_services_away():
    nodes = [node("cpu"), node("gpu", taints=["gpu"])]
    specs = [
        service("web", replicas=2),
        service("agent", mode="global"),
        service("train", replicas=2, tolerations=["gpu"]),
    ]
    made = plan(nodes, specs)
    assert [made.counts(one.name)["gpu"] for one in specs] == [0, 0, 1] and not made.pending
    assert "needs a toleration for gpu" in plan(nodes[1:], specs[:1]).explain("web")


def test_affinities_are_preferred_but_not_required():
    nodes = [node("hdd", cpus=9), node("ssd", cpus=2, labels={"disk": "ssd"})]
    spec = service("db", replicas=3, reserve_cpu=1, affinities={"node.labels.disk==ssd": 50})
    assert plan(nodes, [spec]).counts("db") == {"hdd": 1, "ssd": 2}


@pytest.mark.parametrize(
    "options",
    [
        {"priority": "high"},
        {"gang": "yes"},
        {"gang": True, "mode": "global"},
        {"gang": True, "replicas": 1001},
        {"sticky": True, "mode": "replicated-job"},
        {"tolerations": "gpu"},
        {"affinities": {"disk=ssd": 1}},
        {"labels": {"pyswarm.scheduling.affinities": "node.role==worker"}},
    ],
)
def test_a_malformed_policy_is_refused(options):
    with pytest.raises(InvalidArgument):
        plan([], [service_spec("web", **options)])


async def idle(task):
    await trio.sleep_forever()


def swarm(workers):
    return LocalSwarm(managers=1, workers=workers, images={"idle": idle})


ONE_PER_NODE = {"image": "idle", "ports": ["7000:80@host"]}


async def runs(service, count):
    async def has_count():
        tasks = await service.tasks()
        return sum(task.state is TaskState.RUNNING for task in tasks) == count

    await until(has_count)


@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
async def test_a_preempted_task_returns_without_using_a_restart(mode):
    async with swarm(0) as running:
        cluster = await running.leader()
        once = {"mode": mode, "restart_condition": "none"}
        low = await cluster.services.create("low", **ONE_PER_NODE, **once)
        await runs(low, 1)
        high = await cluster.services.create("high", **ONE_PER_NODE, priority=1)
        assert isinstance(await high.wait_converged(timeout=WAIT_S), Converged)
        await runs(low, 0)
        await high.remove()
        await runs(low, 1)
        assert await cluster.check() == []


async def test_a_gang_stops_when_it_loses_a_node_and_returns_with_it():
    async with swarm(1) as running:
        cluster = await running.leader()
        gang = await cluster.services.create("gang", **ONE_PER_NODE, replicas=2, gang=True)
        await runs(gang, 2)
        worker = await cluster.nodes.get("node-2")
        await worker.update(availability="drain")
        await runs(gang, 0)
        assert isinstance(await gang.wait_converged(timeout=WAIT_S, check=False), Blocked)
        await worker.update(availability="active")
        await runs(gang, 2)


async def test_a_sticky_slot_waits_for_its_node():
    async with swarm(1) as running:
        cluster = await running.leader()
        await cluster.node.taint("managers")
        db = await cluster.services.create("db", image="idle", sticky=True)
        (task,) = (await db.wait_converged(timeout=WAIT_S)).tasks
        assert task.node_id != cluster.node_id
        await cluster.node.untaint("managers")
        worker = await cluster.nodes.get(task.node_id)
        await worker.update(availability="drain")
        await runs(db, 0)
        assert isinstance(await db.wait_converged(timeout=WAIT_S, check=False), Blocked)
        await db.update(sticky=False)
        await runs(db, 1)
