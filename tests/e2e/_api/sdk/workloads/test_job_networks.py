"""A job's run keeps the networks with which it began."""

import pytest
import trio

from pyswarm.errors import FailedPrecondition
from pyswarm.testing import LocalSwarm


async def work(task):
    await trio.sleep_forever()


async def test_a_network_is_in_use_while_a_run_outlasts_the_spec_that_names_it():
    async with LocalSwarm(1, 0, images={"work": work}, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        network = await cluster.networks.create("back")
        job = await cluster.services.create(
            "export", image="work", mode="replicated-job", schedule="* * * * *", networks=["back"]
        )
        await swarm.advance(70)
        await job.update(networks=[])
        await job.update(env={"A": "1"})
        with pytest.raises(FailedPrecondition, match="in use by task"):
            await network.remove()
        await job.remove()
        await network.remove()
