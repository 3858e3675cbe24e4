"""The entry point: ``python -m pyswarm.runner call|serve MODULE:NAME``."""

from __future__ import annotations

import sys

from pyswarm.runner.calls import CALL, run_and_reply
from pyswarm.runner.shadowing import protect_imports as protect_imports  # for RUNNER_PROGRAM


def main(mode: str, name: str) -> int:
    """Run the function, and return the exit code."""
    if mode == CALL:
        run_and_reply(name)
    from pyswarm.runner.services import serve

    return serve(name)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:3]))
