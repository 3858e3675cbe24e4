"""The commits behind ``/events``."""

from __future__ import annotations

from contextlib import aclosing
from types import SimpleNamespace

from pyswarm._api.docker_server.feed import follow_commits
from pyswarm._base.machine import Reason
from pyswarm._core.docker_api.operations import FollowCommits
from pyswarm._core.store import Change, Store
from pyswarm.model import Network, NetworkSpec


async def test_events_since_a_time_are_found_behind_a_long_history():
    store = Store()
    for second in range(1, 2501):
        network = Network(f"id{second}", NetworkSpec(f"net{second}"))
        created = Change("network", None, network, Reason("created"))
        store.mirror(second, float(second), {"network": {network.id: created}})
    member = SimpleNamespace(node=SimpleNamespace(store=store, halted=None))
    clock = SimpleNamespace(realtime=lambda: 3000.0)
    operation = FollowCommits(["network"], since=2400.0, until=2402.0)

    async with aclosing(follow_commits(lambda: member, clock, operation)) as commits:
        assert [commit.stamp async for commit in commits] == [2400.0, 2401.0, 2402.0]
