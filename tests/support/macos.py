"""The command that runs Python as on macOS: simulated, except on a Mac."""

import sys
from pathlib import Path

SIMULATION = Path(__file__).parents[1] / "e2e" / "simulate_macos.py"
MACOS_PYTHON = [sys.executable] if sys.platform == "darwin" else [sys.executable, str(SIMULATION)]
