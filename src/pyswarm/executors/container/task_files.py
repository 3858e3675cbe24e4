"""Keeps secrets and configs in the memory of the engine's host until their container has started.

They are files in a tmpfs, each bind-mounted at its target in the container. As soon as the
container runs, they are unlinked, and the kernel keeps the contents for the container alone: no
path on the host leads to them any more, whatever happens to the node. An engine on another host
cannot see them.

Docker binds all sources again for each ``docker cp``, and fails if one is missing. So each unlinked
file is replaced by a placeholder. It is a socket, not an empty file: a container that somebody
starts again by hand must not read an empty password.
"""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, BinaryIO

from pyswarm._core.agent import TaskContext, TaskFile, TaskRejected
from pyswarm._io.docker_client.addresses import EngineAddress
from pyswarm._io.docker_client.engine import items
from pyswarm._io.host.paths import make_directory
from pyswarm._io.host.programs import run_program
from pyswarm._io.host.temporary import TemporaryDirectory, is_temporary, remove_tree, sweep
from pyswarm.executors.directories import MEMORY_PLACE, is_memory, relative


class TaskFiles:
    """The files of one executor's tasks. Methods block only for memory operations."""

    def __init__(self, engine: EngineAddress) -> None:
        self._engine = engine
        self._root = TemporaryDirectory(MEMORY_PLACE)
        self._earlier_roots: dict[Path, TemporaryDirectory] = {}  # the roots of earlier runs

    def write(self, task_id: str, files: Iterable[TaskFile]) -> dict[str, str]:
        """Write the files of a task. Return their paths on the host by their paths in the
        container.

        Raises :class:`TaskRejected` if there is no tmpfs for them, or no permission to set their
        owner.
        """
        paths: dict[str, str] = {}
        for file in files:
            path = self._directory_of(task_id) / f"{file.kind}s" / relative(file)
            self._write(path, file)
            paths[file.path] = str(path)
        return paths

    def name_after_container(self, task_id: str, container_id: str, file: TaskFile) -> None:
        """Replace a written file by a symbolic link to a path that contains the container's id,
        like the paths of the files that Docker mounts.

        Programs find their container by that path in ``/proc/self/mountinfo``. The id is known only
        after the mounts are fixed, but a link is followed when the container starts.
        """
        link = self._directory_of(task_id) / f"{file.kind}s" / relative(file)
        path = self._directory_of(task_id) / "docker" / "containers" / container_id / link.name
        self._write(path, file)
        link.unlink()
        link.symlink_to(path)

    def _write(self, path: Path, file: TaskFile) -> None:
        with _create_file(path) as out:
            out.write(file.data)
            self._set_owner(out.fileno(), file, path)

    def seccomp(self, task: TaskContext, *, is_path: bool) -> str:
        """Return the service's own profile, or the path of a file with it, which an engine reads
        when it creates the container."""
        privileges = task.container.privileges
        profile = privileges.seccomp_profile if privileges is not None else b""
        if not profile or not is_path:
            return profile.decode()
        path = self._directory_of(task.id) / "engine" / "seccomp.json"
        with _create_file(path) as out:
            out.write(profile)
        return str(path)

    def take_up(self) -> None:
        """Remove the files of killed nodes."""
        sweep(MEMORY_PLACE)

    def forget(self, task_id: str) -> None:
        """Unlink a task's files; a running container keeps the contents."""
        for root in (self._root, *self._earlier_roots.values()):
            if root.path is not None:
                remove_tree(root.path / task_id)

    def leave_placeholders(self, task_id: str, details: Mapping[str, Any]) -> None:
        """Make placeholders for the files of the container that the engine describes as
        ``details``. Errors are ignored, because only ``docker cp`` needs placeholders."""
        for mount in items(details.get("Mounts")):
            source = Path(mount.get("Source") or "")
            for directory in source.parents:
                root = directory.parent
                if directory.name == task_id and is_temporary(root, MEMORY_PLACE):
                    with suppress(OSError):
                        self._take_over(root)
                        make_directory(source.parent, 0o711)
                        os.mknod(source, stat.S_IFSOCK)

    def _take_over(self, root: Path) -> None:
        """Recreate the directory of an earlier run. Raises ``OSError`` if the name is taken."""
        if root == self._root.path:
            directory = self._root
        elif root in self._earlier_roots or not os.path.lexists(root):
            directory = self._earlier_roots.setdefault(
                root, TemporaryDirectory(MEMORY_PLACE, root.name)
            )
        else:
            directory = None
        if directory is None or directory.ensure() != root:
            raise FileExistsError(root)

    def close(self) -> None:
        for root in (self._root, *self._earlier_roots.values()):
            root.close()
        self._earlier_roots = {}

    def _directory_of(self, task_id: str) -> Path:
        if sys.platform != "linux":
            raise TaskRejected(
                "a container's secrets, configs and other files are mounted from the node's "
                "memory, which needs Linux: run the node in the engine's virtual machine, or use "
                "a ProcessExecutor"
            )
        if self._root.path is None and not is_memory(MEMORY_PLACE):
            raise TaskRejected(f"secrets are kept in memory, but {MEMORY_PLACE} is not a tmpfs")
        return self._root.ensure() / task_id

    def _set_owner(self, fd: int, file: TaskFile, path: Path) -> None:
        """Set owner and mode. Root in a rootless engine's containers is the engine's user."""
        if not (file.uid.isdecimal() and file.gid.isdecimal()):
            raise TaskRejected(f"{file.kind} {file.name}: its owner must be a numeric uid and gid")
        is_root, user = os.geteuid() == 0, self._engine.owner or (0, 0)
        if is_root:
            os.fchown(fd, *(user if user[0] else (int(file.uid), int(file.gid))))
        os.fchmod(fd, file.mode & 0o7777)
        if (file.uid, file.gid) != ("0", "0") and (user[0] or not is_root):
            _chown_in_user_namespace(user, is_root, file, path)


def _create_file(path: Path) -> BinaryIO:
    make_directory(path.parent, 0o711)
    path.unlink(missing_ok=True)
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb")


def _chown_in_user_namespace(
    user: tuple[int, int], is_root: bool, file: TaskFile, path: Path
) -> None:
    """Give a file to a user of a rootless engine's containers: one of the host's subordinate users
    (``/etc/subuid``), which exist only in a user namespace like that of the containers."""
    command = ["unshare", "--map-root-user", "--map-auto"]
    command += ["chown", f"{file.uid}:{file.gid}", str(path)]
    identity: Any = {"user": user[0], "group": user[1], "extra_groups": ()} if is_root else {}
    try:
        if not user[0]:
            raise OSError("only a node that runs as root can change a file's owner")
        done = run_program(command, **identity)
        if done.returncode:
            raise OSError(done.stderr.strip() or f"exit code {done.returncode}")
    except OSError as reason:
        message = f"{file.kind} {file.name} cannot be given to user {file.uid}"
        raise TaskRejected(f"{message}: {reason}") from None
