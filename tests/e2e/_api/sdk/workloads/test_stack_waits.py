"""How long a wait without a timeout tolerates the crashing tasks of a stack."""

import json
from contextlib import asynccontextmanager
from math import inf

import pytest
import trio

from pyswarm import NotConverged
from pyswarm.compose import load_stack
from pyswarm.testing import LocalSwarm

pytestmark = [pytest.mark.long, pytest.mark.computes]


@asynccontextmanager
async def stack_that_crashes(seconds, **settings):
    """Yield a stack whose application exits until its database has had that long to start."""

    async def app(task):
        if trio.current_time() < ready_at:
            raise ConnectionRefusedError("the database is starting")
        await trio.sleep_forever()

    file = json.dumps({"services": {"app": {"image": "app", **settings}}}).encode()
    stack = load_stack("shop", ["/shop.yml"], env={}, read=lambda _: file)
    options = {"virtual_time": True, "heartbeat_period": 30, "seed": 1}
    async with LocalSwarm(1, 0, images={"app": app}, **options) as swarm:
        ready_at = trio.current_time() + seconds
        yield await (await swarm.leader()).stacks.deploy("shop", stack)


async def test_a_wait_with_a_timeout_outlasts_a_slow_database():
    async with stack_that_crashes(90) as shop:
        await shop.wait_converged(timeout=300)


async def test_a_wait_gives_up_after_a_minute():
    async with stack_that_crashes(inf) as shop:
        began = trio.current_time()
        with pytest.raises(NotConverged, match="the database is starting"):
            await shop.wait_converged()
        assert 60 <= trio.current_time() - began < 62  # no commit is needed to end it


async def test_a_wait_for_one_job_lasts_until_it_has_used_its_attempts():
    deploy = {"mode": "replicated-job", "restart_policy": {"condition": "on-failure"}}
    async with stack_that_crashes(inf, deploy=deploy) as shop:
        began, (app,) = trio.current_time(), await shop.services()
        with pytest.raises(NotConverged, match="the database is starting"):
            await app.wait_converged()
        assert trio.current_time() - began == pytest.approx(374, abs=1)
