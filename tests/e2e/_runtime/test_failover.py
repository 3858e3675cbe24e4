"""How soon calls succeed again after the loss of a leader."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from pyswarm import LocalSwarm

pytestmark = pytest.mark.long


def test_a_waiting_write_is_repeated_as_soon_as_there_is_a_new_leader() -> None:
    async def fail_over(swarm: LocalSwarm, name: str) -> None:
        (leader,) = [one for one in swarm.names if swarm[one].is_leader]
        others = [swarm[one] for one in swarm.names if one != leader]
        await swarm.crash(leader)
        async with trio.open_nursery() as nursery:
            for number, cluster in enumerate(others):
                nursery.start_soon(cluster.configs.create, f"{name}-{number}", b"x")
            while not any(one.is_leader for one in others):  # noqa: ASYNC110
                await trio.sleep(0.01)
            elected_at = trio.current_time()
        assert trio.current_time() - elected_at < 0.02
        await swarm.restart(leader)

    async def main() -> None:
        async with LocalSwarm(3, 0) as swarm:
            for name in "abc":
                await trio.sleep(3)
                await fail_over(swarm, name)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
