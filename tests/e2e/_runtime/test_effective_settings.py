"""A node describes itself from the settings that it runs with, whichever of them were implied."""

import pytest
import trio

from pyswarm import Cluster
from pyswarm._api.sdk.backends.local import startup
from pyswarm.executors import CallableExecutor


class CountingExecutor(CallableExecutor):
    descriptions = 0

    def describe(self):
        self.descriptions += 1
        return super().describe()


@pytest.fixture(autouse=True)
def describe_often(monkeypatch):
    monkeypatch.setattr(startup, "DESCRIBE_EVERY_S", 0.05)


async def later_description(cluster, executor):
    wanted = executor.descriptions + 5
    with trio.fail_after(60):
        while executor.descriptions < wanted:  # noqa: ASYNC110 - it has no event
            await trio.sleep(0.05)
    return (await cluster.nodes.get(cluster.node_id)).value.description


@pytest.mark.long
@pytest.mark.parametrize("reopen", [Cluster.open, Cluster.open_or_init])
async def test_a_reopened_node_keeps_its_description(reopen, tmp_path):
    addresses = {"listen_addr": "127.0.0.1:0", "data_path_addr": "127.0.0.1"}
    executor = CountingExecutor({})
    async with Cluster.init(state_dir=tmp_path, executor=executor, **addresses) as cluster:
        first = await later_description(cluster, executor)
    executor = CountingExecutor({})
    async with reopen(tmp_path, executor=executor) as cluster:
        assert await later_description(cluster, executor) == first
