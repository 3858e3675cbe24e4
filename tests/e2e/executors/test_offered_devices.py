"""Executors offer devices in the forms of placement tests, and first mistakes get a hint."""

import pytest

from pyswarm import Cluster, InvalidArgument
from pyswarm.executors import CallableExecutor, ContainerExecutor, ProcessExecutor
from pyswarm.testing import placement


@pytest.mark.parametrize(("offer", "units"), [(2, "0,1"), (["a", "b"], "a,b")])
async def test_a_task_gets_the_offered_devices(offer, units):
    async with Cluster.init(executor=ProcessExecutor(generic={"gpu": offer})) as cluster:
        done = await cluster.run("printenv PYSWARM_UNITS_GPU", generic={"gpu": 2}, timeout=60)
        assert done.stdout.strip() == units


@pytest.mark.parametrize("offer", [0.5, -1, True, "a", ["a", "a"], [1], [""]])
def test_an_offer_must_be_a_count_or_different_names(offer):
    with pytest.raises(InvalidArgument):
        CallableExecutor(generic={"gpu": offer})


async def test_another_letter_case_is_explained():
    async with Cluster.init(executor=CallableExecutor(generic={"gpu": 1})) as cluster:
        model = await cluster.services.create("model", command="true", generic={"GPU": 1})
        assert "offers gpu instead" in str(await model.explain())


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
