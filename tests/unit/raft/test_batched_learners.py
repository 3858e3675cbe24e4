"""With ``batch_learners``, a learner costs even a busy leader one append per heartbeat."""

from __future__ import annotations

from pyswarm.raft.message import AppendEntries, Message
from support.local_raft import LocalRaft

LEARNER = 4


def busy_group() -> tuple[LocalRaft, list[Message]]:
    """Return a group that has just sent its learner a batch, and the later messages to it."""
    cluster = LocalRaft(3, learners=1, batch_learners=True)
    cluster.elect(1)
    cluster.tick_all(6)
    write(cluster, b"first")
    assert cluster.nodes[LEARNER].commands == [b"first"]  # an idle group delays nothing
    sent: list[Message] = []
    cluster.on_ready = lambda _, ready: sent.extend(m for m in ready.messages if m.to == LEARNER)
    return cluster, sent


def write(cluster: LocalRaft, command: bytes) -> None:
    cluster[1].propose(command)
    cluster.stabilize()


def test_writes_and_reads_between_heartbeats_cost_a_learner_one_append() -> None:
    cluster, sent = busy_group()
    for number in range(20):
        write(cluster, b"%d" % number)
        cluster[1].read_index(number)
        cluster.stabilize()
    assert len(cluster.nodes[1].reads) == 20 and not sent
    cluster.tick_all(3)
    assert sum(isinstance(one, AppendEntries) for one in sent) == 1
    assert cluster.nodes[LEARNER].commands == cluster.nodes[1].commands


def test_a_learner_that_reads_does_not_wait_for_its_batch() -> None:
    cluster, _ = busy_group()
    write(cluster, b"second")
    cluster[LEARNER].read_index("read")
    cluster.stabilize()
    assert [ctx for ctx, _ in cluster.nodes[LEARNER].reads] == ["read"]
    assert cluster.nodes[LEARNER].commands[-1] == b"second"


def test_an_expedited_learner_is_batched_again_later() -> None:
    cluster, _ = busy_group()
    cluster[1].expedite(LEARNER)
    write(cluster, b"prompt")
    assert cluster.nodes[LEARNER].commands[-1] == b"prompt"
    cluster.tick_all(7)
    write(cluster, b"batch")
    write(cluster, b"held")
    assert cluster.nodes[LEARNER].commands[-1] == b"batch"
