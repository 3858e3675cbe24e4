"""Disaster recovery: a new cluster from one member's disk or backup, once the majority is lost.

All entries of the log are kept. One disk does not show which of the last entries were committed,
and losing an acknowledged entry would be worse than keeping an unacknowledged entry. The new
cluster has a new epoch, so it ignores messages from members of the old cluster, and its member ids
begin far above any id that the old cluster may have assigned.
"""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from pyswarm._base.env import Entropy
from pyswarm.errors import ContractViolation, FailedPrecondition
from pyswarm.raft.configuration import (
    FORCED_ID_STEP,
    Configuration,
    Member,
    decode_configuration,
    encode_configuration,
)
from pyswarm.raft.entry import Entry, EntryKind, HardState, MemberID
from pyswarm.raft.log import surviving_entries
from pyswarm.raft.snapshot import Snapshot

EPOCH_BITS = 63  # the epoch stays positive when stored as a signed 64-bit number
RANDOM_BITS = 32  # the part of a successor's epoch that tells concurrent recoveries apart
GENERATIONS = 1 << (EPOCH_BITS - RANDOM_BITS)
# A random epoch falls within this distance with a probability of about 1 in 30 million.
GENERATIONS_APART_MAX = 64


@attrs.frozen
class ForcedCluster:
    """The state to write to the disk before the member is started again."""

    hard_state: HardState
    entries: tuple[Entry, ...]
    """To be appended: one MEMBERSHIP entry with this member alone."""
    configuration: Configuration


def new_epoch(old: int, entropy: Entropy) -> int:
    """Return a random cluster epoch other than ``old``. Two clusters recovered from the same backup
    thus ignore each other's messages, too."""
    while True:
        epoch = int.from_bytes(entropy(8), "big") >> (64 - EPOCH_BITS)
        if epoch not in (0, old):
            return epoch


def successor_epoch(old: int, entropy: Entropy) -> int:
    """Return an epoch that :func:`succeeds` ``old``. Its upper bits are a generation counter, one
    higher than in ``old``, and its lower bits are random."""
    generation = ((old >> RANDOM_BITS) + 1) % GENERATIONS
    return generation << RANDOM_BITS | int.from_bytes(entropy(RANDOM_BITS // 8), "big")


def succeeds(epoch: int, old: int) -> bool:
    """Return whether ``epoch`` was derived from ``old`` by one or more calls of
    :func:`successor_epoch`. 0 stands for an unknown epoch, which succeeds none."""
    apart = ((epoch >> RANDOM_BITS) - (old >> RANDOM_BITS)) % GENERATIONS
    return epoch != 0 and 0 < apart <= GENERATIONS_APART_MAX


def latest_configuration(snapshot: Snapshot | None, entries: Sequence[Entry]) -> Configuration:
    """Return the configuration in effect on a disk with this content."""
    entries = surviving_entries(snapshot, entries)
    after = snapshot.index if snapshot else 0
    for entry in reversed(entries):
        if entry.kind == EntryKind.MEMBERSHIP and entry.index > after:
            return decode_configuration(entry.data)
    return snapshot.configuration if snapshot else Configuration()


def force_new_cluster(
    id: MemberID,
    hard_state: HardState,
    snapshot: Snapshot | None,
    entries: Sequence[Entry],
    *,
    epoch: int,
    context: bytes | None = None,
) -> ForcedCluster:
    """Make ``id`` the only member, under the freshly drawn ``epoch``.

    If ``context`` is given, it replaces the member's current context. Raises ``FailedPrecondition``
    if the disk is empty.
    """
    if epoch == hard_state.epoch:
        raise ContractViolation("raft: a new cluster needs a new epoch")
    before = latest_configuration(snapshot, entries)
    if not before.members:
        raise FailedPrecondition("raft: cannot force a new cluster, because this disk has no state")
    kept = surviving_entries(snapshot, entries)
    last = kept[-1].index if kept else 0
    last = max(last, snapshot.index if snapshot else 0)
    member = before.get(id)
    if context is None:
        context = member.context if member else b""
    next_member_id = max(before.next_member_id, id + 1) + FORCED_ID_STEP
    configuration = Configuration((Member(id, True, context),), next_member_id, epoch)
    term = hard_state.term + 1
    entry = Entry(last + 1, term, EntryKind.MEMBERSHIP, encode_configuration(configuration))
    return ForcedCluster(HardState(term, None, epoch), (entry,), configuration)
