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


def shared_out(*holders, is_timed=True):
    named = [replace(one, id=str(number)) for number, one in enumerate(holders)]
    return sorted(share_out(named, NOW, is_timed), key=lambda one: one.id)


def owned(*holders):
    """Return the partitions that each holder owns afterwards, as a string of digits."""
    return ["".join(map(str, dict(one.owned))) for one in shared_out(*holders)]


def to_give_up(*holders, **options):
    return ["".join(map(str, one.surplus)) for one in shared_out(*holders, **options)]


def test_free_partitions_are_dealt_out_in_turn():
    assert owned(holder(), holder()) == ["02", "13"]
    assert to_give_up(holder(), holder()) == ["", ""]


def test_a_partition_stays_with_its_owner_until_that_has_given_it_up():
    assert owned(holder("0123"), holder()) == ["0123", ""]


@pytest.mark.parametrize(
    ("holders", "expected"),
    [
        ([holder("0123"), holder()], ["01", ""]),
        ([holder("012"), holder("3")], ["0", ""]),
        ([holder("0123"), holder(), holder()], ["01", "", ""]),
        ([holder("01"), holder("2"), holder("3")], ["", "", ""]),
        ([holder("012345", count=6), holder(count=6), holder(count=6)], ["0123", "", ""]),
    ],
)
def test_a_holder_gives_up_what_exceeds_an_even_share(holders, expected):
    assert to_give_up(*holders) == expected


def test_a_partition_that_is_being_given_up_counts_until_it_has_moved():
    assert to_give_up(holder("0123", surplus="3"), holder()) == ["03", ""]
    assert to_give_up(holder("012", surplus="3"), holder("3")) == ["0", ""]


def test_a_holder_never_gets_a_partition_that_it_has_declined():
    assert owned(holder(declined="0")) == ["123"]
    assert owned(holder(declined="0123")) == [""]


def test_a_holder_that_declines_a_partition_is_owed_another():
    holders = holder(declined="0"), holder("123")
    assert owned(*holders) == ["", "1230"]
    assert to_give_up(*holders) == ["", "1"]


def test_a_holder_that_declines_everything_gives_up_what_it_has():
    holders = holder("0", declined="0123"), holder()
    assert owned(*holders) == ["0", "123"]
    assert to_give_up(*holders) == ["0", ""]


def test_a_new_count_applies_once_no_partition_of_the_old_count_is_owned():
    holders = holder("0", count=2), holder(), holder()
    assert owned(*holders) == to_give_up(*holders) == ["0", "", ""]
    assert owned(holder(count=2), holder(), holder()) == ["", "02", "13"]


@pytest.mark.parametrize(
    ("token", "is_timed", "moved"),
    [
        (SETTLED_US, True, "0"),
        (SETTLED_US + 1, True, "1"),
        (NOW - 1, False, "0"),
        (NOW, False, "1"),
    ],
)
def test_a_recent_grant_moves_first_and_otherwise_the_oldest(token, is_timed, moved):
    holders = holder("01", count=2, tokens=(1, token)), holder(count=2)
    assert to_give_up(*holders, is_timed=is_timed) == [moved, ""]


def test_plain_holders_have_no_say_in_the_count_and_the_earliest_breaks_a_tie():
    assert count_in_use([holder(count=count) for count in (0, 0, 3, 2)]) == 3
