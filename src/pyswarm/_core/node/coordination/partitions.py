"""Shares out partitions among the holders of a lock.

The processes that share partitions all hold one lock, like a semaphore, and each holder's ``Lock``
lists the partitions that it owns. The leader grants a partition only while nobody owns it. To move
one, it marks the partition as the owner's *surplus*, and grants it again once the owner has
released it or has lost its lease.

A holder *declines* a partition for a while after its function has failed. Such partitions go to any
other holder, and are left out of the balance, so that they do not push healthy ones around. A
holder that declines all partitions, as one that is stopping does, takes no part in the balance.
"""

from collections import Counter
from collections.abc import Sequence
from heapq import heapify, heappop, heappush

from pyswarm.model import Lock, replace

SETTLED_US = 15_000_000
"""An owner first gives up what it was granted within this many microseconds, since little work is
lost that way. After that it gives up its oldest partitions, so that a partition which has found a
working process does not return to the one where it failed."""


def count_in_use(holders: Sequence[Lock]) -> int:
    """Return the number of partitions that most holders have asked for. A tie goes to the number of
    the earliest holder."""
    votes = Counter(holder.partitions for holder in holders if holder.partitions)
    return max(votes, key=votes.__getitem__, default=0)


def share_out(holders: Sequence[Lock], token: int, is_timed: bool = True) -> list[Lock]:
    """Return the holders with their new grants, which get ``token``, and with their surplus.

    ``is_timed`` is false while the time of tokens stands still. They then do not tell the age of a
    grant, so only those of this turn count as recent.
    """
    count = count_in_use(holders)

    def takes_part(holder: Lock) -> bool:
        return holder.partitions == count and len(holder.declined) < count

    members = [holder for holder in holders if takes_part(holder)]
    others = [holder for holder in holders if not takes_part(holder)]
    # Two counts divide the work differently, so their partitions must never run at the same time.
    if not any(holder.owned for holder in others if holder.partitions != count):
        taken = {partition for holder in holders for partition, _ in holder.owned}
        members = _with_grants(members, [one for one in range(count) if one not in taken], token)
    retiring = [replace(one, surplus=tuple(sorted(dict(one.owned)))) for one in others]
    settled = token - (SETTLED_US if is_timed else 1)
    return [*_with_surplus(members, settled), *retiring]


def _with_grants(members: list[Lock], free: list[int], token: int) -> list[Lock]:
    """Grant each free partition to the member with the fewest, among those that accept it."""
    declined = [frozenset(member.declined) for member in members]
    grants: list[list[tuple[int, int]]] = [[] for _ in members]
    loads = [(len(one.owned) + len(one.declined), index) for index, one in enumerate(members)]
    heapify(loads)
    for partition in free:
        popped = []
        while loads:
            load, index = heappop(loads)
            accepts = partition not in declined[index]
            popped.append((load + accepts, index))
            if accepts:
                grants[index].append((partition, token))
                break
        for entry in popped:
            heappush(loads, entry)
    return [
        replace(member, owned=(*member.owned, *granted)) if granted else member
        for member, granted in zip(members, grants, strict=True)
    ]


def _with_surplus(members: list[Lock], settled: int) -> list[Lock]:
    """Mark the fewest partitions whose moves make the shares differ by at most one."""
    failing = {partition for member in members for partition in member.declined}
    healthy = [[grant for grant in one.owned if grant[0] not in failing] for one in members]
    kept = [len(grants) for grants in healthy]
    loads = [len(one.owned) + len(one.declined) for one in members]
    while members and max(kept) - min(loads) > 1:
        donor, receiver = kept.index(max(kept)), loads.index(min(loads))
        kept[donor] -= 1
        loads[donor] -= 1
        loads[receiver] += 1
    return [
        replace(member, surplus=_choose(grants, len(grants) - keep, member.surplus, settled))
        for member, grants, keep in zip(members, healthy, kept, strict=True)
    ]


def _choose(
    grants: list[tuple[int, int]], number: int, marked: tuple[int, ...], settled: int
) -> tuple[int, ...]:
    """Return the ``number`` partitions to give up. Those that are ``marked`` may be stopping
    already, so they come first. Grants with a token above ``settled`` are recent."""
    if not number:
        return ()
    recent = [one for one, granted in reversed(grants) if granted > settled]
    eligible = dict(grants)
    order = dict.fromkeys([*(one for one in marked if one in eligible), *recent, *eligible])
    return tuple(sorted([*order][:number]))
