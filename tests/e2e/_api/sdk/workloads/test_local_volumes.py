"""A task stays with its named local volumes, and the swarm says so when it cannot."""

import pytest

from pyswarm import service_spec
from pyswarm.testing import LocalSwarm, placement


def nodes_of_db(*updates, **keywords):
    """Return the database's node after each update, while the node b is less busy than its own."""
    keywords = {"image": "db", "mounts": ["data:/data"], **keywords}
    busy = placement.service("busy", replicas=3)
    fleet = placement.fleet([placement.node("a", cpus=4)], [service_spec("db", **keywords), busy])
    fleet, nodes = fleet.settled().add(placement.node("b", cpus=8)), ""
    for version, update in enumerate(updates):
        spec = service_spec("db", **keywords | update, env={"V": str(version)})
        fleet = fleet.settled().deploy(spec)
        nodes += "".join(row.node for row in fleet.plan.assignments)
    return nodes


@pytest.mark.parametrize(
    ("keywords", "update", "node"),
    [
        ({}, {}, "a"),
        ({}, {"update_order": "start-first"}, "a"),
        ({"reserve_cpu": 3}, {}, "a"),
        ({"reserve_cpu": 3}, {"reserve_cpu": 4}, "a"),
        ({"reserve_cpu": 3, "gang": True}, {}, "a"),
        ({"max_replicas_per_node": 1}, {}, "a"),
        ({"max_replicas_per_node": 1, "gang": True}, {}, "a"),
        ({"reserve_cpu": 3}, {"reserve_cpu": 5}, "b"),
        ({}, {"constraints": ["node.hostname==b"]}, "b"),
        ({}, {"mounts": ["other:/data"]}, "b"),
        ({"mounts": ["/data"]}, {}, "b"),
    ],
)
def test_a_replacement_stays_with_its_volume_while_the_node_can_take_it(keywords, update, node):
    assert nodes_of_db(update, update, **keywords) == 2 * node


def test_a_task_that_never_ran_passes_the_node_on():
    assert nodes_of_db({"constraints": ["node.hostname==typo"]}, {}) == "a"


async def test_the_plan_the_service_and_the_log_name_a_volume_that_stays_behind(caplog):
    fleet = placement.fleet([placement.node("a", role="manager"), placement.node("b")], [])
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        db = await cluster.services.create("db", image="db", mounts=["rows:/data"])
        (task,) = (await db.wait_converged(timeout=60)).tasks
        node = await cluster.nodes.get(task.node_id)
        warning = f"volume rows stays on {node.name}; make the service sticky"
        assert warning in str(await cluster.plan(drain=node.name))
        assert warning not in caplog.text

        await db.update(constraints=[f"node.id!={node.id}"])
        assert warning in " ".join(db.warnings)
        await db.wait_converged(timeout=60)
        assert warning in str(await db.explain())
        assert caplog.text.count(warning) == 1


@pytest.mark.parametrize("is_drained", [False, True])
@pytest.mark.parametrize("mode", ["replicated", "replicated-job"])
async def test_a_slot_remembers_its_volume_after_scaling_to_zero_and_between_runs(
    mode, is_drained, caplog
):
    fleet = placement.fleet([placement.node("a", role="manager"), placement.node("b")], [])
    async with LocalSwarm.from_fleet(fleet, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        db = await cluster.services.create("db", image="db", mode=mode, mounts=["rows:/data"])
        await swarm.advance(5)
        home = (await db.tasks())[0].node_id
        await cluster.services.create("b", image="b", replicas=3, constraints=[f"node.id=={home}"])
        if mode == "replicated":
            await db.scale(0)
        if is_drained:
            await (await cluster.nodes.get(home)).update(availability="drain")
        await swarm.advance(5)
        await db.scale(1)
        await swarm.advance(5)
        if is_drained:
            assert "volume rows stays on" in caplog.text
        else:
            assert {task.node_id for task in await db.tasks()} == {home}
