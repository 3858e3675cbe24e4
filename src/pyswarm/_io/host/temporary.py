"""Temporary directories that belong to a running node, and the removal of directory trees.

A node holds ``flock`` on each of its temporary directories, and a node that starts removes the
directories that nobody has locked. The lock is on the directory itself, because a cleaner of
temporary files may delete a lock file; ``systemd-tmpfiles`` also skips a locked directory. The
file ``lock`` inside is locked as well, since a program with pyswarm 0.2 or earlier on the same host
checks only that, and would delete the files of running tasks.

A directory that tasks need while their node is stopped (live restore) has shared locks, which the
tasks' supervisors hold too. It is removed only when none of them is left.
"""

import errno
import logging
import os
import shutil
import stat
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import lru_cache
from pathlib import Path

from pyswarm._io.host import fork
from pyswarm._io.host.paths import make_directory
from pyswarm._io.host.platforms import require_unix
from pyswarm._io.host.tree_removal import remove_entries

if sys.platform != "win32":
    import fcntl

    _DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW

logger: logging.Logger = logging.getLogger("pyswarm.storage")

PREFIX = "pyswarm-tasks-"
MEMORY_PLACE = Path("/dev/shm")


def open_locked(path: Path, flags: int, *, is_shared: bool = False) -> int:
    """Open ``path`` with ``flags``, and lock it until :func:`unlock_file` or the end of the
    process. Raises ``BlockingIOError`` if it is locked already, unless both locks are shared."""
    require_unix("keeping state on disk")
    fd = os.open(path, flags, 0o600)
    try:
        fcntl.flock(fd, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except BaseException:
        os.close(fd)
        raise
    if flags & os.O_CREAT:
        with suppress(OSError):  # some file systems have no modes
            os.fchmod(fd, 0o600)  # whatever the umask
    return fork.close_on_fork(fd)


def unlock_file(lock: int) -> None:
    """Release a lock, even if a process that is being started still has its descriptor."""
    with suppress(OSError):
        fcntl.flock(lock, fcntl.LOCK_UN)
    fork.close(lock)


class FileLock:
    """A lock on a directory, or on a file that is created if ``is_file`` is set.

    Raises ``BlockingIOError`` if another process holds it, unless both locks are shared.
    """

    def __init__(self, path: Path, *, is_file: bool = False, is_shared: bool = False) -> None:
        # NFS 4 grants an exclusive lock only on a file that is open for writing.
        flags = os.O_CREAT | os.O_RDWR | os.O_NOFOLLOW if is_file else _DIRECTORY
        self._fd = open_locked(path, flags, is_shared=is_shared)

    def is_at(self, path: Path) -> bool:
        """Return whether ``path`` still names what is locked."""
        try:
            return os.path.samestat(os.fstat(self._fd), path.lstat())
        except OSError:
            return False

    def close(self) -> None:
        """Release the lock."""
        unlock_file(self._fd)


class TemporaryDirectory:
    """A locked directory in ``parent``, which other users may pass through but not list.

    It is created when it is first needed, and again if a cleaner has removed it. With ``name``, it
    gets that name if possible. ``is_shared`` lets supervisors lock it too.
    """

    def __init__(self, parent: Path, name: str = "", *, is_shared: bool = False) -> None:
        self._is_shared = is_shared
        self._parent = parent
        self.path: Path | None = parent / name if name else None
        """Where the directory was created last. It may have been removed since."""
        self._lock: FileLock | None = None
        self._held = ExitStack()
        self._creating = threading.Lock()

    def ensure(self) -> Path:
        """Return the directory, after creating it if it is missing."""
        with self._creating:
            while self.path is None or self._lock is None or not self._lock.is_at(self.path):
                self._release()
                make_directory(self._parent, 0o711)
                # Until the directory is locked, another node may consider it abandoned.
                with suppress(FileNotFoundError, BlockingIOError):
                    self._create()
            return self.path

    def close(self) -> None:
        """Remove the directory with its contents, unless a supervisor still needs it."""
        if self.path is not None and self._lock is not None and self._lock.is_at(self.path):
            if self._is_shared:
                self._release()
                _remove_if_unlocked(self.path)
            else:
                self._held.close()  # NFS cannot remove a directory with an open file
                remove_tree(self.path)
        self._release()
        self.path = None

    def _create(self) -> None:
        path = self._former_path() or Path(tempfile.mkdtemp(prefix=PREFIX, dir=self._parent))
        self.path = None
        os.chmod(path, 0o711)
        self._lock = FileLock(path, is_shared=self._is_shared)
        self._held.callback(FileLock(path / "lock", is_file=True, is_shared=self._is_shared).close)
        self.path = path

    def _former_path(self) -> Path | None:
        """Return the former path, which tasks know, unless another user has taken it."""
        if self.path is None:
            return None
        with suppress(FileExistsError):
            self.path.mkdir(mode=0o700)
        return self.path if _is_own_directory(self.path) else None

    def _release(self) -> None:
        self._held.close()
        if self._lock is not None:
            self._lock.close()
        self._lock = None


def temporary_place(state_dir: Path | None = None) -> Path:
    """Return the directory in which to create temporary directories.

    With a read-only root file system, that is in the node's state directory, or else in memory.
    """
    if has_temporary_directory():
        return Path(tempfile.gettempdir()).absolute()
    if state_dir is None:
        return MEMORY_PLACE
    sweep(state_dir / "tmp")
    return state_dir / "tmp"


def has_temporary_directory() -> bool:
    """Return whether any of the system's directories for temporary files is writable."""
    try:
        tempfile.gettempdir()
    except FileNotFoundError:
        return False
    return True


def is_temporary(path: Path, parent: Path) -> bool:
    """Return whether ``path`` has the name of a :class:`TemporaryDirectory` in ``parent``."""
    return path.parent == parent and path.name.startswith(PREFIX)


def sweep(parent: Path) -> None:
    """Remove the temporary directories of nodes that have ended."""
    for path in (*parent.glob(PREFIX + "*"), *parent.glob(f".{PREFIX}*")):
        _remove_if_unlocked(path)


def _remove_if_unlocked(path: Path) -> None:
    with suppress(OSError), ExitStack() as held:
        if _is_own_directory(path):
            held.callback(FileLock(path).close)
            FileLock(path / "lock", is_file=True).close()  # NFS would keep an open file
            remove_tree(path)


def _is_own_directory(path: Path) -> bool:
    """Return whether this user owns the directory. Any user may create an entry of any name in a
    shared temporary directory."""
    info = path.lstat()
    return stat.S_ISDIR(info.st_mode) and info.st_uid == os.geteuid()


@contextmanager
def scratch_directory(parent: Path | None = None, prefix: str = "pyswarm-") -> Iterator[Path]:
    """Provide a private directory during the block. Raises ``OSError``."""
    path = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
    try:
        yield path
    finally:
        remove_tree(path)


def remove_tree(path: Path, keep: Callable[[str], bool] | None = None) -> None:
    """Remove as much as possible of one of pyswarm's directories (:mod:`.tree_removal`), except for
    its entries whose names ``keep`` selects. Anything else that stays is logged once."""
    if sys.platform == "win32":  # a mount is a link there, and `rmtree` follows none
        shutil.rmtree(path, ignore_errors=True)
    elif left := remove_entries(os.fspath(path), keep):
        first = min(left)
        reasons = {errno.EBUSY: "It is a mount point", errno.ENOTDIR: "It is a link or a file"}
        _report_left(first, reasons.get(left[first].errno or 0, left[first].strerror))


@lru_cache(maxsize=1024)  # clean-ups are repeated
def _report_left(path: str, reason: str | None) -> None:
    logger.warning("a clean-up has left %r in place: %s", path, str(reason).lower())
