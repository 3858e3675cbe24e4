"""Keeps shipped modules from replacing those that the runner imports.

The runner imports most modules only when it needs them. If shipped code has one of their names, it
imports them all beforehand, while that code is still at the end of ``sys.path``.
"""

from __future__ import annotations

import os
import sys
from importlib import import_module

LIBRARIES = frozenset({"attr", "attrs", "msgpack", "pyswarm"})

LATE_IMPORTS = (
    *("pyswarm.runner.values", "pyswarm.runner.services", "pyswarm._io.host.signals"),
    *("_colorize", "annotationlib", "ast", "asyncio", "dataclasses", "enum", "inspect"),
    *("linecache", "re", "signal", "threading", "tokenize", "traceback", "typing"),
    *("unicodedata", "warnings"),
)
"""What the runner and its libraries import while the function is loaded, or afterwards."""


def protect_imports(code_dir: str) -> None:
    """Import the runner's modules now, if the code in this directory could hide any of them."""
    shipped = {
        name.partition(".")[0]
        for name in os.listdir(code_dir)
        if name.endswith((".py", ".pyc", ".so")) or os.path.exists(f"{code_dir}/{name}/__init__.py")
    }
    clashes = shipped & {*sys.stdlib_module_names, *LIBRARIES, "typing_extensions"}
    if not clashes:
        return
    reserved = {*sys.modules, *LIBRARIES, *LATE_IMPORTS}
    for name in LATE_IMPORTS:
        import_module(name)
    # The runner now holds its references, so the function can have its own "queue" or "token".
    released = shipped - reserved
    for name in [name for name in sys.modules if name.partition(".")[0] in released]:
        del sys.modules[name]
