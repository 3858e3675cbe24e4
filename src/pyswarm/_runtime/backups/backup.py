"""Backups: a manager's state directory, and a file ``backup.json`` with checksums.

A *hot* backup is written from a running manager's memory: one snapshot of the store, the few
entries that follow it, the node's state records, and new data keys, wrapped by the swarm's unlock
key while autolock is on. A *cold* backup is a copy of the directory of a stopped manager. In both
kinds, ``backup.json`` is written last. It lists every file with its size and SHA-256, and ends with
its own checksum; a directory without it is not a (complete) backup.

All functions here block, so a running node calls them in a thread.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import attrs

from pyswarm._core.node import NodeRecord
from pyswarm._core.node.base.record import RECORD
from pyswarm._io.host.paths import checked_path, exists, is_dir, is_file
from pyswarm._io.host.temporary import unlock_file
from pyswarm._runtime.backups.backup_info import Backup as Backup
from pyswarm._runtime.tls.keyfiles import DIRECTORY as CERTIFICATES
from pyswarm.errors import (
    DamagedBackup as DamagedBackup,
    FailedPrecondition,
    InvalidArgument,
    NotABackup,
)
from pyswarm.raft import Entry, HardState, Snapshot
from pyswarm.secretstore import UnlockKey
from pyswarm.storage import Batch, FileDirectory, Identity, NewerFormat
from pyswarm.storage.directory import lock_file
from pyswarm.storage.errors import disk_errors, read_errors
from pyswarm.storage.files import SystemFiles, node_files, replace_file, sync_file
from pyswarm.storage.staging import new_path, staged_directory

MANIFEST_FILE = "backup.json"
FORMAT = 2  # in format 1, backup.json had no checksum of its own
LOCK = "lock"
NODE_FILES = re.compile(
    r"backup\.json|raft|certificates|tasks|(keys|state|lock|host|control)(\..*|-address.*)?"
)
"""The names that a node or its daemon uses in a state directory, or may use later."""
CHUNK_BYTES = 1024 * 1024  # files are read for their checksum in pieces of this size


@attrs.frozen
class Image:
    """A running manager's state at one moment."""

    record: NodeRecord
    hard_state: HardState
    snapshot: Snapshot | None
    """None if this manager did not know of any committed entry yet."""
    entries: tuple[Entry, ...]
    blobs: Mapping[str, bytes] = attrs.field(repr=False)
    """The node's small state records, by name."""
    unlock_key: UnlockKey | None
    unlock_key_version: int
    """The version of the swarm object that set ``unlock_key``; keys that earlier entries set are
    ignored."""


def backup_target(path: str | os.PathLike[str]) -> Path:
    """Resolve the path of a new backup. Raises ``AlreadyExists``, and ``InvalidArgument`` for a
    place in a state directory that its node needs."""
    target = new_path(path, "a backup's target")
    for part in (target, *target.parents):
        if NODE_FILES.fullmatch(part.name) and os.path.isfile(part.parent / "keys"):
            raise InvalidArgument(
                f"the backup cannot be written to {target}, because the node needs the name "
                f"{part.name} in its state directory",
                hint="choose a place outside the state directory, ideally on another disk",
            )
    return target


def write_image(image: Image, target: Path, now: float) -> Backup:
    """Write a hot backup to ``target``. Raises ``AlreadyExists``, ``DiskFull`` and
    ``WriteFailed``."""
    with staged_directory(target, "the backup") as path:
        directory = FileDirectory.open(
            path,
            unlock_key=image.unlock_key,
            unlock_key_version=image.unlock_key_version,
            deliver=lambda job: job(),
        )
        try:
            blobs = {**image.blobs, RECORD: image.record.to_bytes()}
            _raise_if_failed(directory.state.write([blobs]))
            identity = image.record.identity
            log = directory.log(Identity(identity.swarm_id, identity.node_id))
            log.start_empty()
            _raise_if_failed(log.write([Batch(image.hard_state, image.entries, image.snapshot)]))
        finally:
            directory.close()
        index = image.snapshot.index if image.snapshot is not None else 0
        return _write_manifest(path, target, image.record, index, now)


def copy_stopped(state_dir: Path, target: Path, now: float) -> Backup:
    """Back up the stopped manager whose directory is ``state_dir``; no key is needed.

    Raises ``FailedPrecondition`` if the directory holds no manager, ``DirectoryInUse`` while the
    manager runs, ``AlreadyExists``, ``DiskFull`` and ``WriteFailed``.
    """
    state_dir = checked_path(state_dir, "state_dir")
    target = backup_target(target)
    with read_errors():
        if not exists(state_dir / "raft" / "manifest"):
            raise FailedPrecondition(f"{state_dir} holds no manager")
        lock = lock_file(state_dir / LOCK)
    try:
        with staged_directory(target, "the backup") as path, disk_errors("the backup"):
            copy_files(state_dir, path)
            return _write_manifest(path, target, None, 0, now)
    finally:
        unlock_file(lock)


