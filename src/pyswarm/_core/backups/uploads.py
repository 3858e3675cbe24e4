"""Uploads a snapshot part by part, so that a failure costs one part and leaves nothing behind."""

from pyswarm._base.env import Entropy
from pyswarm._core.backups import layout
from pyswarm._core.backups.layout import Part, Record, StateKey, StoredSnapshot
from pyswarm._core.backups.requests import (
    BackupUnavailable,
    Create,
    Pause,
    SansIOCoroutine,
    create,
    delete,
)
from pyswarm._core.store import Store
from pyswarm.raft import Snapshot


class SnapshotUpload:
    """The upload of a store's present state, which includes all entries up to ``head``."""

    def __init__(
        self, store: Store, header: Snapshot, head: Record, key: StateKey, entropy: Entropy
    ) -> None:
        self.name: str = layout.snapshot_name(head.sequence + 1, entropy(8))
        self.sent: list[str] = []
        """The names of the parts that may be at the location."""
        self.stored: StoredSnapshot | None = None
        """The reference to the snapshot, once it is complete."""
        self.key: StateKey = key
        self.header, self.head, self._size = header, head, 0
        self._parts = layout.encode_parts(
            self.name, header, store.snapshot().chunks(), key, entropy
        )
        self._part: Part | None = None

    def step(self) -> SansIOCoroutine[None]:
        """Upload the next part. After a failure, that is the same part again."""
        while (part := self._part) is None:
            yield Pause(0.0)
            self._part = next(self._parts)
            if self._part is not None:
                self.sent.append(self._part.name)
        if (yield from create(Create(part.name, part.data))) != part.data:
            yield from delete([part.name])
            raise BackupUnavailable("the backup's store has kept a broken upload")
        self._part, self._size = None, self._size + part.size
        if part.is_last:
            self._parts = iter(())  # this frees the state
            self.stored = StoredSnapshot(
                name=self.name,
                parts=len(self.sent),
                size=self._size,
                index=self.header.index,
                sequence=self.head.sequence + 1,
                age=self.head.age,
                lock=self.key.lock,
                key_id=self.key.key_id,
            )
