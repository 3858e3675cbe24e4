"""Stores a restored state as a new backup, from which replicas without state can start."""

from contextlib import suppress

import attrs

from pyswarm._core.backups import layout
from pyswarm._core.backups.founding import COPY_TOKEN_MARGIN_S, Restored, create_exclusively
from pyswarm._core.backups.layout import Record, StateKey
from pyswarm._core.backups.reader import Reader
from pyswarm._core.backups.requests import BackupUnavailable, SansIOCoroutine, delete, retry
from pyswarm._core.backups.uploads import SnapshotUpload
from pyswarm.errors import AlreadyExists, DamagedBackup, NewerFormat, SwarmError, WrongSecret
from pyswarm.raft import Snapshot, latest_configuration


def write_copy(restored: Restored, target: Reader) -> SansIOCoroutine[None]:
    """Store a restored state as a closed backup at an empty location. Raises ``AlreadyExists``,
    unless the location holds this very copy, so that an interrupted call can be repeated."""
    state, store, codec = restored.state, restored.store, target.codec
    in_use = AlreadyExists("the target location holds a backup already", hint="choose a new prefix")
    record = attrs.evolve(
        state.record,
        sequence=1,
        owner=layout.owner_name(store.swarm.id, restored.epoch),
        former_owners=restored.owners,
        is_closed=True,
        token_time=restored.token_time + COPY_TOKEN_MARGIN_S,
        age=0.0,
        oldest=1,
        format=store.swarm.format,
        earlier_keys=(),
        rewinds=(),
        segments=(),
        segment_bytes=0,
    )
    if (yield from target.newest_sequence()) or (yield from target.snapshot_sequences()) - {1}:
        if (yield from _holds_unused_copy(target, record)):
            return
        raise in_use
    configuration = latest_configuration(state.snapshot, state.entries)
    header = Snapshot(state.index, state.record.term, configuration)
    key = StateKey.of(store.swarm, codec.seed)
    upload = SnapshotUpload(store, header, Record(), key, codec.entropy)
    try:
        while upload.stored is None:
            target.on_progress(len(upload.sent), 0, "objects")
            yield from retry(upload.step)
    except SwarmError:
        with suppress(BackupUnavailable):
            yield from delete(upload.sent)
        raise
    record = attrs.evolve(record, snapshot=upload.stored)
    if not (
        yield from create_exclusively(codec, record, layout.backup_key(store.swarm, codec.seed))
    ):
        yield from delete(upload.sent)
        raise in_use


def _holds_unused_copy(target: Reader, record: Record) -> SansIOCoroutine[bool]:
    """Return whether an earlier attempt has stored ``record`` with all of its snapshot, and no
    swarm has started from it."""
    try:
        head = yield from target.head()
    except DamagedBackup, NewerFormat, WrongSecret:
        return False
    if head is None or head.snapshot is None:
        return False
    # Each attempt draws its own epoch and names, and the source's token clock may have advanced.
    same = attrs.evolve(head, owner=record.owner, snapshot=record.snapshot)
    if attrs.evolve(same, token_time=record.token_time) != record:
        return False
    has_token_margin = head.token_time >= record.token_time - COPY_TOKEN_MARGIN_S / 2
    return has_token_margin and not (yield from target.first_missing(head, {1}, 1))
