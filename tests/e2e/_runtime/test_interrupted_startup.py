"""A program that is cancelled or interrupted while its node starts."""

from __future__ import annotations

import os
import signal

import pytest
import trio

from pyswarm import Cluster
from pyswarm.errors import FailedPrecondition
from pyswarm.executors import CallableExecutor

pytestmark = pytest.mark.long


class Interrupted(CallableExecutor):
    """Calls ``interrupt`` as its node begins."""

    def __init__(self, interrupt) -> None:
        super().__init__({})
        self.interrupt = interrupt

    async def take_up(self, node_id, tasks, *, is_lasting) -> None:
        self.interrupt()
        with trio.CancelScope(shield=True):
            await trio.sleep(0.01)


async def test_startup_can_be_cancelled() -> None:
    with trio.CancelScope() as scope:
        async with Cluster.init(executor=Interrupted(scope.cancel)):
            await trio.sleep_forever()
    assert scope.cancelled_caught


@pytest.mark.usefixtures("default_sigint")
def test_ctrl_c_interrupts_startup() -> None:
    async def main() -> None:
        async with Cluster.init(executor=Interrupted(lambda: os.kill(os.getpid(), signal.SIGINT))):
            await trio.sleep_forever()

    with pytest.raises(KeyboardInterrupt):
        trio.run(main)


@pytest.mark.parametrize("way", [Cluster.init, Cluster.open_or_init])
async def test_interrupted_init_does_not_block_the_next_init(way, tmp_path) -> None:
    """No other node knows of the unfinished swarm, so the next start may create a new one."""
    with trio.CancelScope() as scope:
        async with Cluster.init(state_dir=tmp_path, executor=Interrupted(scope.cancel)):
            await trio.sleep_forever()
    with pytest.raises(FailedPrecondition, match="stopped before its swarm was created"):
        async with Cluster.open(tmp_path):
            pass
    async with way(state_dir=tmp_path, executor=CallableExecutor({})) as cluster:
        await cluster.configs.create("motd", "hello")
    async with Cluster.open(tmp_path, executor=CallableExecutor({})) as cluster:
        assert [config.name for config in await cluster.configs.list()] == ["motd"]
