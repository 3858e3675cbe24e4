"""The choice of the survivor from which a swarm is recovered."""

import os

import attrs
import pytest

from pyswarm._core.node.base.history import Mark, Position
from pyswarm._core.node.formation import PeerState
from pyswarm._core.node.rescue import QuorumExists, choose_survivor
from pyswarm.errors import FailedPrecondition
from pyswarm.raft.disaster import EPOCH_BITS, succeeds, successor_epoch


def peers(**logs):
    """Return replicas with the given (term, index, epoch), of a swarm with the voters a to e."""
    return {
        id: PeerState(id, node_id=id, log_term=term, log_index=index, epoch=epoch, voters="abcde")
        for id, (term, index, epoch) in logs.items()
    }


def at(peer, leader, replaced=()):
    """Return a replica whose last entries were written by the leader with this id."""
    position = Position(peer.epoch, peer.log_index, (Mark(1, 0, leader),), replaced)
    return attrs.evolve(peer, position=position.text)


def test_a_later_term_beats_a_longer_log():
    assert choose_survivor(peers(a=(2, 90, 7), spare=(3, 50, 7), b=(3, 49, 7))) == "spare"


def test_a_refused_disk_is_neither_chosen_nor_counted():
    assert choose_survivor(peers(a=(9, 0, 7), b=(1, 5, 7), c=(1, 4, 7))) == "b"
    with pytest.raises(FailedPrecondition, match="usable"):
        choose_survivor(peers(a=(9, 0, 7)))


def test_a_majority_of_voters_is_refused_before_it_has_elected_a_leader():
    with pytest.raises(QuorumExists, match="3 of 5"):
        choose_survivor(peers(a=(1, 5, 7), b=(1, 5, 7), c=(1, 4, 7)))


def test_left_out_replicas_are_neither_chosen_nor_counted():
    later = successor_epoch(7, os.urandom)
    assert choose_survivor(peers(a=(2, 5, later), b=(9, 90, 7), c=(9, 90, 7), d=(9, 9, 7))) == "a"


def test_a_restored_replica_is_chosen_over_the_disks_that_it_has_replaced():
    old, restored = peers(a=(9, 90, 0), b=(2, 5, 1 << 62)).values()
    assert choose_survivor({"a": at(old, 1), "b": at(restored, 2, replaced=(0,))}) == "b"


def test_forked_voters_are_no_quorum_and_the_operator_chooses_between_them():
    a, b, c = peers(a=(1, 9, 7), b=(1, 9, 7), c=(2, 5, 7)).values()
    with pytest.raises(FailedPrecondition, match="at a and c have forked"):
        choose_survivor({"a": at(a, 1), "b": at(b, 1), "c": at(c, 2)})


def test_the_operator_chooses_between_two_restores_of_one_backup():
    a, b = peers(a=(9, 90, 1 << 61), b=(2, 5, 1 << 62)).values()
    with pytest.raises(FailedPrecondition, match="have forked"):
        choose_survivor({"a": at(a, 1, replaced=(0,)), "b": at(b, 2, replaced=(0,))})


@pytest.mark.parametrize("first", [0, 7, 2**EPOCH_BITS - 1])
def test_an_epoch_succeeds_its_ancestors_but_not_its_siblings(first):
    second, sibling = (successor_epoch(first, lambda n, b=b: b * n) for b in (b"a", b"b"))
    third = successor_epoch(second, lambda n: b"c" * n)
    assert succeeds(second, first) and succeeds(third, first) and third < 2**EPOCH_BITS
    assert not any(succeeds(*pair) for pair in [(first, second), (second, sibling), (0, first)])
