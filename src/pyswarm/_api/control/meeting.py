"""The rendezvous directory, in which the processes of one host find their node.

The process that holds the lock file there runs the node and serves the socket beside it. Clients
use this module for both ``shared=True`` and ``own_process=True``.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pyswarm._io.ioutil import fork
from pyswarm.errors import InvalidArgument, Unavailable

SOCKET = "control.sock"
LOCK = "shared.lock"
RETRY_S = 0.05

TAKEOVER_S = 60.0
"""How long calls wait for another process to start the node."""

RESTART_FIRST_S, RESTART_MAX_S = 0.5, 10.0  # the pauses after restarts that have failed

SOCKET_PATH_BYTES_MAX = 103  # the limit on macOS; Linux allows 107


def directory_of(state_dir: object) -> Path:
    """Return the meeting directory of a shared node. Raises ``InvalidArgument``."""
    if not isinstance(state_dir, str | os.PathLike):
        raise InvalidArgument(
            "shared=True needs a state directory on disk, in which the processes meet"
        )
    return Path(state_dir)


def not_started(directory: Path, timeout: float) -> Unavailable:
    """Return the error for a client that timed out waiting for another process."""
    return Unavailable(
        f"the process that runs the node of {directory} has not started it within {timeout:g} s",
        hint="its log shows what it is waiting for",
    )


@contextmanager
def socket_path(directory: Path) -> Iterator[str]:
    """Return the socket's path. On Linux, a path that is too long is shortened through
    ``/proc/self/fd``."""
    path = os.fspath(directory / SOCKET)
    if len(os.fsencode(path)) <= SOCKET_PATH_BYTES_MAX or not os.path.isdir("/proc/self/fd"):
        yield path
        return
    descriptor = fork.close_on_fork(os.open(directory, os.O_RDONLY | os.O_DIRECTORY))
    try:
        yield f"/proc/self/fd/{descriptor}/{SOCKET}"
    finally:
        fork.close(descriptor)
