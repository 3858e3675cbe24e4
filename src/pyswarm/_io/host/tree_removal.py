"""The only recursive removal in pyswarm. It follows no link and enters no mount.

A directory is entered only after ``rmdir`` has refused it for not being empty. For a mount point,
the kernel answers ``EBUSY`` instead. Unlike a comparison of device numbers, that also reveals a
bind mount of the same file system, and it does not wait for a mount's file server.

The zygote receives this file as source code, so it uses only a few standard modules. Other code
calls :func:`~pyswarm._io.host.temporary.remove_tree`, which logs what is left.
"""

import errno
import os
import stat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable


def remove_entries(top: str, keep: Callable[[str], bool] | None = None) -> dict[str, OSError]:
    """Remove a directory, except for its entries whose names ``keep`` selects. Return the paths
    that could not be removed, each with its error.

    The tree may have read-only directories (Go's module cache has them) and any depth, so only the
    current directory is open.
    """
    left: dict[str, OSError] = {}
    path: list[str] = []  # the names that lead to the current directory
    levels: list[tuple[os.stat_result | None, list[str]]] = [(None, [top])]  # with pending names
    current: int | None = None
    try:
        while path or levels[0][1]:
            if not (pending := levels[-1][1]):
                levels.pop()
                current = _leave(current, levels[-1][0])
                _remove_emptied(path, current, left)
                continue
            name = pending.pop()
            try:
                if (path and _unlink(name, current)) or _remove_if_empty(name, current):
                    continue
                entered, info, names = _enter(name, current)
            except FileNotFoundError:
                continue
            except OSError as error:
                left[os.path.join(*path, name)] = error
                continue
            if current is not None:
                os.close(current)
            current = entered
            if keep is not None and not path:
                names = [entry for entry in names if not keep(entry)]
            path.append(name)
            levels.append((info, names))
    except OSError as error:
        left[os.path.join(*path)] = error
    finally:
        if current is not None:
            os.close(current)
    return left


def _unlink(name: str, parent: int | None) -> bool:
    """Remove a file or a link. Return False for a directory."""
    try:
        os.unlink(name, dir_fd=parent)
    except OSError as error:
        is_refused = error.errno == errno.EPERM  # the answer of macOS for a directory
        if error.errno == errno.EISDIR or (
            is_refused and stat.S_ISDIR(os.lstat(name, dir_fd=parent).st_mode)
        ):
            return False
        raise
    return True


def _remove_if_empty(name: str, parent: int | None) -> bool:
    try:
        os.rmdir(name, dir_fd=parent)
    except OSError as error:
        if error.errno in (errno.ENOTEMPTY, errno.EEXIST):
            return False
        raise
    return True


def _remove_emptied(path: list[str], parent: int | None, left: dict[str, OSError]) -> None:
    """Remove the last directory of ``path``, unless something has stayed in it."""
    name = path.pop()
    try:
        _remove_if_empty(name, parent)
    except FileNotFoundError:
        pass
    except OSError as error:
        left[os.path.join(*path, name)] = error


def _enter(name: str, parent: int | None) -> tuple[int, os.stat_result, list[str]]:
    """Open a directory, and return its descriptor, its status and its entries."""
    # Root needs no permission, and must not change the mode of what a task swaps in meanwhile.
    if os.geteuid() != 0:
        info = os.lstat(name, dir_fd=parent)
        is_closed = stat.S_ISDIR(info.st_mode) and ~info.st_mode & stat.S_IRWXU
        if is_closed and info.st_uid == os.geteuid():
            os.chmod(name, stat.S_IMODE(info.st_mode) | stat.S_IRWXU, dir_fd=parent)
    fd = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
    try:
        return fd, os.stat(".", dir_fd=fd), os.listdir(fd)  # "." proves that ".." can be reached
    except OSError:
        os.close(fd)
        raise


def _leave(current: int | None, expected: os.stat_result | None) -> int | None:
    """Close the current directory, and return its parent, or None above the top."""
    assert current is not None
    parent = None
    if expected is not None:
        parent = os.open("..", os.O_RDONLY | os.O_DIRECTORY, dir_fd=current)
        if not os.path.samestat(os.fstat(parent), expected):
            os.close(parent)
            raise OSError(errno.ESTALE, "It was moved during its removal")
    os.close(current)
    return parent
