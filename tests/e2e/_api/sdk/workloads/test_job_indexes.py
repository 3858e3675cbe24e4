"""How jobs name their indexes and their failures, and what waits for them."""

import pytest
import trio

from pyswarm import Blocked, Converged, NotConverged
from pyswarm.testing import LocalSwarm

STACK = """
services:
  import: {image: long, deploy: {mode: replicated-job}}
  plain: {image: long, depends_on: [import]}
  viewer: {image: long, depends_on: {import: {condition: service_started}}}
"""


async def describe(task):
    task.log(f"{task.name} {task.container.hostname} {task.env['SHARD']}")


async def fail(task):
    if task.slot != 1:
        raise KeyError("key")


async def long(task):
    await trio.sleep(3600)


def one_node() -> LocalSwarm:
    images = {"describe": describe, "fail": fail, "long": long}
    return LocalSwarm(1, 0, images=images, virtual_time=True)


@pytest.mark.parametrize("mode", ["replicated-job", "global-job"])
async def test_only_a_global_job_has_its_nodes_id_in_place_of_slot_0(mode):
    async with one_node() as swarm:
        templates = {"env": {"SHARD": "{{.Task.Slot}}"}, "hostname": "h-{{.Task.Slot}}"}
        job = await swarm["node-1"].services.create("job", image="describe", mode=mode, **templates)
        (task,) = (await job.wait_converged(check=True)).tasks
        slot = task.node_id if mode == "global-job" else "0"
        name = f"job.{slot}.{task.id}"
        lines = [(line.task_name, line.text) async for line in job.logs()]
        assert (lines, job.warnings) == ([(name, f"{name} h-{slot} {slot}")], ())


async def test_a_failure_names_its_indexes_and_the_exception():
    async with one_node() as swarm:
        job = await swarm["node-1"].services.create(
            "job", image="fail", mode="replicated-job", replicas=3, retry_exit_codes=[]
        )
        with pytest.raises(NotConverged, match=r"(?s)indexes 0, 2: .*KeyError;.*KeyError: 'key'"):
            await job.wait_converged(check=True)


async def test_a_global_job_is_blocked_until_a_node_is_eligible():
    async with one_node() as swarm:
        job = await swarm["node-1"].services.create(
            "job", image="long", mode="global-job", constraints=["node.labels.role==db"]
        )
        outcome = await job.wait_converged(check=False)
        assert isinstance(outcome, Blocked) and "node.labels.role==db" in outcome.reason
        await (await swarm["node-1"].nodes.get("node-1")).label(role="db")
        assert isinstance(await job.wait_converged(), Converged)


async def test_only_an_explicit_condition_is_met_by_a_running_job(tmp_path):
    async with one_node() as swarm:
        (path := tmp_path / "stack.yml").write_text(STACK)
        cluster = swarm["node-1"]
        await cluster.stacks.deploy("data", [path], resolve_image="never")
        await swarm.advance("2m")
        running = {task.service_name for task in await cluster.tasks.running()}
        assert running == {"data_import", "data_viewer"}
