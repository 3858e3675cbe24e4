"""Unix sockets in directories of any depth.

A socket's address holds only about 100 bytes, and on macOS the temporary directory alone takes half
of them. A longer path is replaced by a short one just for the call of ``bind`` or ``connect``, so
everything else uses the real path, and a cleaner of temporary files cannot break a running node.
"""

import errno
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import trio

from pyswarm._io.host import fork
from pyswarm._io.host.paths import SOCKET_PATH_BYTES_MAX
from pyswarm._io.host.platforms import require_unix
from pyswarm._io.host.temporary import scratch_directory

BACKLOG_WAIT_S, BACKLOG_RETRY_S = 10.0, 0.1
_ALIAS_LENGTH = 20  # a directory with a shorter path gains nothing from an alias


@contextmanager
def socket_address(path: str | os.PathLike[str]) -> Iterator[str]:
    """Return an address for the socket at ``path``, valid during the block. Raises ``OSError``."""
    require_unix("a Unix socket")
    directory, name = os.path.split(path)
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX or len(directory) <= _ALIAS_LENGTH:
        yield os.fspath(path)
    elif sys.platform == "linux" and os.path.isdir("/proc/self/fd"):
        descriptor = fork.close_on_fork(os.open(directory, os.O_PATH | os.O_DIRECTORY))
        try:
            yield f"/proc/self/fd/{descriptor}/{name}"
        finally:
            fork.close(descriptor)
    else:
        # The link is in a private directory, so that no other user can replace it.
        with scratch_directory(Path("/tmp"), prefix="") as private:
            os.symlink(os.path.realpath(directory), f"{private}/link")
            yield f"{private}/link/{name}"


async def connect_unix(path: str | os.PathLike[str]) -> trio.SocketStream:
    """Connect to the socket at ``path``, and wait while its backlog is full. Raises ``OSError``."""
    with socket_address(path) as address, trio.move_on_after(BACKLOG_WAIT_S):
        while True:
            stream = await trio.open_unix_socket(address)
            # Linux answers EAGAIN for a full backlog, which trio takes for a connection.
            with suppress(OSError):
                stream.socket.getpeername()
                return stream
            stream.socket.close()
            await trio.sleep(BACKLOG_RETRY_S)
    raise OSError(errno.EAGAIN, "too many other clients wait to be accepted")
