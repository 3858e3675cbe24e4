"""Executors offer devices in the forms of placement tests, and first mistakes get a hint."""

import pytest
import trio

from pyswarm import Cluster, DeadlineExceeded, InvalidArgument
from pyswarm.executors import CallableExecutor, ContainerExecutor, ProcessExecutor
from pyswarm.testing import LocalSwarm, placement


@pytest.mark.parametrize(("offer", "units"), [(2, "0,1"), (["a", "b"], "a,b")])
async def test_a_task_gets_the_offered_devices(offer, units):
    async with Cluster.init(executor=ProcessExecutor(generic={"gpu": offer})) as cluster:
        done = await cluster.run("printenv PYSWARM_UNITS_GPU", generic={"gpu": 2}, timeout=60)
        assert done.stdout.strip() == units


@pytest.mark.parametrize("offer", [0.5, -1, True, "a", ["a", "a"], [1], [""], ["a,b"]])
def test_an_offer_must_be_a_count_or_different_names(offer):
    with pytest.raises(InvalidArgument):
        CallableExecutor(generic={"gpu": offer})


@pytest.mark.parametrize("generic", [2, "gpu=2", ["gpu=2"]])
async def test_another_form_gets_an_example_of_the_mapping(generic):
    with pytest.raises(InvalidArgument, match="'gpu': 2"):
        CallableExecutor(generic=generic)
    async with Cluster.init() as cluster:
        with pytest.raises(InvalidArgument, match="'gpu': 2"):
            await cluster.services.create("model", command="true", generic=generic)


async def test_a_negative_reservation_gets_a_warning():
    async with Cluster.init() as cluster:
        model = await cluster.services.create("m", command="true", replicas=0, generic={"gpu": -1})
        assert "-1 gpu is ignored" in model.warnings[0]


async def serve(task):
    await trio.sleep_forever()


def offering(count):
    return CallableExecutor({"serve": serve}, generic={"gpu": count})


async def test_health_names_the_lack_of_devices_after_a_node_has_lost_one():
    async with LocalSwarm(1, 0, executor=lambda _: offering(2), virtual_time=True, seed=1) as swarm:
        await swarm["node-1"].services.create("m", image="serve", replicas=2, generic={"gpu": 1})
        await swarm.advance(5)
        await swarm.crash("node-1")
        await swarm.restart("node-1", executor=offering(1))
        await swarm.advance(20)
        assert "insufficient resources" in str(await swarm["node-1"].health())


@pytest.mark.parametrize("kind", ["GPU", "gpus"])
async def test_another_letter_case_or_a_plural_is_explained(kind):
    async with Cluster.init(executor=CallableExecutor(generic={"gpu": 1})) as cluster:
        model = await cluster.services.create("model", command="true", generic={kind: 1})
        assert "offers gpu instead" in str(await model.explain())


async def test_a_run_that_times_out_without_its_devices_names_them():
    async with LocalSwarm(1, 0, executor=lambda _: offering(2), virtual_time=True, seed=1) as swarm:
        with pytest.raises(DeadlineExceeded, match="insufficient resources") as caught:
            await swarm["node-1"].run(["serve"], generic={"GPU": 1}, timeout=5)
        assert "GPU" in caught.value.hint and "letter case" in caught.value.hint


async def test_the_keyword_of_other_systems_gets_a_hint():
    async with Cluster.init() as cluster:
        with pytest.raises(TypeError, match="generic="):
            await cluster.services.create("model", command="true", gpus=1)


@pytest.mark.parametrize(
    "offer", [CallableExecutor, ContainerExecutor, ProcessExecutor, Cluster.init]
)
def test_that_keyword_also_gets_a_hint_where_devices_are_offered(offer):
    with pytest.raises(TypeError, match="generic="):
        offer(gpus=1)


@pytest.mark.parametrize("build", [placement.node, placement.service])
def test_a_placement_test_does_not_take_gpus_for_cpus(build):
    with pytest.raises(InvalidArgument, match="generic="):
        build("model", gpus=1)
