"""Paths and directories that do not depend on the state of the host process.

The host program may change its working directory at any time, and a deployment may repoint a
symbolic link such as ``current``. So every path is resolved once, when the user gives it, and only
the result is kept. Directories get the mode that is asked for, whatever the umask.
"""

import errno
import os
import stat
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from pyswarm.errors import InvalidArgument

SOCKET_PATH_BYTES_MAX = 103  # `sun_path` holds 104 bytes on macOS and 108 on Linux, with a NUL
PARENT_MODE = 0o755
INVALID_ON_WINDOWS = (21, 123, 1921)  # no such drive, an invalid name, or a broken link


def _mode(path: Path) -> int:
    """Return the mode of a file, or 0 if there is none. ``Path.exists`` and its like also answer
    False for a failing disk or a missing permission, which must not pass for missing data."""
    try:
        return path.stat().st_mode
    except FileNotFoundError, NotADirectoryError, ValueError:
        return 0
    except OSError as error:
        if error.errno == errno.ELOOP or getattr(error, "winerror", 0) in INVALID_ON_WINDOWS:
            return 0
        raise


def exists(path: Path) -> bool:
    return _mode(path) != 0


def is_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path))


def is_dir(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path))


def is_socket(path: Path) -> bool:
    return stat.S_ISSOCK(_mode(path))


def checked_path(path: str | os.PathLike[str], argument_name: str) -> Path:
    """Return the absolute path, without symbolic links, of a directory that pyswarm will use.
    ``argument_name`` names the argument. Raises ``InvalidArgument``."""
    return Path(os.path.realpath(absolute_path(path, argument_name)))


def absolute_path(path: str | os.PathLike[str], argument_name: str) -> Path:
    """Return the absolute path of a file that its owner may replace, such as a certificate, a
    socket or a program. Symbolic links are kept. Raises ``InvalidArgument``."""
    try:
        text = os.fspath(path)
    except TypeError:
        raise InvalidArgument(f"{argument_name} is a path, not {type(path).__name__}") from None
    if not isinstance(text, str):
        raise InvalidArgument(f"{argument_name} must be a str path, not {type(text).__name__}")
    if not text or "\0" in text:
        raise InvalidArgument(f"{argument_name}: a path must not be empty or contain a NUL byte")
    try:
        os.fsencode(text)
        return Path(text).absolute()
    except UnicodeEncodeError as error:
        raise InvalidArgument(
            f"{argument_name}: the path {text!r} cannot be encoded as {error.encoding}",
            hint="use a UTF-8 locale, or leave Python's UTF-8 mode on",
        ) from None
    except FileNotFoundError:
        raise InvalidArgument(
            f"{argument_name}: the path {text!r} is relative, and the working directory "
            "no longer exists",
            hint="give an absolute path",
        ) from None


def absolute_socket_path(path: str | os.PathLike[str], argument_name: str) -> str:
    """Return the absolute path of a Unix socket. A path that would become too long for a socket
    address is returned as it was given, because other programs can use only that form."""
    absolute = str(absolute_path(path, argument_name))
    return absolute if len(os.fsencode(absolute)) <= SOCKET_PATH_BYTES_MAX else os.fspath(path)


def absolute_url(url: str | os.PathLike[str]) -> str | os.PathLike[str]:
    """Return the address of a daemon or engine, with an absolute path if it names a Unix socket.
    Anything else, such as ``tcp://host`` or the name of a docker context, is returned unchanged."""
    from pyswarm.model.strings import trimmed  # importing Cluster must not load the model

    if isinstance(url, os.PathLike):
        return Path(absolute_socket_path(url, "the socket"))
    text = trimmed(url) if isinstance(url, str) else ""
    path = text.removeprefix("unix://")
    if not path or "://" in path or not ("/" in text or is_visible_socket(path)):
        return url
    return text.removesuffix(path) + absolute_socket_path(path, "the socket")


def is_visible_socket(path: str | Path) -> bool:
    """Return whether ``path`` is a socket that this user can see."""
    try:
        return is_socket(Path(path))
    except OSError:
        return False


def make_directory(path: Path, mode: int = 0o700, *, sync: bool = False) -> None:
    """Create ``path`` with exactly this mode, and its missing parents with mode 0755. Existing
    directories are left as they are. With ``sync``, the new directories survive a power failure.
    Raises ``OSError``."""
    if is_dir(path):
        return
    if not exists(path.parent):
        make_directory(path.parent, PARENT_MODE, sync=sync)
    try:
        path.mkdir(mode)
    except FileExistsError:
        if not is_dir(path):
            raise
    else:
        with suppress(OSError):  # some file systems have no modes
            path.chmod(mode)
    if sync:
        sync_name(path)


def sync_name(path: Path) -> None:
    """Sync the entry of ``path`` in its directory, where that is possible: a directory may be
    writable but not readable, and some network file systems cannot sync one."""
    try:
        sync_directory(path.parent)
    except OSError as error:
        if error.errno not in (errno.EACCES, errno.EINVAL, errno.ENOTSUP):
            raise


def sync_directory(path: Path) -> None:
    """Sync the names that were created, renamed and removed in ``path``. Raises ``OSError``."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        if sys.platform == "darwin":
            sync_data(fd)
        else:
            os.fsync(fd)
    finally:
        os.close(fd)


def sync_data(fd: int) -> None:
    """Sync the contents and the size of an open file. Raises ``OSError``."""
    if sys.platform == "darwin":  # its `fsync` leaves the data in the drive's cache
        import fcntl

        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
            os.fsync(fd)  # network file systems offer nothing stronger
    else:
        os.fdatasync(fd)


@contextmanager
def as_private_file(content: bytes) -> Iterator[str]:
    """Return a path for ``content``, since ``ssl`` reads keys from files only. The file is in
    memory on Linux, and private in any case."""
    if sys.platform == "linux":
        from pyswarm._io.host.system_calls import memfd_create  # most commands need no ctypes

        descriptor = memfd_create(b"pyswarm")
        try:
            os.write(descriptor, content)
            yield f"/proc/self/fd/{descriptor}"
        finally:
            os.close(descriptor)
        return
    descriptor, path = tempfile.mkstemp(prefix="pyswarm-", suffix=".pem")  # 0600
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
        yield path
    finally:
        os.unlink(path)


def native_path(text: str) -> str:
    """Return the string that names a spec's path in this process. On disk such a name is in UTF-8,
    whatever the node's locale."""
    return os.fsdecode(text.encode("utf-8", "surrogateescape"))
