"""Restarts a node from a locked disk, after a lost quorum, or from a backup.

When most managers are lost permanently, the others cannot elect a leader, so no request succeeds;
the tasks keep running. ``force_new_cluster`` turns one manager's log into the log of a swarm in
which it is the only manager. The new swarm keeps everything on that manager's disk: objects,
tokens, secrets, and the workers with their tasks. The workers find the manager at the address that
they already know. The swarm's new epoch excludes the old managers, which must not be started from
their old directories again.
"""

from __future__ import annotations

import os
from pathlib import Path

import attrs

from pyswarm._core.node import RecoveredLog
from pyswarm._core.node.members.membership import member_context
from pyswarm._io.clock import loop_entropy
from pyswarm._io.host.paths import exists
from pyswarm._runtime.backups.backup import MANIFEST_FILE
from pyswarm._runtime.node_disk import Disk, RecoveredState
from pyswarm.errors import FailedPrecondition, InvalidArgument
from pyswarm.model.rules.stored_texts import NOT_A_MANAGER
from pyswarm.raft import force_new_cluster, latest_configuration, new_epoch
from pyswarm.secretstore import UnlockKey
from pyswarm.storage.errors import read_errors


@attrs.frozen
class ReopenOptions:
    """The options for restarting a node."""

    unlock_key: UnlockKey | None = None
    force_new_cluster: bool = False


def resuming(unlock_key: str | UnlockKey | None, force_new_cluster: bool = False) -> ReopenOptions:
    """Validate and return the options. Raises ``InvalidUnlockKey``."""
    if isinstance(unlock_key, str):
        unlock_key = UnlockKey.parse(unlock_key)
    elif not isinstance(unlock_key, UnlockKey | None):
        raise InvalidArgument("the unlock key must be a string: SWMKEY-1-…")
    return ReopenOptions(unlock_key, force_new_cluster)


def check_not_backup(state_dir: object) -> None:
    """Raise ``FailedPrecondition`` if the directory is a backup.

    A backup is older than its node. If it were started in the node's place, it would contradict the
    votes and acknowledgements that the node has sent since.
    """
    if not isinstance(state_dir, (str, os.PathLike)):
        return
    with read_errors():
        is_backup = exists(Path(state_dir) / MANIFEST_FILE)
    if is_backup:
        raise FailedPrecondition(
            f"{os.fspath(state_dir)} is a backup",
            hint="`pyswarm restore` converts it to a state directory",
        )


def is_newly_restored(recovered: RecoveredState) -> bool:
    """Return whether a disk is the only manager of a new epoch, and has never led it. No node
    depends on its address yet."""
    log = recovered.log
    if log is None or not log.hard_state.epoch or log.hard_state.vote is not None:
        return False
    members = latest_configuration(log.snapshot, log.entries).members
    return [member.id for member in members] == [log.member_id]


async def make_new_cluster(
    disk: Disk, recovered: RecoveredState, addr: str, epoch: int = 0
) -> RecoveredState:
    """Make the node's log the start of a new swarm, by default with a random ``epoch``. The change
    is on disk when this returns.

    Raises ``FailedPrecondition`` on a worker, and the errors of the disk.
    """
    record, log = recovered.record, recovered.log
    if record is None or log is None or not record.member_id:
        raise FailedPrecondition(NOT_A_MANAGER)
    forced = force_new_cluster(
        record.member_id,
        log.hard_state,
        log.snapshot,
        log.entries,
        epoch=epoch or new_epoch(log.hard_state.epoch, loop_entropy),
        context=member_context(record.identity.node_id, addr),
    )
    await disk.write_now(forced.hard_state, forced.entries)
    entries = (*log.entries, *forced.entries)
    forced_log = RecoveredLog(record.member_id, forced.hard_state, log.snapshot, entries)
    record = attrs.evolve(record, addr=addr, epoch=forced.hard_state.epoch, managers=())
    return attrs.evolve(recovered, record=record, log=forced_log)
