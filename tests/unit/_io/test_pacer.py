"""The pacer runs long computations beside a loop's other work."""

import threading

import trio

from pyswarm._api.sdk.pacer import Pacer
from pyswarm._base.steps import STEP_OBJECTS, compute


async def test_only_a_long_computation_leaves_the_loops_thread():
    pacer, own = Pacer(), threading.get_ident()
    assert await pacer.run(compute(STEP_OBJECTS, threading.get_ident)) == own
    assert await pacer.run(compute(STEP_OBJECTS + 1, threading.get_ident)) != own


async def test_other_tasks_run_between_the_steps():
    has_run = []

    def steps():
        for _ in range(10):
            yield STEP_OBJECTS
        return bool(has_run)

    async def other():
        has_run.append(True)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(other)
        assert await Pacer().run(steps())
