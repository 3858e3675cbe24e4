"""A follower's reads and writes take one round trip where it and the leader are a majority."""

from __future__ import annotations

import pytest

from pyswarm.raft.message import AppendEntries, AppendReply, LeaderSynced, ReadReply, ReadRequest
from support.local_raft import LocalRaft


def write_for(cluster: LocalRaft, follower: int, command: bytes = b"x") -> None:
    """Propose on member 1, and deliver its messages to the follower, which has yet to sync."""
    cluster[1].propose(command)
    cluster[1].allow_early_commit(follower)
    cluster.settle(1)
    cluster.deliver(follower)


def led(voters: int = 3, learners: int = 0) -> LocalRaft:
    cluster = LocalRaft(voters, learners=learners)
    cluster.elect(1)
    return cluster


def test_a_follower_commits_once_both_disks_have_the_entry() -> None:
    cluster = led()
    write_for(cluster, 2)
    cluster.process_ready(2)
    assert cluster.nodes[2].commands == []
    cluster.sync(2)
    cluster.settle(2)
    assert (cluster.nodes[1].commands, cluster.nodes[2].commands) == ([], [b"x"])


def test_the_announcement_replaces_the_notice_of_the_commit() -> None:
    cluster, sent = led(), []
    cluster.on_ready = lambda id, ready: sent.extend(m for m in ready.messages if m.to == 2)
    write_for(cluster, 2)
    cluster.stabilize()
    assert [type(message) for message in sent] == [AppendEntries, LeaderSynced]


def test_a_heartbeat_makes_up_for_a_lost_announcement() -> None:
    cluster = led()
    cluster[1].propose(b"x")
    cluster[1].allow_early_commit(2)
    cluster.settle(1)
    assert cluster.drop(choose=lambda message: type(message) is LeaderSynced)
    cluster.tick_all(3)
    assert cluster.nodes[2].commands == [b"x"]


@pytest.mark.parametrize(("voters", "learners"), [(4, 0), (5, 0), (3, 1)])
def test_two_members_that_are_no_majority_take_the_usual_way(voters: int, learners: int) -> None:
    cluster, last = led(voters, learners), voters + learners
    write_for(cluster, last)
    cluster[last].read_index("read")
    cluster.stabilize(1, last)
    assert cluster.nodes[last].commands == cluster.nodes[last].reads == []
    cluster.stabilize()
    assert cluster.nodes[last].commands == [b"x"] and cluster.nodes[last].reads


def test_a_read_waits_for_an_entry_that_a_follower_may_have_committed() -> None:
    cluster = led()
    write_for(cluster, 2)
    cluster[1].read_index("read")
    for _ in range(3):
        for id in cluster.up:
            cluster.settle(id)
        cluster.deliver(choose=lambda message: type(message) is not AppendReply)
    assert cluster.nodes[1].reads == []
    cluster.stabilize()
    assert cluster.nodes[1].reads == [("read", cluster[1].last_index)]


def test_a_read_is_aborted_if_its_announced_entry_is_replaced() -> None:
    cluster = led()
    cluster[1].propose(b"first")
    cluster[1].propose(b"second")
    cluster[1].allow_early_commit(2)
    cluster.settle(1)
    cluster.drop()
    cluster[3].read_index("read")
    cluster.stabilize()
    cluster.isolate(1)
    cluster.elect(2)
    assert cluster.nodes[3].aborted_reads == ["read"]


def test_a_followers_read_takes_two_messages() -> None:
    cluster, sent = led(), []
    cluster.on_ready = lambda id, ready: sent.extend(ready.messages)
    cluster[2].read_index("read")
    cluster.stabilize()
    assert [type(message) for message in sent] == [ReadRequest, ReadReply]
    assert cluster.nodes[2].reads == [("read", cluster[1].commit_index)]


def test_a_deposed_leader_answers_no_read_of_a_follower_that_has_voted_since() -> None:
    cluster = led()
    cluster.isolate(1)
    cluster.elect(3)
    cluster.propose(3, b"x")
    cluster.heal()
    cluster[1].step(ReadRequest(1, 2, cluster[2].term, cluster[2].epoch, 1))
    cluster.settle(1)
    assert not [message for message in cluster.messages if type(message) is ReadReply]
