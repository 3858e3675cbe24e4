"""Failover in a Docker swarm of three managers, each a dockerd on its own loopback address.

The swarm loses one manager, and then its quorum. An engine without a leader blocks its callers for
20 seconds, but our client must fail sooner.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest
import trio

from pyswarm import Cluster
from pyswarm.errors import Unavailable
from support.engines import IMAGE, EngineProcess, engine, missing

pytestmark = pytest.mark.release

PATIENCE_S = 120
ANSWER_S = 16
"""10 s of retries, 4 s for the last request and 2 s of slack, which is below the engine's 20 s."""


@pytest.fixture
def managers() -> Iterator[list[EngineProcess]]:
    if reason := missing("docker"):
        pytest.skip(reason)
    with ExitStack() as stack:
        # Engines that start at the same time would race to create their firewall's chains.
        found = [stack.enter_context(engine("docker")) for _ in range(3)]
        first, *others = found
        at = [f"127.0.77.{number}:2377" for number in (1, 2, 3)]
        first.ask("POST", "/swarm/init", None, {"ListenAddr": at[0], "AdvertiseAddr": at[0]})
        tokens = dict(first.ask("GET", "/swarm"))["JoinTokens"]  # type: ignore[call-overload]
        for one, place in zip(others, at[1:], strict=True):
            wish = {"ListenAddr": place, "AdvertiseAddr": place, "RemoteAddrs": at[:1]}
            one.ask("POST", "/swarm/join", None, {**wish, "JoinToken": tokens["Manager"]})
        yield found
        for one in found:  # without a quorum, an engine takes 20 s to end by itself
            one.kill()


async def test_client_handles_leader_failure_and_quorum_loss(managers: list[EngineProcess]) -> None:
    leader, here, other = managers
    async with Cluster.connect(here.address, write=True) as swarm:
        web = await swarm.services.create("web", image=IMAGE, replicas=0)
        assert [one.is_leader for one in (await swarm.status()).managers].count(True) == 1

        leader.kill()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(web.wait_converged)  # must tolerate the missing leader
            with trio.fail_after(PATIENCE_S):
                while True:  # one call retries for 10 s, but an election may take 20 s
                    try:
                        await web.update(label_add={"after": "the leader"})
                        break
                    except Unavailable as problem:
                        assert "leader" in str(problem)
        assert (await web.refresh()).spec.labels == {"after": "the leader"}

        other.kill()

        async def refused(ask: Callable[..., Any]) -> None:
            with trio.fail_after(PATIENCE_S), pytest.raises(Unavailable, match="leader") as lost:
                while True:  # the engine serves reads until it notices the lost quorum
                    with trio.fail_after(ANSWER_S):
                        await ask()
                    await trio.sleep(0.1)
            assert "more than half of the managers" in lost.value.hint

        async with trio.open_nursery() as nursery:
            nursery.start_soon(refused, swarm.services.list)
            nursery.start_soon(refused, lambda: web.update(label_add={"no": "quorum"}))
        assert len(await swarm.services.list(stale=True)) == 1
