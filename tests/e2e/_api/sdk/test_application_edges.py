"""Interrupted event loops, waits of no duration, and functions with the wrong parameters."""

import asyncio
from dataclasses import dataclass

import pytest

from pyswarm import DeadlineExceeded, InvalidArgument
from pyswarm.testing import LocalSwarm, VirtualEventLoop


@dataclass(frozen=True)
class Flag:
    enabled: bool


def test_a_keyboard_interrupt_out_of_the_event_loop_cancels_a_function_once():
    steps = []

    def interrupt():
        raise KeyboardInterrupt

    async def consume(partition, lease):
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(1)
            steps.append(partition)

    async def main():
        async with LocalSwarm(1, 0) as swarm, swarm.managers[0].partitions("orders", 1, consume):
            asyncio.get_running_loop().call_later(1, interrupt)
            await asyncio.Event().wait()

    with pytest.raises(KeyboardInterrupt), asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        runner.run(main())
    assert steps == [0]


async def test_a_wait_with_a_timeout_of_zero_checks_the_current_state_once():
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        flags = swarm.managers[0].objects(Flag)
        flag = await flags.create("dark", Flag(False))
        with pytest.raises(DeadlineExceeded, match="did not meet the condition"):
            await flag.wait_for(lambda current: current.spec.enabled, timeout=0)
        await flags.apply("dark", Flag(True))
        await flag.wait_for(lambda current: current.spec.enabled, timeout=0)
        assert flag.spec.enabled


async def test_partitions_refuse_a_function_that_takes_only_the_lease():
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        with pytest.raises(InvalidArgument, match=r"takes \(partition, lease\): too many"):
            swarm.managers[0].partitions("orders", 3, lambda lease: None)
