"""The rendezvous directory, in which the processes of one host find their node.

The process that holds the lock file there runs the node and serves the socket beside it. Clients
use this module for both ``shared=True`` and ``own_process=True``.
"""

import os
from pathlib import Path

from pyswarm._io.host.paths import checked_path
from pyswarm.errors import InvalidArgument, Unavailable

SOCKET = "control.sock"
SOCKET_MODE = (
    0o600  # its clients have full control, and an existing directory may be open to others
)
LOCK = "shared.lock"
RETRY_S = 0.05

TAKEOVER_S = 60.0
"""How long calls wait for another process to start the node."""

RESTART_FIRST_S, RESTART_MAX_S = 0.5, 10.0  # the pauses after restarts that have failed


def directory_of(state_dir: object) -> Path:
    """Return the rendezvous directory of a shared node. Raises ``InvalidArgument``."""
    if not isinstance(state_dir, str | os.PathLike):
        raise InvalidArgument(
            "shared=True needs a state directory on disk, in which the processes meet"
        )
    return checked_path(state_dir, "state_dir")


def not_started(directory: Path, timeout: float) -> Unavailable:
    """Return the error for a client that timed out waiting for another process."""
    return Unavailable(
        f"the process that runs the node of {directory} has not started it within {timeout:g} s",
        hint="its log shows what it is waiting for",
    )
