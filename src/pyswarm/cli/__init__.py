"""Internal: the ``pyswarm`` command line, a thin layer over the packages that do the work.

The commands need the ``cli`` extra. The base install has the entry point too, so that ``pyswarm``
without the extra prints one line that names the missing packages.
"""

from __future__ import annotations

import io
import os
import signal
import sys
from importlib.util import find_spec

# The optional modules that commands import, and their requirements in the extra `cli`.
PACKAGES = {"click": "click>=8.2", "rich": "rich>=13", "yaml": "pyyaml>=6"}
EXIT_USAGE = 2
EXIT_TERMINATED = 128 + signal.SIGTERM  # a shell's status for a process that the signal ended


def main() -> None:
    """Run the command line in ``sys.argv``; never returns."""
    if os.getpid() == 1:  # in a container: the kernel drops signals without a handler
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(EXIT_TERMINATED))
    if isinstance(sys.stdout, io.TextIOWrapper):  # the locale may not have every character
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        from pyswarm.cli.commands import pyswarm

        pyswarm(prog_name="pyswarm")
    except ModuleNotFoundError as error:
        if error.name not in PACKAGES:
            raise
        missing = " ".join(f'"{PACKAGES[module]}"' for module in PACKAGES if not find_spec(module))
        print(f"pyswarm: this command needs more packages: pip install {missing}", file=sys.stderr)
        raise SystemExit(EXIT_USAGE) from None
