"""The files in a state directory by which a client finds the daemon."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from pyswarm._base.file_names import HOST_LOCK
from pyswarm._io.host.paths import is_socket

LOCK = HOST_LOCK
"""The file that a running daemon keeps locked."""

CONTROL = "control.sock"
"""The control socket's default name, in the state directory."""

CONTROL_ADDRESS = "control-address"
"""The file in the state directory that holds the control socket's path, if that is elsewhere."""


def api_socket(control: Path) -> Path:
    """Return the path at which the daemon with this control socket always serves the Engine API."""
    return control.with_name(f"{control.name.removesuffix('.sock')}.api")


def control_socket(state_dir: Path) -> Path:
    """Return the path of the control socket of the daemon that uses ``state_dir``."""
    with suppress(OSError, ValueError):
        recorded = Path(os.fsdecode((state_dir / CONTROL_ADDRESS).read_bytes()))
        if is_socket(recorded):
            return recorded
    return state_dir / CONTROL
