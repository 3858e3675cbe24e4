"""Positions in a swarm's history are compared by the marks of its leaders."""

import pytest

from pyswarm._core.node.base.history import Mark, Position, Relation, compare, has_branched_off

FIRST, SECOND = Mark(1, 1000, 0xA), Mark(15, 2000, 0xB)
REAL = Position(0, 20, (FIRST, SECOND))


def copy(after: int, began_at: int = 3000) -> Position:
    return Position(0, 30, (FIRST, Mark(after, began_at, 0xC)))


@pytest.mark.parametrize(
    ("position", "relation"),
    [
        (REAL, Relation.SAME),
        (Position(0, 15, (FIRST,)), Relation.ANCESTOR),
        (REAL.up_to(16), Relation.ANCESTOR),
        (Position(0, 21, (SECOND,)), Relation.DESCENDANT),
        (Position(0, 16, (FIRST,)), Relation.FORKED),
        (copy(15), Relation.FORKED),
        (Position(0, 99, (Mark(50, 9000, 0xD),)), Relation.UNKNOWN),
        (Position(7, 20, REAL.marks), Relation.UNKNOWN),
        (Position(), Relation.UNKNOWN),
    ],
)
def test_positions_are_related_by_their_leaders(position, relation) -> None:
    assert compare(Position.parse(position.text), REAL) is relation


@pytest.mark.parametrize(
    ("other", "yields"),
    [(copy(10), True), (copy(15), True), (copy(16), False), (copy(10, began_at=1500), False)],
)
def test_only_a_history_that_left_earlier_in_the_log_and_later_in_time_is_the_copy(other, yields):
    assert (has_branched_off(other, REAL), has_branched_off(REAL, other)) == (yields, False)


@pytest.mark.parametrize("text", ["", "0 1", "0 1 2.3", "0 1 a.b.x", "0 1 1.2.3.4"])
def test_a_malformed_position_is_unknown(text) -> None:
    assert Position.parse(text) == Position()
