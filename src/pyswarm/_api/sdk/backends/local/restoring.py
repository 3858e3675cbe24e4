"""``pyswarm.restore``, and the inspection of a continuous backup."""

from __future__ import annotations

import os
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import attrs
import trio

from pyswarm._api.sdk.backends.local import backup
from pyswarm._base.env import Rng, system_entropy
from pyswarm._core.backups import history, layout
from pyswarm._core.backups.copying import write_copy
from pyswarm._core.backups.founding import Restored
from pyswarm._core.backups.policy import BackupPolicy, check_not_mangled
from pyswarm._core.backups.reader import Reader
from pyswarm._core.backups.requests import retrying
from pyswarm._io.host.paths import exists, is_dir
from pyswarm._io.host.platforms import require_unix
from pyswarm._io.net.addresses import is_ip, split
from pyswarm._io.observe import log_event
from pyswarm._runtime.backups.backup import MANIFEST_FILE, read_manifest
from pyswarm._runtime.backups.backup_clone import (
    check_other_secret,
    cloned,
    read_single_state,
    unused_address,
)
from pyswarm._runtime.backups.backup_restore import new_reader
from pyswarm._runtime.backups.object_store import BackupLocation, as_policy
from pyswarm._runtime.expired_root import with_valid_root
from pyswarm._runtime.location import certify_restored, save_given_address
from pyswarm._runtime.node_disk import open_disk
from pyswarm._runtime.recovery import resuming
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model import NodeDescription
from pyswarm.model.strings import trimmed
from pyswarm.secretstore import UnlockKey
from pyswarm.storage.staging import new_path, staged_directory

Place = BackupPolicy | str | os.PathLike[str]


class Progress:
    """Is told how a restore or a verification advances. This base class ignores it."""

    def advance(self, activity: str, done: int = 0, total: int = 0, unit: str = "") -> None:
        """Note how much of an activity is done. The total is 0 if it is unknown."""

    def retry(self, cause: str) -> None:
        """Note why a request is being repeated, or "" once one has succeeded."""


SILENT = Progress()


@attrs.frozen
class Restoration:
    """The outcome of a restore."""

    node_id: str
    """The id of the restored manager, or "" for a backup location."""
    time: datetime | None
    warning: str = ""
    """Why the state may not be the one that was asked for."""
    revived: str = ""
    """A warning that later revocations could not be carried over."""


def restore(
    source: BackupPolicy | str | os.PathLike[str],
    target: BackupPolicy | str | os.PathLike[str],
    *,
    secret: str | Sequence[str] | None = None,
    at: datetime | None = None,
    unlock_key: str | Sequence[str] | None = None,
    advertise_addr: str | None = None,
    clone: bool = False,
) -> datetime | None:
    """Restore a backup to a new state directory, or to a new backup location. This call blocks.

    ``source`` is the location of a continuous backup, or a directory that ``cluster.backup()``
    wrote. A continuous backup needs its ``secret``, and can be restored as it was ``at`` an earlier
    time, which must have a time zone. Credentials, nodes, tokens and keys that were revoked since
    then stay revoked. With autolock, ``unlock_key`` is the latest key, or a list of that key and
    the one that was valid at that time.

    A path as ``target`` becomes the state directory of the swarm's only manager, which advertises
    ``advertise_addr`` or else its host's address. A URL or a ``BackupPolicy`` becomes a backup
    location, from which replicas without state start; it needs a ``secret`` too. The source is
    never changed. Repeating a copy to a location succeeds, unless the state differs or a swarm has
    started from that copy.

    With ``clone``, the result is a swarm of its own, with a new id, new keys, no other nodes, and
    autolock off. It still contains the application's secrets. A backup location as ``target`` must
    be a ``BackupPolicy`` with another secret. A directory gets a free loopback port, unless
    ``advertise_addr`` is given.

    Returns the time of the restored state, or None for a plain copy of a state directory. If the
    backup lacks the state at ``at``, the one before it is restored and ``backup.gap`` is logged.
    ``backup.revived`` is logged if the latest state is damaged, so that revocations are unknown.

    Raises ``AlreadyExists`` for a target that is in use, ``NotFound`` if there is no state for that
    time, ``WrongSecret`` if the secret does not open the backup, ``Locked`` if the unlock key is
    needed, ``Unavailable`` if a location cannot be reached, and ``DamagedBackup`` or ``NotABackup``
    for a source that cannot be restored.
    """
    texts: Any = unlock_key if isinstance(unlock_key, list | tuple) else [unlock_key]
    keys = [key for text in texts if (key := resuming(text).unlock_key) is not None]
    job = partial(restore_any, source, target, secret, at, keys, advertise_addr, clone=clone)
    if trio.lowlevel.in_trio_run():
        with ThreadPoolExecutor(1) as thread:
            done = thread.submit(trio.run, job).result()
    else:
        done = trio.run(job)
    if done.warning:
        log_event(done.node_id, "backup.gap", "warning", {"reason": done.warning})
    if done.revived:
        log_event(done.node_id, "backup.revived", "warning", {"reason": done.revived})
    return done.time


