"""A client's ``cluster.now()`` follows the node that it is connected to."""

import pytest

from pyswarm import Cluster
from pyswarm._api.sdk.backends.local.member import Member
from support.calling_styles import daemon
from support.swarms import until


@pytest.mark.parametrize("step", [-120, 120])
async def test_the_next_answer_tells_a_client_that_the_swarms_time_has_jumped(
    step, tmp_path, monkeypatch
):
    """A new manager uses its host's clock until the leader has told it the time."""
    async with daemon(tmp_path), Cluster.connect(tmp_path / "control.sock") as client:
        await client.nodes.list()
        before, cluster_time = client.now(), Member.cluster_time
        monkeypatch.setattr(Member, "cluster_time", lambda member: cluster_time(member) + step)
        await client.nodes.list()
        assert client.now() - before == pytest.approx(step, abs=60)


async def test_a_client_that_makes_no_call_learns_of_a_jump(tmp_path, monkeypatch):
    async with daemon(tmp_path), Cluster.connect(tmp_path / "control.sock") as client:
        before, cluster_time = client.now(), Member.cluster_time
        monkeypatch.setattr(Member, "cluster_time", lambda member: cluster_time(member) - 3600)
        await until(lambda: client.now() < before - 3000)
        assert len(await client.nodes.list()) == 1
