"""Volumes of a node: directories that outlive the tasks and services that use them.

``volumes/NAME/data`` holds what tasks write, ``volumes/NAME/volume.json`` the labels and the
options of the driver ``local`` (:mod:`.volume_options`). If these name a file system, tasks find it
mounted at ``data`` (:mod:`.process.volume_mounts`). A volume is created when a task first names it;
an existing one stays unchanged, and a task with other options is rejected. Only an explicit call
removes it. A volume without a name belongs to its task and is removed with it.

``volume.json`` also marks a directory as pyswarm's. A volume that somebody has made by hand has
none, and is removed only by name.
"""

from __future__ import annotations

import json
import logging
import os
import re
import stat
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

from pyswarm._io.host.paths import exists, is_dir, make_directory, sync_name
from pyswarm._io.host.temporary import remove_tree
from pyswarm.errors import FailedPrecondition, InvalidArgument, NotFound, TaskRejected
from pyswarm.executors.credentials import User
from pyswarm.executors.volume_options import needs_mount, options_error
from pyswarm.model.engine import Volume
from pyswarm.model.specs import Mount, VolumeOptions
from pyswarm.model.states import MountType

logger: logging.Logger = logging.getLogger("pyswarm.executor")

FORMAT = 1
METADATA = "volume.json"
NEW_MODE = 0o755
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{1,254}")
_CONTENTS = re.compile(r"data|new|\.removed-.*")  # the last is from removals before pyswarm 1.5
_ANONYMOUS = re.compile(r"(.*)\.\d+\.anonymous")
# By volume, because a slow creation or removal can overlap with later calls.
_locks: WeakValueDictionary[Path, threading.Lock] = WeakValueDictionary()


