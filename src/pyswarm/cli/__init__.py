"""Internal: ``pyswarm`` in a terminal: thin commands over the packages that do the work.

The commands need the ``cli`` extra; a daemon that serves the Docker Engine API needs ``daemon``.
The base install has the entry point too, so that ``pyswarm`` without the extra prints the extra's
name in one line.
"""

from __future__ import annotations

import os
import signal
import sys

# The modules that an extra brings; a missing one means that it is not installed.
EXTRAS = {"click": "cli", "rich": "cli", "yaml": "cli", "h11": "daemon"}
WHAT_NEEDS = {"cli": "the command line", "daemon": "the Docker Engine API"}
EXIT_USAGE = 2
EXIT_TERMINATED = 128 + signal.SIGTERM  # a shell's status for a process that the signal ended


def main() -> None:
    """Run the command line in ``sys.argv``; never returns."""
    if os.getpid() == 1:  # in a container: the kernel drops signals without a handler
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(EXIT_TERMINATED))
    try:
        from pyswarm.cli.commands import pyswarm

        pyswarm(prog_name="pyswarm")
    except ModuleNotFoundError as error:
        extra = EXTRAS.get(error.name or "")
        if extra is None:
            raise
        print(
            f"pyswarm: {WHAT_NEEDS[extra]} needs the `{extra}` extra ({error.name} is not "
            f"installed): pip install 'pyswarm-orchestrator[{extra}]'",
            file=sys.stderr,
        )
        raise SystemExit(EXIT_USAGE) from None
