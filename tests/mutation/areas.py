"""The parts of the source whose rules the quick tests must protect, and the tests of each."""

from __future__ import annotations

from typing import NamedTuple


class Area(NamedTuple):
    """Glob patterns of files or folders, relative to the root of the checkout."""

    sources: tuple[str, ...]
    tests: tuple[str, ...]


def _area(sources: str, tests: str) -> Area:
    return Area(
        tuple(f"src/pyswarm/{pattern}" for pattern in sources.split()),
        tuple(f"tests/{pattern}" for pattern in tests.split()),
    )


AREAS = {
    "raft": _area("raft raftnode", "unit/raft unit/raftnode scripts/raft"),
    "storage": _area("storage", "unit/storage"),
    "locks": _area(
        "_core/node/locks.py _core/node/expiry.py _api/sdk/locks.py",
        """
        unit/**/test_lock*.py unit/_core/node/test_expir*.py unit/_core/node/test_fencing_tokens.py
        e2e/_api/sdk/test_lock*.py e2e/_api/sdk/test_expiring_objects.py
        e2e/_api/sdk/test_held_objects.py
        """,
    ),
    "ca": _area("ca secretstore", "unit/ca unit/secretstore"),
    "ipam": _area("ipam", "unit/ipam"),
    "scheduler": _area("scheduler", "unit/scheduler"),
    "orchestrator": _area("_core/orchestrator", "unit/_core/orchestrator scripts/updates"),
}
