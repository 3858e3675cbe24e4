"""Internal: the store of versioned objects, with indexes, transactions, watches, forks and
snapshots."""

from __future__ import annotations

from pyswarm.store.change import Change as Change, Changes as Changes, Commit as Commit
from pyswarm.store.reader import Reader as Reader
from pyswarm.store.records import REQUESTS_MAX as REQUESTS_MAX, expire_requests as expire_requests
from pyswarm.store.snapshot import Digest as Digest, SnapshotWriter as SnapshotWriter
from pyswarm.store.store import SnapshotReader as SnapshotReader, Store as Store
from pyswarm.store.transaction import (
    TURN_CHANGES_MAX as TURN_CHANGES_MAX,
    Savepoint as Savepoint,
    Transaction as Transaction,
)
from pyswarm.store.watch import HISTORY_CHANGES_MAX as HISTORY_CHANGES_MAX, Watch as Watch
