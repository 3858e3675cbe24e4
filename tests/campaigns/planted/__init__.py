"""Bugs that the simulators must find, planted in the product by tests alone."""

from types import ModuleType

from campaigns.planted import (
    backup_bugs,
    contention_bugs,
    expiry_bugs,
    follower_bugs,
    formation_bugs,
    history_bugs,
    job_bugs,
    lock_bugs,
    machine_bugs,
    planned_bugs,
    raft_bugs,
    replica_bugs,
    swarm_bugs,
)
from campaigns.planted.table import BUGS, check, hunt, violation, violation_without_bug

__all__ = [
    "BUGS",
    "HISTORY_BUGS",
    "OTHER_BUGS",
    "REPLICA_BUGS",
    "backup_bugs",
    "check",
    "contention_bugs",
    "expiry_bugs",
    "follower_bugs",
    "formation_bugs",
    "hunt",
    "job_bugs",
    "lock_bugs",
    "machine_bugs",
    "planned_bugs",
    "raft_bugs",
    "swarm_bugs",
    "violation",
    "violation_without_bug",
]


def _bugs_of(*modules: ModuleType) -> list[str]:
    names = [module.__name__ for module in modules]
    return [name for name, bug in BUGS.items() if bug.plant.__module__ in names]


# Each list has a test file of its own, because pytest distributes whole files.
REPLICA_BUGS = _bugs_of(replica_bugs)
HISTORY_BUGS = _bugs_of(history_bugs, backup_bugs)
OTHER_BUGS = [name for name in BUGS if name not in REPLICA_BUGS + HISTORY_BUGS]
