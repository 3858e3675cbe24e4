"""Bugs that the simulators must find, planted in the product by tests alone."""

from planted import (
    backup_bugs,
    contention_bugs,
    formation_bugs,
    history_bugs,
    lock_bugs,
    planned_bugs,
    raft_bugs,
    replica_bugs,
    swarm_bugs,
)
from planted.table import BUGS, hunt, violation

__all__ = [
    "BUGS",
    "backup_bugs",
    "contention_bugs",
    "formation_bugs",
    "history_bugs",
    "hunt",
    "lock_bugs",
    "planned_bugs",
    "raft_bugs",
    "replica_bugs",
    "swarm_bugs",
    "violation",
]
