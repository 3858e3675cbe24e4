"""A worker accepts a new manager at a known address only if its swarm succeeds the known one."""

import pytest

from pyswarm._core.node import FromPeer
from pyswarm.model import Identity, Role
from pyswarm.model.encoding.formats import FORMAT
from pyswarm.model.session import ManagerAddress, SessionOpened, SessionRefused, Trust
from support.stepped_cluster import SteppedCluster

NEW = Identity("new", Role.MANAGER, "swarm")


@pytest.fixture
def cluster():
    """Return a swarm whose worker has lost the only manager."""
    cluster = SteppedCluster.formed(managers=1, workers=1)
    cluster.crash("m1")
    agent = cluster["w1"].node.agent
    cluster.wait_until(lambda: not agent.session_id and agent.doubts_ids and bool(agent.manager))
    return cluster


@pytest.mark.parametrize(
    ("identity", "trust", "is_accepted"),
    [
        (NEW, Trust(demoted=(("node-m1", 0.0),)), True),
        (NEW, Trust(removed=("node-m1",)), True),
        (NEW, Trust(demoted=(("other", 0.0),)), False),
        (Identity("new", Role.WORKER, "swarm"), Trust(removed=("node-m1",)), False),
    ],
)
def test_only_a_successor_opens_a_session(cluster, identity, trust, is_accepted):
    agent = cluster["w1"].node.agent
    managers = (ManagerAddress("new", "m1"),)
    opened = SessionOpened("s", 5.0, agent.node, managers, trust=trust, leader_format=FORMAT)
    cluster.step("w1", FromPeer(identity, "m1", opened))
    assert agent.session_id == ("s" if is_accepted else "")


def test_an_unknown_manager_cannot_make_a_worker_consider_itself_removed(cluster):
    for _ in range(3):
        cluster.step("w1", FromPeer(NEW, "m1", SessionRefused("", "not_found", "node not found")))
        cluster.wait(10)
        assert not cluster["w1"].halted
