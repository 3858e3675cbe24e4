"""Internal: the store of versioned objects, with indexes, transactions, watches, forks and
snapshots."""

from pyswarm._core.store.change import Change as Change, Changes as Changes, Commit as Commit
from pyswarm._core.store.reader import Reader as Reader
from pyswarm._core.store.records import (
    REQUESTS_MAX as REQUESTS_MAX,
    expire_requests as expire_requests,
)
from pyswarm._core.store.snapshot import Digest as Digest, SnapshotWriter as SnapshotWriter
from pyswarm._core.store.store import SnapshotReader as SnapshotReader, Store as Store
from pyswarm._core.store.transaction import (
    TURN_CHANGES_MAX as TURN_CHANGES_MAX,
    Savepoint as Savepoint,
    Transaction as Transaction,
)
from pyswarm._core.store.watch import HISTORY_CHANGES_MAX as HISTORY_CHANGES_MAX, Watch as Watch