def is_location(place: Place) -> bool:
    """Return whether a source or target can only be the location of a continuous backup."""
    return isinstance(place, BackupPolicy) or (isinstance(place, str) and "://" in place)


def is_continuous(source: Place) -> bool:
    """Return whether a source is a continuous backup, rather than a copy of a state directory."""
    if isinstance(source, BackupPolicy) or is_location(source):
        return True
    return any(is_dir(Path(source, folder)) for folder in (layout.LOG, layout.SNAPSHOTS))


async def restore_any(
    source: Place,
    target: Place,
    secret: str | Sequence[str] | None,
    at: datetime | None,
    unlock_keys: Sequence[UnlockKey],
    advertise_addr: str | None,
    *,
    clone: bool = False,
    progress: Progress = SILENT,
) -> Restoration:
    """Do the work of :func:`restore`."""
    require_unix("restoring a backup")
    if not all(isinstance(place, BackupPolicy | str | os.PathLike) for place in (source, target)):
        raise InvalidArgument("the source and the target must each be a URL, a path or a policy")
    for place in source, target:
        if not isinstance(place, BackupPolicy) and not is_location(place):
            check_not_mangled(os.fspath(place))
    if at is not None and (not isinstance(at, datetime) or at.utcoffset() is None):
        raise InvalidArgument(f"at must be a datetime with a time zone, not {shown(at)}")
    if advertise_addr is not None and is_location(target):
        raise InvalidArgument("advertise_addr applies only to a state directory")
    if not is_continuous(source):
        assert not isinstance(source, BackupPolicy)
        backup.check_source(Path(source))
        if at is not None or len(unlock_keys) > 1:
            raise InvalidArgument(
                f"{os.fspath(source)} holds a single state",
                hint="earlier times, and their unlock keys, need a continuous backup",
            )
        unlock_key = unlock_keys[0] if unlock_keys else None
        if isinstance(target, BackupPolicy) or is_location(target):
            copy, node_id = BackupLocation(as_policy(target, None if clone else secret)), ""
            restored = await read_single_state(Path(source), None, unlock_key)
            await _upload(restored, copy, clone, progress)
        elif clone:
            state_dir = new_path(target, "state_dir")
            restored = await read_single_state(Path(source), state_dir, unlock_key)
            node_id = await _write_directory(restored, state_dir, trimmed(advertise_addr), clone)
        else:
            node_id = await backup.restore(
                Path(source), Path(target), unlock_key=unlock_key, advertise_addr=advertise_addr
            )
        return Restoration(node_id, _taken_at(Path(source)))
    location = BackupLocation(as_policy(source, secret))
    reader = new_reader(location, None)
    reader.unlock_keys = [one.key for one in unlock_keys]
    reader.on_progress, location.on_retry = partial(progress.advance, "Downloading"), progress.retry
    if not isinstance(target, BackupPolicy) and not is_location(target):
        state_dir = new_path(target, "state_dir")
        _check_outside(location, state_dir)
        restored, done = await _download(location, reader, at, clone)
        progress.advance("Writing the state directory")
        node_id = await _write_directory(restored, state_dir, trimmed(advertise_addr), clone)
        return attrs.evolve(done, node_id=node_id)
    copy = BackupLocation(as_policy(target, location.policy.secret))
    if copy.policy.directory is not None:
        _check_outside(location, Path(copy.policy.directory))
    if clone:
        await check_other_secret(location, copy)
    restored, done = await _download(location, reader, at, clone)
    await _upload(restored, copy, clone, progress)
    return done


async def _upload(
    restored: Restored, copy: BackupLocation, clone: bool, progress: Progress
) -> None:
    reader = new_reader(copy, None)
    reader.on_progress, copy.on_retry = partial(progress.advance, "Uploading"), progress.retry
    await copy.run(retrying(write_copy(cloned(restored) if clone else restored, reader)))


