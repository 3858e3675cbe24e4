"""Starts a :class:`~pyswarm.raftnode.RaftNode`, with empty storage or from its disk.

A group that has lost its majority permanently continues from one member's disk, as a group of one.
The entry that records this is on disk before that member sends anything: see ``raft/disaster.py``
for what is kept, and why.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from pyswarm._base.env import Rng, system_entropy
from pyswarm.errors import InvalidArgument, MachineFailed
from pyswarm.raft import (
    Configuration,
    HardState,
    Member,
    MemberID,
    RaftConfig,
    Replica,
    force_new_cluster,
    new_epoch,
)
from pyswarm.raftnode.addresses import check_wildcards, is_wildcard
from pyswarm.raftnode.diskstate import DiskState
from pyswarm.raftnode.statemachine import AnyStateMachine, restore_snapshot
from pyswarm.storage.protocol import Batch, Recovered


def restored_replica(
    config: RaftConfig, rng: Rng, recovered: Recovered, machine: AnyStateMachine | DiskState
) -> Replica:
    """Return the replica of a restarted member, and restore its state machine."""
    if recovered.snapshot is not None:
        try:
            if isinstance(machine, DiskState):
                machine.restore(recovered.snapshot)
            else:
                for _ in restore_snapshot(machine, recovered.snapshot.chunks):
                    pass  # no peer waits for this member yet, so all slices are restored at once
        except MachineFailed as failure:
            assert failure.__cause__ is not None
            failure.__cause__.add_note(failure.message)
            raise failure.__cause__ from None
    return Replica(
        config,
        rng,
        hard_state=recovered.hard_state,
        snapshot=recovered.snapshot,
        entries=recovered.entries,
        counts_starts=True,
    )


def new_replica(
    config: RaftConfig, rng: Rng, founders: Mapping[MemberID, str], epoch: int
) -> Replica:
    """Return the replica of a founder, or of a joining member, which knows only the group's epoch.
    Raises ``InvalidArgument``."""
    if not founders:
        return Replica(config, rng, hard_state=HardState(epoch=epoch), counts_starts=True)
    if config.id not in founders:
        raise InvalidArgument(f"raft: member {config.id} is not among the founders")
    check_wildcards({f"member {id}": address for id, address in founders.items()})
    members = tuple(Member(id, True, founders[id].encode()) for id in sorted(founders))
    configuration = Configuration(members, max(founders) + 1, epoch)
    return Replica(config, rng, bootstrap=configuration, counts_starts=True)


def force_single_member(
    id: MemberID, stored: Recovered, address: str, disk: DiskState | None
) -> tuple[Recovered, Batch]:
    """Return the disk's contents after this member is forced into a single-member group, and the
    batch that writes them. Raises ``FailedPrecondition`` if the disk is empty."""
    found = stored if disk is None else disk.rebase(stored)
    forced = force_new_cluster(
        id,
        found.hard_state,
        found.snapshot,
        found.entries,
        epoch=new_epoch(found.hard_state.epoch, system_entropy),
        context=None if is_wildcard(address) else address.encode(),
    )
    entries = (*found.entries, *forced.entries)
    after = attrs.evolve(found, hard_state=forced.hard_state, entries=entries)
    checkpoint = None if found is stored else found.snapshot
    return after, Batch(forced.hard_state, forced.entries, checkpoint)
