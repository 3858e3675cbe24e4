"""The leader's assignment of partitions: one owner, even shares, and the fewest moves."""

import pytest
from hypothesis import given, strategies as st

from pyswarm._core.node.coordination.partitions import share_out
from pyswarm.model import Lock, replace

pytestmark = pytest.mark.long


def owners(holders):
    pairs = [(partition, holder.id) for holder in holders for partition, _ in holder.owned]
    assert len(pairs) == len(dict(pairs))
    return dict(pairs)


def settle(holders, random):
    """Let the holders release their surplus in random pieces; return them and the releases."""
    holders, releases = share_out(holders, 1), 0
    while donors := [one for one in holders if one.surplus]:
        donor = random.choice(donors)
        piece = random.sample(donor.surplus, random.randint(1, len(donor.surplus)))
        owned = tuple(grant for grant in donor.owned if grant[0] not in piece)
        holders[holders.index(donor)] = replace(donor, owned=owned)
        holders, releases = share_out(holders, 1), releases + len(piece)
        assert releases < 1000
    return holders, releases


@given(
    st.integers(1, 40), st.lists(st.integers(-2, 3), max_size=8), st.randoms(use_true_random=True)
)
def test_shares_are_even_after_the_fewest_moves(count, changes, random):
    holders = []
    for step, change in enumerate(changes):
        for _ in range(min(-change, len(holders))):
            holders.remove(random.choice(holders))
        holders += [Lock(f"{step}.{n}", "orders", 10, partitions=count) for n in range(change)]
        if not holders:
            continue
        base, extra = divmod(count, len(holders))
        before = sorted((len(holder.owned) for holder in holders), reverse=True)
        fewest = sum(max(0, has - base - (rank < extra)) for rank, has in enumerate(before))
        holders, releases = settle(holders, random)
        assert sorted(owners(holders)) == list(range(count))
        assert {len(holder.owned) for holder in holders} <= {base, base + 1}
        assert releases == fewest


@given(
    st.lists(st.sets(st.integers(0, 7)), min_size=1, max_size=4), st.randoms(use_true_random=True)
)
def test_moves_come_to_an_end_whatever_the_holders_decline(declines, random):
    holders = []
    for number, declined in enumerate(declines):
        holders.append(Lock(str(number), "orders", 10, partitions=8, declined=tuple(declined)))
        holders, _ = settle(holders, random)
    assert set(owners(holders)) == set(range(8)) - set.intersection(*declines)
