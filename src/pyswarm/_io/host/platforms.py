"""Refuses the features that do not work on Windows, before they import or change anything."""

import sys

from pyswarm.errors import Unimplemented

IS_WINDOWS: bool = sys.platform == "win32"
WINDOWS_HINT = "run it in WSL or a container; tests, in-memory swarms and clients work on Windows"


def require_unix(feature: str) -> None:
    """Raise ``Unimplemented`` on Windows. ``feature`` is the subject of the message."""
    if IS_WINDOWS:
        raise Unimplemented(f"{feature} needs Linux or macOS", hint=WINDOWS_HINT)
