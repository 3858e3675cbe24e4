"""The entry point: ``python -m pyswarm.runner call MODULE:NAME``."""

from __future__ import annotations

import sys

from pyswarm.runner.calls import answer

if __name__ == "__main__":
    answer(sys.argv[2])
