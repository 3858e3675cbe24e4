"""Creates directories atomically: each is built under a temporary name, and then renamed.

A killed process leaves its partial directory, or *part* (``TARGET.xxxxxxxx.part``), which the next
process with the same target removes. Only parts that are certainly abandoned are removed. Each part
contains a file that its creator has locked (``flock``), and the kernel releases the lock when that
process ends, for whatever reason. A directory with a matching name but without that file was not
created by pyswarm, and is left alone.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import stat
from collections.abc import Iterator
from pathlib import Path
from tempfile import mkdtemp

from pyswarm._base.file_names import STAGING_MARK, STAGING_SUFFIX
from pyswarm._io.host import fork
from pyswarm._io.host.paths import absolute_path, checked_path
from pyswarm._io.host.platforms import require_unix
from pyswarm._io.host.temporary import open_locked, remove_tree, unlock_file
from pyswarm.errors import AlreadyExists
from pyswarm.storage.errors import disk_errors
from pyswarm.storage.files import SystemFiles

SUFFIX = STAGING_SUFFIX
MARK = STAGING_MARK
"""The file that the creator of a part has locked. It is removed once the part has its final
name."""


@contextlib.contextmanager
def staged_directory(target: Path, what: str) -> Iterator[Path]:
    """Create a directory beside ``target`` that takes its name at the end, or is removed. Raises
    ``AlreadyExists``, ``DiskFull`` and ``WriteFailed``.
    """
    check_free(target)
    files, what = SystemFiles(), f"{what} {target}"
    with disk_errors(what):
        if not os.path.lexists(target.parent):  # a file there is "not a directory" in the next step
            files.make_directory(target.parent)
        remove_stale(target)
        path, lock = _create_part(target)
    try:
        yield path
        with disk_errors(what):
            _rename(path, target)
            (target / MARK).unlink()
            files.sync_directory(target.parent)
    except BaseException:
        _remove_part(path, lock)
        raise
    fork.close(lock)


def new_path(path: str | os.PathLike[str], what: str) -> Path:
    """Resolve the path of a directory that is to be created. Raises ``InvalidArgument``, and
    ``AlreadyExists`` if there is anything at the path, even a dangling symbolic link."""
    require_unix("writing or restoring a backup")
    check_free(absolute_path(path, what))
    return checked_path(path, what)


def check_free(path: Path) -> None:
    """Raise ``AlreadyExists`` if ``path`` exists: nothing is ever overwritten."""
    if os.path.lexists(path):
        raise AlreadyExists(f"{path} exists already")


def remove_stale(target: Path) -> None:
    """Remove the parts of ``target`` whose processes have ended; what cannot be removed stays."""
    is_part = re.compile(re.escape(target.name) + r"\.[^./]+" + re.escape(SUFFIX)).fullmatch
    for name in filter(is_part, os.listdir(target.parent)):
        path = target.parent / name
        with contextlib.suppress(OSError):
            if not stat.S_ISDIR(path.lstat().st_mode):
                continue
            _remove_part(path, open_locked(path / MARK, os.O_RDWR | os.O_NOFOLLOW))


def _remove_part(path: Path, lock: int) -> None:
    """Remove a part and release its lock. The mark goes last, so that a crash leaves a part that is
    still recognized. NFS keeps the mark for as long as it is open."""
    try:
        remove_tree(path, keep=lambda name: name == MARK)
        with contextlib.suppress(OSError):
            (path / MARK).unlink()
    finally:
        unlock_file(lock)
    remove_tree(path)


def _create_part(target: Path) -> tuple[Path, int]:
    """Create a part and lock it; return its path and lock. The part has a unique name, since other
    processes may make the same target. If one of them removed it as stale before it was locked, it
    is created again."""
    while True:
        path = Path(mkdtemp(SUFFIX, target.name + ".", target.parent))
        lock = -1
        try:
            with contextlib.suppress(OSError):  # some file systems have no modes
                path.chmod(0o700)  # whatever the umask
            lock = os.open(path / MARK, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
            if _try_lock(lock):
                return path, fork.close_on_fork(lock)
        except BaseException:
            if lock >= 0:
                os.close(lock)
            remove_tree(path)
            raise
        os.close(lock)


def _try_lock(lock: int) -> bool:
    import fcntl  # Unix only

    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:
        return True  # a file system without locks, on which no process can consider a part stale
    return os.fstat(lock).st_nlink > 0


def _rename(path: Path, target: Path) -> None:
    """Rename the part, unless another process was faster."""
    try:
        path.rename(target)
    except OSError as error:
        if error.errno in (errno.EEXIST, errno.ENOTEMPTY):
            check_free(target)
        raise
