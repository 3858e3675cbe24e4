"""Internal: the ``pyswarm`` command line, a thin layer over the packages that do the work.

The commands need the ``cli`` extra. The base install has the entry point too, so that ``pyswarm``
without the extra prints one line that names the missing packages.
"""

from __future__ import annotations

import gc
import io
import os
import signal
import sys
from importlib.util import find_spec

# The optional modules that commands import, and their requirements in the extra `cli`.
PACKAGES = {"click": "click>=8.5", "rich": "rich>=15.0", "yaml": "pyyaml>=6.0.5"}
EXIT_USAGE = 2
EXIT_TERMINATED = 128 + signal.SIGTERM  # a shell's status for a process that the signal ended
PAUSE_OBJECTS = 300_000  # more than any command imports


def script() -> None:
    """Run :func:`main` in a process that ends with it. Imports leave little garbage, so collections
    during them and at the exit would waste a sixth of a short command's time."""
    thresholds = gc.get_threshold()
    gc.set_threshold(PAUSE_OBJECTS)
    try:
        main(thresholds)
    finally:
        gc.freeze()


def main(thresholds: tuple[int, ...] = ()) -> None:
    """Run the command line in ``sys.argv``; never returns. A daemon gives the garbage collector
    these ``thresholds`` back before its node starts."""
    if os.getpid() == 1:  # in a container: the kernel drops signals without a handler
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(EXIT_TERMINATED))
    if isinstance(sys.stdout, io.TextIOWrapper):  # the locale may not have every character
        sys.stdout.reconfigure(errors="backslashreplace")
    try:
        from pyswarm.cli.commands import pyswarm

        pyswarm(prog_name="pyswarm", obj=thresholds)
    except ModuleNotFoundError as error:
        if error.name not in PACKAGES:
            raise
        missing = " ".join(f'"{PACKAGES[module]}"' for module in PACKAGES if not find_spec(module))
        print(f"pyswarm: this command needs more packages: pip install {missing}", file=sys.stderr)
        raise SystemExit(EXIT_USAGE) from None
