"""The pacer runs long computations beside a loop's other work."""

import threading
from contextlib import suppress

import trio

from pyswarm._api.sdk.pacer import COPIES_MAX, Pacer
from pyswarm._base.steps import COPYING, STEP_OBJECTS, begin, compute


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


async def test_copies_take_turns_even_if_some_fail_or_are_cancelled():
    pacer, copying, most, ended = Pacer(), set(), 0, []

    def steps(number):
        nonlocal most
        yield COPYING
        copying.add(number)
        most = max(most, len(copying))
        try:
            yield STEP_OBJECTS
            if number % 3 == 1:
                raise LookupError
            if number % 3 == 2:
                scopes[number].cancel()
            yield COPYING
            yield STEP_OBJECTS
            ended.append(number)
        finally:
            copying.remove(number)

    async def read(number):
        with scopes[number], suppress(LookupError):
            await pacer.run(steps(number))

    scopes = [trio.CancelScope() for _ in range(100)]
    async with trio.open_nursery() as nursery:
        for number in range(100):
            nursery.start_soon(read, number)
    assert most == COPIES_MAX and sorted(ended) == [*range(0, 100, 3)]


def test_a_read_that_has_begun_still_announces_its_copy():
    assert next(begin(step for step in (COPYING, 2 * STEP_OBJECTS))) == COPYING
