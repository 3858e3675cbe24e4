"""A table of which many nodes keep a copy: the routing mesh's, or a network's.

Each row is encoded once, when it changes. The table's *digest* identifies its content, so it means
the same to every leader, also after a restore. A node states the digest of its copy. If the table
has recently had that digest, the node gets the rows that have changed since, and otherwise all.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from itertools import islice
from typing import Any, Generic, NamedTuple, TypeVar

from pyswarm.model.encoding.shared_rows import EncodedRows, digest_of
from pyswarm.model.wire import packed

U = TypeVar("U")

EMPTY_DIGEST = 1  # 0 stands for a node without a copy

JOURNAL_ROWS_MIN = 1024
"""A table remembers as many changes as it has rows, and at least this many. Beyond that, the whole
table is hardly larger than its changes."""

UPDATES_MAX = 16  # cached updates; most nodes need one of a few


class Rows(NamedTuple):
    """The rows of one kind that a node lacks, and the ids of those that it must remove."""

    present: EncodedRows
    removed: tuple[str, ...]


class SharedTable(ABC, Generic[U]):
    """Rows of several kinds, from which updates of the type ``U`` are made."""

    def __init__(self, *kinds: type) -> None:
        self.digest: int = EMPTY_DIGEST
        self._rows: dict[type, dict[str, Any]] = {kind: {} for kind in kinds}
        self._encoded: dict[type, dict[str, bytes]] = {kind: {} for kind in self._rows}
        self._journal: deque[tuple[type, str, int]] = deque()
        """The latest changes, as the row's kind and id, and the digest before the change."""
        self._changes = 0
        self._changes_at: dict[int, int] = {}  # by each digest in the journal
        self._updates: dict[int, U] = {}  # by the digest that they apply to

    def get(self, kind: type, id: str) -> Any:
        return self._rows[kind].get(id)

    def put(self, kind: type, id: str, row: object) -> bool:
        """Set a row, or remove it if ``row`` is None. Return whether that is a change."""
        rows, encoded = self._rows[kind], self._encoded[kind]
        if rows.get(id) == row:
            return False
        self._record(kind, id)
        if id in rows:
            self.digest ^= digest_of(encoded[id])
        if row is None:
            del rows[id], encoded[id]
        else:
            rows[id], encoded[id] = row, packed(row)
            self.digest ^= digest_of(encoded[id])
        return True

    def forget_changes(self) -> None:
        """Make every node with an older copy get the whole table."""
        self._journal.clear()
        self._changes_at.clear()

    def update_for(self, digest: int) -> tuple[int, U]:
        """Return the update for the copy with this digest. It follows the digest that it applies
        to, which is 0 for the whole table."""
        base = digest if digest == self.digest or digest in self._changes_at else 0
        if base not in self._updates:
            if len(self._updates) >= UPDATES_MAX:
                self._updates.clear()
            rows = [self._rows_since(base, kind) for kind in self._rows]
            self._updates[base] = self._update(not base, rows)
        return base, self._updates[base]

    @abstractmethod
    def _update(self, is_full: bool, rows: list[Rows]) -> U:
        """Return the update that has these rows of each kind."""

    def _record(self, kind: type, id: str) -> None:
        self._updates.clear()
        self._journal.append((kind, id, self.digest))
        self._changes_at[self.digest] = self._changes
        self._changes += 1
        kept = max(JOURNAL_ROWS_MIN, sum(map(len, self._rows.values())))
        while len(self._journal) > kept:
            *_, digest = self._journal.popleft()
            if self._changes - self._changes_at[digest] > len(self._journal):  # it has not recurred
                del self._changes_at[digest]

    def _rows_since(self, base: int, kind: type) -> Rows:
        rows, encoded = self._rows[kind], self._encoded[kind]
        if not base:
            return Rows(EncodedRows.of(rows.values(), encoded.values()), ())
        count = 0 if base == self.digest else self._changes - self._changes_at[base]
        latest = [id for of, id, _ in islice(reversed(self._journal), count) if of is kind]
        ids = dict.fromkeys(reversed(latest))
        kept = [id for id in ids if id in rows]
        present = EncodedRows.of([rows[id] for id in kept], [encoded[id] for id in kept])
        return Rows(present, tuple([id for id in ids if id not in rows]))
