"""The deny lists of a :class:`Trust` as changes to the lists that a node already has.

An autoscaled pool removes thousands of nodes, and each stays in a list for months. The changes name
the lists that they apply to by a digest, so a node notices if it has missed a revocation.
"""

from __future__ import annotations

import attrs

from pyswarm.model.encoding.shared_rows import digest_of
from pyswarm.model.session import Trust
from pyswarm.model.value import CheckedTuple
from pyswarm.model.wire import pack


def lists_digest(trust: Trust) -> int:
    """Return the digest of the deny lists, or 0 if they are empty."""
    return digest_of(pack((trust.removed, trust.demoted))) if trust.removed or trust.demoted else 0


def as_changes(old: Trust, new: Trust) -> Trust:
    """Return ``new`` with only the entries that ``old`` lacks, or whole if that would not give the
    same lists."""
    before = dict.fromkeys((*old.removed, *old.demoted))
    after = dict.fromkeys((*new.removed, *new.demoted))
    changes = attrs.evolve(
        new,
        removed=tuple([entry for entry in new.removed if entry not in before]),
        demoted=tuple([entry for entry in new.demoted if entry not in before]),
        base=lists_digest(old),
        dropped=tuple([index for index, entry in enumerate(before) if entry not in after]),
    )
    return changes if apply_changes(old, changes) == new else new


def apply_changes(old: Trust, changes: Trust) -> Trust | None:
    """Return ``changes`` with whole lists, or None if they apply to other lists than ``old``'s."""
    if not changes.base:
        return changes
    if changes.base != lists_digest(old):
        return None
    dropped, count = dict.fromkeys(changes.dropped), len(old.removed)
    removed = [entry for index, entry in enumerate(old.removed) if index not in dropped]
    demoted = [entry for index, entry in enumerate(old.demoted, count) if index not in dropped]
    return attrs.evolve(
        changes,
        removed=CheckedTuple((*removed, *changes.removed)),
        demoted=CheckedTuple((*demoted, *changes.demoted)),
        base=0,
        dropped=(),
    )
