"""Moves data from socket to socket inside the kernel, by ``splice(2)`` through a pipe (Linux)."""

import errno
import os
import sys
from contextlib import suppress

# No data has arrived, or the system does not allow `splice`. An ordinary read then takes over.
_NOT_FAILURES = (errno.EAGAIN, errno.EINVAL, errno.ENOSYS, errno.EPERM, errno.ENOMEM)


class Pipe:
    """The pipe of one loop. All connections share it, so it is empty between two calls."""

    __slots__ = ("_into", "_out")

    def __init__(self, out: int, into: int) -> None:
        self._out, self._into = out, into

    @classmethod
    def open(cls, size: int) -> Pipe | None:
        """Return a pipe for ``size`` bytes; None if the system lacks ``splice`` or does not allow
        such a large pipe."""
        if sys.platform != "linux":
            return None
        import fcntl

        pipe = cls(*os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC))
        try:
            fcntl.fcntl(pipe._into, fcntl.F_SETPIPE_SZ, size)
        except OSError:  # the user's pipes are over `fs.pipe-user-pages-soft`
            pipe.close()
            return None
        return pipe

    def move(self, source: int, target: int, most: int) -> tuple[int, bytes]:
        """Move up to ``most`` bytes; return the number read, and the bytes that ``target`` did not
        accept.

        Raises ``OSError`` if ``source`` has failed: the kernel reports that only once, and the next
        read would find a clean end. A failed ``target`` also fails the next ordinary write. If
        nothing was read, the caller must use an ordinary read to detect the end of the stream,
        because ``splice`` stops at TCP's urgent mark as if the data had ended.
        """
        try:
            left = size = os.splice(source, self._into, most)  # type: ignore[attr-defined, unused-ignore]
        except OSError as error:
            if error.errno in _NOT_FAILURES:
                return 0, b""
            raise
        with suppress(OSError):
            left -= os.splice(self._out, target, size)  # type: ignore[attr-defined, unused-ignore]
        return size, os.read(self._out, left) if left else b""

    def close(self) -> None:
        """Close both ends."""
        os.close(self._out)
        os.close(self._into)
