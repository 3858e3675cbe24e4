"""Moves data from socket to socket inside the kernel, by ``splice(2)`` through a pipe (Linux)."""

from __future__ import annotations

import os
import sys
from contextlib import suppress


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

        Errors are ignored, since the next ordinary read or write reports them. If nothing was read,
        the caller must also use an ordinary read to detect the end of the stream, because
        ``splice`` stops at TCP's urgent mark as if the data had ended.
        """
        left = size = 0
        with suppress(OSError):
            left = size = os.splice(source, self._into, most)
            left -= os.splice(self._out, target, size)
        return size, os.read(self._out, left) if left else b""

    def close(self) -> None:
        """Close both ends."""
        os.close(self._out)
        os.close(self._into)
