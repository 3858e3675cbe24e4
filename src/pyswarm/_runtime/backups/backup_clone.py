"""Provides the keys and the input for a clone; see :mod:`pyswarm._core.backups.cloning`."""

from pathlib import Path

from pyswarm._base.env import system_entropy
from pyswarm._core.backups import history
from pyswarm._core.backups.cloning import clone_of
from pyswarm._core.backups.founding import Restored
from pyswarm._core.backups.layout import Record, StateKey, owner_name
from pyswarm._core.backups.reader import State
from pyswarm._core.backups.requests import retrying
from pyswarm._core.node.formation import has_data
from pyswarm._core.node.snapshots import replay_log
from pyswarm._core.store import Store
from pyswarm._io.clock import SystemClock
from pyswarm._io.host.paths import is_dir
from pyswarm._io.host.temporary import scratch_directory
from pyswarm._io.net.addresses import HostPort, bind_tcp
from pyswarm._io.net.shared_secret import NEW_SECRET
from pyswarm._runtime.backups.backup import copy_files
from pyswarm._runtime.backups.backup_restore import new_reader
from pyswarm._runtime.backups.object_store import BackupLocation
from pyswarm._runtime.node_disk import open_disk
from pyswarm.ca import RootCA
from pyswarm.ca.authority import initial_state
from pyswarm.errors import FailedPrecondition, InvalidArgument
from pyswarm.raft import Snapshot, latest_configuration, new_epoch
from pyswarm.secretstore import UnlockKey
from pyswarm.storage.errors import disk_errors

LOOPBACK = "127.0.0.1"


def cloned(restored: Restored) -> Restored:
    """Return a restored state as that of a new swarm."""
    root = RootCA.create(SystemClock().realtime())
    return clone_of(restored, initial_state(root, fips=restored.store.swarm.fips), system_entropy)


async def check_other_secret(source: BackupLocation, target: BackupLocation) -> None:
    """Raise ``InvalidArgument`` if a clone would get a present or retired secret of the original.
    Its replicas could join that swarm with the former, and others may know the latter."""
    is_shared = bool(set(source.secrets) & set(target.secrets))
    has_used = history.has_used(new_reader(source, None), new_reader(target, None).codec)
    if is_shared or await source.run(retrying(has_used)):
        raise InvalidArgument(
            "a clone needs another secret than those that the original has or had",
            hint="pass BackupPolicy(location, secret=…) as the target, or set $PYSWARM_NEW_SECRET "
            f"for `pyswarm restore`; {NEW_SECRET}",
        )


def unused_address(original: Store) -> str:
    """Return a free loopback address for a clone's manager. At the address of one of the original's
    nodes, a clone on the same host would keep that node from starting."""
    taken = {node.addr.rpartition(":")[2] for node in original.nodes()}
    while True:
        with bind_tcp(HostPort(LOOPBACK, 0)) as probe:
            if str(port := probe.getsockname()[1]) not in taken:
                return str(HostPort(LOOPBACK, port))


async def read_single_state(
    source: Path, target: Path | None, unlock_key: UnlockKey | None
) -> Restored:
    """Return the state in a backup directory. Opening a directory may repair it, so this reads a
    temporary copy, on the file system of ``target`` if there is one."""
    parent = target and next(path for path in target.parents if is_dir(path))
    with disk_errors("the state directory"), scratch_directory(parent) as copy:
        copy_files(source, copy)
        disk, recovered = open_disk(copy, unlock_key=unlock_key)
        await disk.aclose()
    node, log = recovered.record, recovered.log
    if node is None or log is None or not (store := replay_log(log)).has_swarm:
        raise FailedPrecondition(f"{source} does not hold the state of a manager")
    swarm, term, epoch = store.swarm, log.hard_state.term, log.hard_state.epoch
    record = Record(
        node_id=node.identity.node_id,
        addrs=(node.addr,),
        time=store.stamp,
        index=store.version,
        term=term,
        has_data=has_data(store),
    )
    header = Snapshot(store.version, term, latest_configuration(log.snapshot, log.entries))
    state, owners = State(record, StateKey(b"", ""), header), (owner_name(swarm.id, epoch),)
    token_time = swarm.token_time(store.stamp)
    return Restored(state, store, new_epoch(epoch, system_entropy), token_time, owners)