def verify(path: Path) -> Backup:
    """Check every file of the backup at ``path``, and return its description.

    Raises ``NotABackup``, ``DamagedBackup``, ``ReadFailed`` and ``NewerFormat``.
    """
    backup = read_manifest(checked_path(path, "a backup"))
    with read_errors():
        for name, (size, digest) in backup.files.items():
            file = backup.path / name
            if not is_file(file):
                raise DamagedBackup(f"{name} is missing in the backup", details={"file": name})
            if (file.stat().st_size, _digest(file)) != (size, digest):
                raise DamagedBackup(f"{name} is damaged in the backup", details={"file": name})
    return backup


def read_manifest(path: Path) -> Backup:
    """Read the description of the backup at ``path``; its other files stay unchecked. Raises
    ``NotABackup``, ``DamagedBackup`` and ``NewerFormat``."""
    try:
        fields: dict[str, Any] = json.loads((path / MANIFEST_FILE).read_bytes())
        if fields["format"] > FORMAT:
            raise NewerFormat(
                f"the backup is in format {fields['format']}; this version reads up to {FORMAT}"
            )
        checksum = fields.pop("sha256", None)
        if (checksum is not None or fields["format"] > 1) and checksum != _checksum(fields):
            raise DamagedBackup(
                f"{MANIFEST_FILE} is damaged in the backup", details={"file": MANIFEST_FILE}
            )
        return Backup(
            path=path,
            version=fields["version"],
            taken_at=fields["taken_at"],
            node_id=fields["node_id"],
            swarm_id=fields["swarm_id"],
            locked=fields["locked"],
            files={name: (size, digest) for name, (size, digest) in fields["files"].items()},
        )
    except (OSError, ValueError, KeyError, TypeError, AttributeError) as problem:
        if isinstance(problem, FileNotFoundError) and not os.path.exists(path):
            raise NotABackup(f"{path} does not exist", hint="check the backup's path") from None
        raise NotABackup(
            f"{path} is not a complete backup",
            hint="`pyswarm backup` and cluster.backup() create backups",
        ) from problem


def copy_files(source: Path, target: Path) -> None:
    """Copy and sync the files of a state directory, except for its lock file and any
    ``backup.json``."""
    files = SystemFiles()
    for path in _state_files(source):
        destination = target / path.relative_to(source)
        files.make_directory(destination.parent)
        with path.open("rb") as reader:
            fd = files.create(destination)
            try:
                with open(fd, "wb", closefd=False) as writer:
                    shutil.copyfileobj(reader, writer, CHUNK_BYTES)
                files.sync(fd)
            finally:
                files.close(fd)
        files.sync_directory(destination.parent)


def _state_files(directory: Path) -> list[Path]:
    """Return the files that hold the keys, the node's records, the log and the certificate. Other
    contents, such as the directories of tasks and the user's own files, are left out."""
    names = [directory / "keys", directory / "state"]
    for folder in filter(is_dir, (directory / "raft", directory / CERTIFICATES)):
        names += sorted(node_files(SystemFiles(), folder))
    return [path for path in names if is_file(path) and path.suffix != ".tmp"]


def _write_manifest(
    path: Path, target: Path, record: NodeRecord | None, version: int, now: float
) -> Backup:
    """Write ``backup.json``, the last of a backup's files."""
    with disk_errors("the backup"):
        (path / LOCK).unlink(missing_ok=True)
        for part in _state_files(path):
            sync_file(SystemFiles(), part)  # closing a log shortens its file without a sync
        backup = Backup(
            path=target,
            version=version,
            taken_at=now,
            node_id=record.identity.node_id if record else "",
            swarm_id=record.identity.swarm_id if record else "",
            locked=FileDirectory.is_locked(path),
            files={
                str(part.relative_to(path)): (part.stat().st_size, _digest(part))
                for part in _state_files(path)
            },
        )
        fields = {"format": FORMAT, **attrs.asdict(backup, recurse=False)}
        del fields["path"]
        fields["sha256"] = _checksum(fields)
        text = json.dumps(fields, indent=2)
        replace_file(SystemFiles(), path / MANIFEST_FILE, text.encode())
    return backup


def _checksum(fields: Mapping[str, Any]) -> str:
    """Return the checksum of the fields of ``backup.json``, which must not include the checksum
    itself."""
    return hashlib.sha256(json.dumps(fields, sort_keys=True).encode()).hexdigest()


def _digest(path: Path) -> str:
    with path.open("rb") as reader:
        return hashlib.file_digest(reader, "sha256").hexdigest()


def _raise_if_failed(error: BaseException | None) -> None:
    if error is not None:
        raise error