def _taken_at(source: Path) -> datetime | None:
    return _datetime(read_manifest(source).taken_at) if exists(source / MANIFEST_FILE) else None


def _datetime(time: float) -> datetime:
    return datetime.fromtimestamp(time, UTC)


def _check_outside(source: BackupLocation, target: Path) -> None:
    directory = source.policy.directory
    if directory is not None and Path(directory).resolve() in target.resolve().parents:
        raise InvalidArgument(
            f"the target {target} is inside the backup", hint=f"choose a place outside {directory}"
        )


async def _download(
    location: BackupLocation, reader: Reader, at: datetime | None, clone: bool
) -> tuple[Restored, Restoration]:
    """Return the state at a time, and the outcome without a node id."""
    # A datetime is rounded to microseconds.
    time = None if at is None else at.timestamp() + 1e-6
    name = location.policy.location
    download = history.restore_at(reader, name, time, keeps_revocations=not clone)
    found = await location.run(retrying(download))
    state_time = _datetime(found.restored.state.record.state_time)
    warning = found.gap and f"{found.gap}, so writes after {state_time.isoformat()} may be missing"
    return found.restored, Restoration("", state_time, warning, found.revived)


async def _write_directory(
    restored: Restored, state_dir: Path, wanted_addr: str | None, clone: bool
) -> str:
    source = restored.state.record
    writer = restored.store.node(source.node_id)
    addr = writer.addr if writer is not None else source.addrs[0]
    has_certificate = is_ip(split(addr).host) if writer is None else _has_tls(writer.description)
    if wanted_addr and wanted_addr != addr:
        addr = backup.restored_address(wanted_addr, has_certificate=has_certificate)
    elif clone and has_certificate and not wanted_addr:
        addr = unused_address(restored.store)
    restored = cloned(restored) if clone else restored
    swarm = restored.store.swarm
    record, log = restored.as_sole_manager(addr, Rng(int.from_bytes(system_entropy(16))))
    restored.release_store()
    swarm, log = await with_valid_root(swarm, log, record.identity.node_id)
    with staged_directory(state_dir, "the state directory") as staged:
        unlock_key = UnlockKey(swarm.unlock_key) if swarm.unlock_key else None
        disk, _ = open_disk(staged, unlock_key=unlock_key, in_memory=False)
        async with aclosing(disk):
            if has_certificate:
                await certify_restored(disk, swarm, record.identity)
            await disk.install(record, log)
            if wanted_addr:
                save_given_address(disk, addr)
    return record.identity.node_id


def _has_tls(description: NodeDescription | None) -> bool:
    return description is not None and description.tls is not None


@attrs.frozen
class BackupSummary:
    """What ``pyswarm backups`` shows."""

    swarm_id: str
    earliest: datetime
    latest: datetime
    version: int
    is_closed: bool
    is_locked: bool
    records: int
    unchecked: int | None
    """The records that a verification skipped for lack of an earlier unlock key."""
    before_move: datetime | None
    """The latest time at which the swarm had an earlier storage format, if that is still kept."""


async def summarize(
    source: Place,
    secret: str | Sequence[str] | None,
    unlock_key: UnlockKey | None,
    *,
    verify: bool,
    progress: Progress = SILENT,
) -> BackupSummary:
    """Describe a continuous backup. With ``verify``, rebuild every state in it first."""
    location = BackupLocation(as_policy(source, secret))
    reader = new_reader(location, unlock_key)
    reader.on_progress, location.on_retry = partial(progress.advance, "Verifying"), progress.retry
    name, unchecked = location.policy.location, None
    if verify:
        first, head, unchecked = await location.run(retrying(history.verify(reader, name)))
    else:
        first, head = await location.run(retrying(history.span(reader, name)))
    earlier = None
    if first.format < head.format:
        search = reader.last_where(head, lambda record: record.format < head.format)
        earlier = await location.run(retrying(search))
    assert head.snapshot is not None
    return BackupSummary(
        swarm_id=head.swarm_id,
        earliest=_datetime(first.time),
        latest=_datetime(head.time),
        version=head.index,
        is_closed=head.is_closed,
        is_locked=bool(head.snapshot.lock),
        records=head.sequence - head.oldest + 1,
        unchecked=unchecked,
        before_move=None if earlier is None else _datetime(earlier.time),
    )
