"""Provides the keys and the input for a clone; see :mod:`pyswarm.backups.cloning`."""

from __future__ import annotations

from pathlib import Path
from tempfile import TemporaryDirectory

from pyswarm.backups.cloning import clone_of
from pyswarm.backups.founding import Restored
from pyswarm.backups.layout import Record, StateKey
from pyswarm.backups.reader import State
from pyswarm.ca import RootCA
from pyswarm.ca.authority import initial_state
from pyswarm.env import system_entropy
from pyswarm.errors import FailedPrecondition, InvalidArgument
from pyswarm.ioutil.clock import SystemClock
from pyswarm.ioutil.shared_secret import NEW_SECRET
from pyswarm.node.snapshots import replay_log
from pyswarm.raft import Configuration, Snapshot, new_epoch
from pyswarm.runtime.backup import copy_files
from pyswarm.runtime.node_disk import open_disk
from pyswarm.runtime.object_store import BackupLocation
from pyswarm.secretstore import UnlockKey
from pyswarm.storage.errors import disk_errors


def cloned(restored: Restored) -> Restored:
    """Return a restored state as that of a new swarm."""
    root = RootCA.create(SystemClock().realtime())
    return clone_of(restored, initial_state(root, fips=restored.store.swarm.fips), system_entropy)


def check_other_secret(source: BackupLocation, target: BackupLocation) -> None:
    """Raise ``InvalidArgument`` if the replicas of a clone could prove a secret of the original."""
    if set(source.secrets) & set(target.secrets):
        raise InvalidArgument(
            "a clone needs another secret than the original, or its replicas could join that swarm",
            hint=f"give the target a new secret; {NEW_SECRET}",
        )


async def read_single_state(source: Path, target: Path, unlock_key: UnlockKey | None) -> Restored:
    """Return the state in a backup directory, as the input of :func:`cloned`. Opening a directory
    may repair it, so this reads a temporary copy on the file system of ``target``."""
    parent = next(path for path in target.parents if path.is_dir())
    with disk_errors("the state directory"), TemporaryDirectory(dir=parent) as copy:
        copy_files(source, Path(copy))
        disk, recovered = open_disk(copy, unlock_key=unlock_key)
        await disk.aclose()
    node, log = recovered.record, recovered.log
    if node is None or log is None or not (store := replay_log(log)).has_swarm:
        raise FailedPrecondition(f"{source} does not hold the state of a manager")
    term = log.hard_state.term
    record = Record(
        node_id=node.identity.node_id, addrs=(node.addr,), index=store.version, term=term
    )
    state = State(record, StateKey(b"", ""), Snapshot(store.version, term, Configuration((), 1)))
    return Restored(state, store, new_epoch(0, system_entropy), store.swarm.token_time(store.stamp))
