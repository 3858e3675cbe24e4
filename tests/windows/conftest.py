"""These tests need Windows. ``.ci/run windows`` runs them under Wine."""

import sys

collect_ignore_glob = [] if sys.platform == "win32" else ["test_*.py"]