class Volumes:
    """The volumes under one directory. Methods block on the disk."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def ensure(self, name: str, options: VolumeOptions | None) -> Volume:
        """Return a volume, created if it is missing. Raises :class:`TaskRejected`."""
        options = options or VolumeOptions()
        if len(name) < 2:
            raise TaskRejected(
                f"create {name}: volume name is too short, names should be at least two "
                "alphanumeric characters"
            )
        if not _NAME.fullmatch(name):
            raise TaskRejected(
                f'create {name}: "{name}" includes invalid characters for a local volume name, '
                'only "[a-zA-Z0-9][a-zA-Z0-9_.-]" are allowed. If you intended to pass a host '
                "directory, use absolute path"
            )
        if options.driver not in ("", "local"):
            raise TaskRejected(
                f'error looking up volume plugin {options.driver}: plugin "{options.driver}" '
                "not found"
            )
        if problem := options_error(options.driver_options):
            raise TaskRejected(f"create {name}: {problem}")
        with _locks.setdefault(self._root / name, threading.Lock()):
            if not is_dir(self._root / name / "data"):
                self._make(name, options)
        volume = self.get(name)
        reject_other_options(volume, options)
        return volume

    def _make(self, name: str, options: VolumeOptions) -> None:
        data = self._root / name / "data"
        make_directory(self._root, 0o711, sync=True)
        make_directory(data.parent, 0o700, sync=True)  # see `admit`
        metadata = {"format": FORMAT, "labels": dict(options.labels)}
        if options.driver_options:
            metadata["options"] = dict(options.driver_options)
        with open(data.parent / METADATA, "w", encoding="utf-8") as file:
            # Restrict access before writing, because the options may contain a password.
            os.chmod(file.fileno(), 0o600)
            file.write(json.dumps(metadata))
            file.flush()
            os.fsync(file.fileno())  # a crash must not leave a volume without its options
        new = data.with_name("new")
        new.mkdir(exist_ok=True)
        os.chmod(new, NEW_MODE)  # whatever the node's umask: tasks have users of their own
        sync_name(data.parent / METADATA)
        new.rename(data)  # last: only now does the volume exist
        sync_name(data)

    @staticmethod
    def make_writable(volume: Volume, user: User, covered: str) -> None:
        """Let ``user`` write to a volume that is still empty and has root as its owner.

        As in Docker, it gets the owner and mode of the directory ``covered``, but only if these let
        the user write: the host's directories, unlike an image's, were not made for the task.
        Root may lack capabilities, or share the volume with other users, so it keeps the ownership
        and takes only a mode that lets everyone write.
        """
        current = os.stat(volume.path)
        is_unchanged = (current.st_uid, stat.S_IMODE(current.st_mode)) == (0, NEW_MODE)
        if os.geteuid() != 0 or not is_unchanged or needs_mount(volume.options):
            return
        with os.scandir(volume.path) as entries:
            if any(entries):
                return
        uid, gid, mode = user.uid, user.gid, NEW_MODE
        with suppress(OSError):
            model = os.stat(covered)
            if stat.S_ISDIR(model.st_mode) and user.uid <= 0:
                mode |= stat.S_IMODE(model.st_mode) if model.st_mode & stat.S_IWOTH else 0
            elif stat.S_ISDIR(model.st_mode) and user.may(os.W_OK | os.X_OK, model):
                uid, gid, mode = model.st_uid, model.st_gid, stat.S_IMODE(model.st_mode)
        os.chmod(volume.path, mode)
        os.chown(volume.path, uid, gid)

    def admit(self, name: str, user: User) -> None:
        """Let a task that cannot mount a volume reach it by its path. Only the user's group gains
        access, unless another group already has it."""
        directory = self._root / name
        allow_search(self._root, user)
        if not user.may(os.X_OK, info := directory.stat()):
            os.chown(directory, -1, user.gid)
            directory.chmod(0o711 if info.st_mode & stat.S_IXGRP else 0o710)

    @staticmethod
    def check_subpath(volume: Volume, subpath: str) -> None:
        """Raise :class:`TaskRejected` unless the path exists, and lies inside the volume."""
        data = Path(volume.path)
        path = (data / subpath.lstrip("/")).resolve()
        if not path.is_relative_to(data.resolve()) or not exists(path):
            where = f"cannot access path {subpath} in volume {volume.name}"
            raise TaskRejected(f"{where}: no such directory")

    def all(self) -> list[Volume]:
        """Return all volumes by name."""
        if not is_dir(self._root):
            return []
        names = sorted(path.name for path in self._root.iterdir() if is_dir(path / "data"))
        return [self.get(name) for name in names]

    def get(self, name: str) -> Volume:
        """Return an existing volume."""
        directory = self._root / name
        try:
            created = (directory / METADATA).stat().st_mtime
        except OSError:
            created = 0.0
        metadata = self._read_metadata(name)
        labels, options = (
            {str(key): str(value) for key, value in metadata.get(what, {}).items()}
            for what in ("labels", "options")
        )
        path = str(directory / "data")
        return Volume(name, path, labels, created_at=created, options=options)

    def _read_metadata(self, name: str) -> dict[str, Any]:
        try:
            metadata: dict[str, Any] = json.loads(
                (self._root / name / METADATA).read_text(encoding="utf-8")
            )
        except OSError, ValueError:
            return {}
        if metadata.get("format") != FORMAT:
            raise FailedPrecondition(
                f"volume {name} has an unsupported format: {metadata.get('format')}"
            )
        return metadata

    def remove(self, name: str, in_use: Iterable[str] = ()) -> None:
        """Remove a volume. Raises ``NotFound``, and ``FailedPrecondition`` while a task uses it."""
        if not _NAME.fullmatch(name):
            raise InvalidArgument(f"invalid volume name: {name}")
        if not (self._is_marked(name) or is_dir(self._root / name / "data")):
            raise NotFound(f"get {name}: no such volume")
        if name in in_use:
            raise FailedPrecondition(f"remove {name}: volume is in use")
        self._delete(name)

    def prune(self, in_use: Iterable[str] = ()) -> list[str]:
        """Remove every volume that no task uses; return their names."""
        used = frozenset(in_use)
        unused = (volume.name for volume in self.all() if volume.name not in used)
        removed = list(filter(self._is_marked, unused))
        for name in removed:
            self._delete(name)
        return removed

    def _is_marked(self, name: str) -> bool:
        return os.path.isfile(self._root / name / METADATA)

    def _delete(self, name: str) -> None:
        directory = self._root / name
        with _locks.setdefault(directory, threading.Lock()):
            remove_tree(directory, keep=lambda entry: not _CONTENTS.fullmatch(entry))
            if not os.path.lexists(directory / "data"):  # until then, it must keep its options
                remove_tree(directory, keep=lambda entry: entry != METADATA)
                return
        raise FailedPrecondition(
            f"remove {name}: some of its files cannot be deleted",
            hint=f"look for mounts and files of other users in {directory}",
        )

    def remove_anonymous(self, is_owner_selected: Callable[[str], bool]) -> None:
        """Remove the volumes that unnamed mounts created, for the tasks whose ids are selected."""
        for path in self._root.iterdir() if is_dir(self._root) else ():
            match = _ANONYMOUS.fullmatch(path.name)
            if match and is_owner_selected(match[1]):
                remove_tree(path)


def allow_search(directory: Path, user: User) -> None:
    """Add the one permission that a user needs to pass through a directory, if it is missing."""
    if user.may(os.X_OK, info := directory.stat()):
        return
    is_in_group = info.st_gid in (user.gid, *user.groups)
    mode = stat.S_IMODE(info.st_mode) | (stat.S_IXGRP if is_in_group else stat.S_IXOTH)
    directory.chmod(mode)
    logger.info("%s now has mode %04o, so that user %d can pass", directory, mode, user.uid)


def reject_other_options(volume: Volume, wanted: VolumeOptions) -> None:
    """Raise :class:`TaskRejected` if a volume is not the storage that a task asks for. A mount
    without options accepts any volume, since that is how one is used that was made beforehand."""
    options = wanted.driver_options
    keys = {*options, "type", "device", "o"}  # Podman adds keys of its own
    if options and any(options.get(key, "") != volume.options.get(key, "") for key in keys):
        raise TaskRejected(  # the options may hold a password
            f"the volume {volume.name} exists on this node with other driver options than "
            "requested; give the volume a new name, leave out the options, or remove it from this "
            "node while no task uses it"
        )


def reject_named_volumes(mounts: Iterable[Mount]) -> None:
    """Raise :class:`TaskRejected` for a named volume whose data would be in the executor's own
    directory."""
    for mount in mounts:
        options = mount.volume.driver_options if mount.volume else {}
        if mount.type is MountType.VOLUME and mount.source and not needs_mount(options):
            raise TaskRejected(
                f"the volume {mount.source} would be lost when this node stops, because the node "
                "has no directory; give it executor=ProcessExecutor(state_dir=…)"
            )


def anonymous_name(task_id: str, number: int) -> str:
    """Return the name of an unnamed volume."""
    return f"{task_id}.{number}.anonymous"
