"""Which holder is granted a partition, and which one has to give one up."""

import pytest

from pyswarm._core.node.coordination.partitions import SETTLED_US, count_in_use, share_out
from pyswarm.model import Lock, replace

NOW = 2 * SETTLED_US


def holder(owned="", declined="", surplus="", count=4, tokens=(1,) * 9):
    grants = tuple(zip(map(int, owned), tokens, strict=False))
    return Lock(
        "",
        "orders",
        9.0,
        partitions=count,
        owned=grants,
        declined=(*map(int, declined),),
        surplus=(*map(int, surplus),),
    )


def shares(*holders, is_timed=True):
    """Return "owned-surplus" for each holder."""
    named = [replace(one, id=str(number)) for number, one in enumerate(holders)]
    result = sorted(share_out(named, NOW, is_timed), key=lambda one: one.id)
    return " ".join("".join(map(str, (*dict(one.owned), "-", *one.surplus))) for one in result)


@pytest.mark.parametrize(
    ("holders", "expected"),
    [
        ([holder(), holder()], "02- 13-"),
        ([holder("0123"), holder()], "0123-01 -"),
        ([holder("012"), holder("3")], "012-0 3-"),
        ([holder("0123"), holder(), holder()], "0123-01 - -"),
        ([holder("01"), holder("2"), holder("3")], "01- 2- 3-"),
        ([holder("012345", count=6), holder(count=6), holder(count=6)], "012345-0123 - -"),
        ([holder("0123", surplus="3"), holder()], "0123-03 -"),
        ([holder("012", surplus="3"), holder("3")], "012-0 3-"),
        ([holder(declined="0"), holder("123")], "- 1230-1"),
        ([holder(declined="0")], "123-"),
        ([holder("0", declined="0123"), holder()], "0-0 123-"),
        ([holder(declined="0123")], "-"),
        ([holder("0", count=2), holder(), holder()], "0-0 - -"),
        ([holder(count=2), holder(), holder()], "- 02- 13-"),
    ],
)
def test_shares_become_even_and_nothing_has_two_owners(holders, expected):
    assert shares(*holders) == expected


@pytest.mark.parametrize(
    ("token", "is_timed", "moved"),
    [(SETTLED_US, True, 0), (SETTLED_US + 1, True, 1), (NOW - 1, False, 0), (NOW, False, 1)],
)
def test_a_recent_grant_moves_first_and_otherwise_the_oldest(token, is_timed, moved):
    assert (
        shares(holder("01", count=2, tokens=(1, token)), holder(count=2), is_timed=is_timed)
        == f"01-{moved} -"
    )


def test_plain_holders_have_no_say_in_the_count_and_the_earliest_breaks_a_tie():
    assert count_in_use([holder(count=count) for count in (0, 0, 3, 2)]) == 3
