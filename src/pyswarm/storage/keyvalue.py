"""Keeps a node's state in a key-value store that the application provides.

:class:`Storage` is all that the application implements. :class:`KeyValueDirectory` builds a
:class:`~.directory.StateDirectory` on it, and takes care of ordering, batching and encryption::

    key                 the data key, wrapped by the unlock key while autolock is on
    state/<name>        the node's small state
    log/hard-state      a manager's term and vote
    log/snapshot        its latest snapshot
    log/entry/<index>   the entries after that snapshot

Every value except ``key`` is encrypted with AES-256-GCM, under a key derived from the data key and
a random salt, and is bound to its name. One thread makes all writes, in the order of submission.
:mod:`.bounded` keeps each call of the storage small.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from itertools import groupby
from logging import getLogger
from typing import Any, Protocol

import msgpack
import trio

from pyswarm._base.env import system_entropy
from pyswarm._io.loops import run_under_trio
from pyswarm.errors import (
    DamagedRecords,
    MissingFile,
    NewerFormat,
    ReadFailed,
    StorageLocked,
    WriteFailed,
    WrongUnlockKey,
    exception_text,
)
from pyswarm.model.encoding.format_gates import SPLIT_FORMAT
from pyswarm.raft.configuration import decode_configuration, encode_configuration
from pyswarm.raft.entry import Entry, EntryKind, HardState
from pyswarm.raft.records import MARKED_FORMAT, SALT_BYTES, decode_hard_state, encode_hard_state
from pyswarm.raft.snapshot import Snapshot
from pyswarm.secretstore import UnlockKey
from pyswarm.storage.bounded import BYTES_MAX, BoundedStorage, Changes, merge_changes
from pyswarm.storage.directory import SET_ASIDE, unused_aside_name
from pyswarm.storage.keys import KEY_BYTES, NONCE_BYTES, FileSeal
from pyswarm.storage.memory import apply_changes
from pyswarm.storage.protocol import FORMAT_RECORD, Batch, Done, Identity, Recovered
from pyswarm.storage.writer import DiskThread, until_done

_log = getLogger("pyswarm.storage")

FORMAT = 1
KEY, STATE, LOG = "key", "state/", "log/"
HARD_STATE, SNAPSHOT, ENTRY = "log/hard-state", "log/snapshot", "log/entry/"
MARK = STATE + FORMAT_RECORD

_NONCE = bytes(NONCE_BYTES)  # each derived key encrypts one value, so the nonce may be constant

_NEEDS_RESTART = "the outcome is unknown, so the node writes nothing more until it is restarted"

CLOSE_TIMEOUT_S = 20.0  # how long a stopping node waits for its last writes


class Storage(Protocol):
    """A durable key-value store for one node: the ``storage`` argument of ``Cluster.init``.

    Both methods may block. They are called from worker threads, but never concurrently. Keys are
    ASCII strings of up to 128 characters, and values are encrypted.
    """

    def load(self) -> Mapping[str, bytes]:
        """Return all keys with their values."""
        ...

    def write(self, changes: Mapping[str, bytes | None], /) -> None:
        """Set these keys, and delete those whose value is None, whether or not they exist.

        The changes must be atomic, and durable when the call returns. One call has at most 128
        keys and 1 MiB of values. After an exception, a worker repeats the call, and a manager gives
        up its vote until it is restarted.
        """
        ...


class _EncryptedStorage:
    """Encrypts the values of a :class:`Storage`. This is the disk thread's writer."""

    def __init__(self, storage: Storage) -> None:
        self.storage: BoundedStorage = _bounded(storage)
        self._data_key = system_entropy(KEY_BYTES)
        self._is_key_stored = False
        self._format = FORMAT
        self._swarm_format = 1  # the value of ``MARK``
        self._has_log = False
        self._may_write = True
        self._unwritten: Changes = {}
        self.error: WriteFailed | None = None
        self.unlock_key: UnlockKey | None = None
        self.version: int = 0

    def load(self, unlock_key: UnlockKey | None) -> dict[str, bytes]:
        """Return all values, decrypted."""
        try:
            stored = _current_values(self.storage.load())
        except Exception as error:
            raise ReadFailed(f"the storage could not be read: {exception_text(error)}") from error
        if not stored:
            self.unlock_key = unlock_key  # a swarm with autolock is locked from its first write
            return {}
        if KEY not in stored:
            raise MissingFile(KEY)
        self._load_key(stored.pop(KEY), unlock_key)
        values = {}
        for name, sealed in stored.items():
            if (value := _decrypt(self._data_key, name, sealed)) is None:
                raise _damaged(name)
            values[name] = value
        self._note_stored(values)
        return values

    def _load_key(self, record: bytes, unlock_key: UnlockKey | None) -> None:
        try:
            format, *fields = msgpack.unpackb(record)
            if format > MARKED_FORMAT and format != SPLIT_FORMAT:
                raise NewerFormat(f"the storage has format {format}, of a newer pyswarm")
            self.version, is_wrapped, data_key = fields
        except ValueError, TypeError:
            raise _damaged(KEY) from None
        if is_wrapped:
            if unlock_key is None:
                raise StorageLocked
            if (data_key := _decrypt(unlock_key.key, KEY, data_key)) is None:
                raise WrongUnlockKey
            self.unlock_key = unlock_key
        self._data_key, self._is_key_stored, self._format = data_key, True, format

    def write(self, items: list[Any]) -> BaseException | None:
        """Write several sets of changes in order, each of them atomically.

        A failed write has an unknown outcome, and may even take effect after later ones. That must
        not undo a vote, an entry or a change of the data key, so nothing more is written then. Only
        a worker's records are written again, with the next write.
        """
        if not self._may_write:
            return self.error
        items = [*({name: value} for name, value in self._unwritten.items()), *filter(None, items)]
        merged: Changes = {name: value for item in items for name, value in item.items()}
        was_key_stored = self._is_key_stored
        try:
            for format, run in groupby(items, _marked_format):
                if format is not None and format < SPLIT_FORMAT <= self._swarm_format:
                    self._join_parts(format)
                for changes in merge_changes(map(self._encrypt_changes, run)):
                    self.storage.write(changes, self._swarm_format)
                self._swarm_format = format or self._swarm_format
        except BaseException as error:
            concerns_log = self._has_log or any(name.startswith(LOG) for name in merged)
            self._may_write = not concerns_log and KEY not in merged
            self._unwritten, self._is_key_stored = merged, was_key_stored
            message = f"the storage could not be written: {exception_text(error)}"
            if self.error is None:  # a retry may succeed before anything else reports it
                _log.warning("%s", message)
            self.error = WriteFailed(message if self._may_write else f"{message}; {_NEEDS_RESTART}")
            self.error.__cause__ = error
        else:
            self._unwritten, self.error = {}, None
            self._note_stored(merged)
        return self.error

    def _join_parts(self, format: int) -> None:
        """Store each value whole again, before the mark admits a release that cannot join parts."""
        for name, value in _current_values(self.storage.load()).items():
            if len(value) > BYTES_MAX:
                self.storage.write({name: value}, format)

    def _note_stored(self, changes: Mapping[str, bytes | None]) -> None:
        self._swarm_format = _marked_format(changes) or self._swarm_format
        if HARD_STATE in changes:
            self._has_log = changes[HARD_STATE] is not None

    def _encrypt_changes(self, item: Changes) -> Changes:
        changes: Changes = {
            name: None if value is None else _encrypt(self._data_key, name, value)
            for name, value in item.items()
        }
        if (format := _marked_format(item)) is not None:
            self._format = FORMAT if item[MARK] is None else MARKED_FORMAT
            # A release before that format would take parts for damage before it reads the mark.
            if format >= SPLIT_FORMAT:
                self._format = SPLIT_FORMAT
        if MARK in changes or not self._is_key_stored:
            changes[KEY], self._is_key_stored = self._key_record(), True
        return changes

    def _key_record(self) -> bytes:
        wrapper, key = self.unlock_key, self._data_key
        stored = key if wrapper is None else _encrypt(wrapper.key, KEY, key)
        return bytes(msgpack.packb((self._format, self.version, wrapper is not None, stored)))

    def rewrap(self, unlock_key: UnlockKey | None, version: int, keys_version: int) -> None:
        """Encrypt everything again under a new data key, since the old key may have been
        exposed."""
        is_reset = version == 0 and unlock_key is None
        if not is_reset and version <= self.version:
            return
        is_due = self._is_key_stored if is_reset else keys_version > self.version
        if unlock_key == self.unlock_key and not is_due:
            return
        if (error := self.write([])) is not None:
            raise error
        values = self.load(self.unlock_key)
        self._data_key, self._is_key_stored = system_entropy(KEY_BYTES), False
        self.unlock_key, self.version = unlock_key, version
        if (error := self.write([{KEY: None, **values}])) is not None:
            raise error


def _marked_format(changes: Mapping[str, bytes | None]) -> int | None:
    """Return the storage format that these changes set; None if they leave it as it is."""
    return int(changes[MARK] or 1) if MARK in changes else None


def _bounded(storage: Storage) -> BoundedStorage:
    # The methods are looked up for each call, because applications' tests replace them.
    return BoundedStorage(lambda: storage.load(), lambda changes: storage.write(changes))


def _current_values(stored: Mapping[str, bytes]) -> dict[str, bytes]:
    return {name: value for name, value in stored.items() if not name.startswith(SET_ASIDE)}


def set_aside_values(storage: Storage, format: int) -> str:
    """Move a stopped node's keys under a new prefix, and return that. ``format`` is the storage
    format of its swarm. Blocking. Raises ``WriteFailed``."""
    bounded = _bounded(storage)
    try:
        stored = bounded.load()
        prefix = unused_aside_name([name.partition("/")[0] for name in stored]) + "/"
        values = _current_values(stored)
        moved = {prefix + name: value for name, value in values.items()}
        bounded.write(dict.fromkeys(values) | moved, format)
    except Exception as error:
        raise WriteFailed(f"the storage could not be written: {exception_text(error)}") from error
    return prefix


def _encrypt(key: bytes, name: str, value: bytes) -> bytes:
    salt = system_entropy(SALT_BYTES)
    return salt + FileSeal(key, salt).encrypt(_NONCE, value, name.encode())


def _decrypt(key: bytes, name: str, sealed: bytes) -> bytes | None:
    return FileSeal(key, sealed[:SALT_BYTES]).decrypt(_NONCE, sealed[SALT_BYTES:], name.encode())


def _damaged(name: str) -> DamagedRecords:
    return DamagedRecords(
        f"the value of {name!r} in the storage is damaged or missing, or belongs to another node",
        hint="give each node a storage of its own, which returns values exactly as written",
    )


Submit = Callable[[Changes, Done | None], None]


class KeyValueDirectory:
    """A :class:`~.directory.StateDirectory` on a :class:`Storage`. Opening it blocks."""

    notes: tuple[str, ...] = ()

    def __init__(self, storage: Storage, unlock_key: UnlockKey | None = None) -> None:
        self._sealed = _EncryptedStorage(storage)
        values = self._sealed.load(unlock_key)
        self.disk: DiskThread = DiskThread()
        submit = partial(self.disk.submit, self._sealed)
        self.state: _State = _State(values, submit)
        self._log = _Log(values, submit)

    def log(self, identity: Identity) -> _Log:
        """Return the log. The data key already ties it to this node's state."""
        return self._log

    def has_log(self) -> bool:
        """Return whether a log was ever written here."""
        return self._log.exists

    def drop_log(self, done: Done | None = None) -> None:
        """Remove the log, after all earlier writes."""
        self._log.start_empty(done)

    @property
    def error(self) -> WriteFailed | None:
        """The error of the last write, or None."""
        return self._sealed.error

    @property
    def unlock_key(self) -> UnlockKey | None:
        """The key that wraps the data key, or None."""
        return self._sealed.unlock_key

    @property
    def unlock_key_version(self) -> int:
        """The version of the swarm object that ``unlock_key`` came from."""
        return self._sealed.version

    async def rewrap(
        self, unlock_key: UnlockKey | None, version: int, *, keys_version: int = 0
    ) -> bool:
        """Wrap the data key with ``unlock_key``. No old key remains, so the result is False."""
        rewrap = partial(self._sealed.rewrap, unlock_key, version, keys_version)
        await until_done(partial(self.disk.run, rewrap))
        return False

    async def aclose(self) -> None:
        """Finish all queued writes. Raises ``WriteFailed`` if the storage hangs."""
        await run_under_trio(self._aclose)

    async def _aclose(self) -> None:
        if self.disk.pending_write is not None and not self.disk.is_closed:
            with trio.move_on_after(CLOSE_TIMEOUT_S) as waiting, suppress(WriteFailed):
                waiting.shield = True
                await self.state.flush()
            if waiting.cancelled_caught:
                self._sealed.storage.is_abandoned = True
                self.disk.abandon()
                raise WriteFailed(
                    f"the node has stopped, but a write has hung for {CLOSE_TIMEOUT_S:g} s",
                    hint="do not start a node on this storage while that call can take effect",
                )
        await self.disk.aclose()


class _State:
    """The node's small state: a :class:`~.protocol.BlobStorage`."""

    def __init__(self, values: Mapping[str, bytes], submit: Submit) -> None:
        self._blobs = {
            name.removeprefix(STATE): values[name] for name in values if name.startswith(STATE)
        }
        self._submit = submit

    def load(self, name: str) -> bytes | None:
        return self._blobs.get(name)

    def names(self, prefix: str = "") -> list[str]:
        return sorted(name for name in self._blobs if name.startswith(prefix))

    def save(self, name: str, data: bytes | None, done: Done | None = None) -> None:
        apply_changes(self._blobs, {name: data})
        self._submit({STATE + name: data}, done)

    def delete(self, name: str, done: Done | None = None) -> None:
        self.save(name, None, done)

    async def flush(self) -> None:
        await until_done(partial(self._submit, {}))


class _Log:
    """A manager's log: a :class:`~.protocol.LogStorage`."""

    def __init__(self, values: Mapping[str, bytes], submit: Submit) -> None:
        self._submit = submit
        self.exists: bool = any(name.startswith(LOG) for name in values)
        state = decode_hard_state(values[HARD_STATE]) if HARD_STATE in values else HardState()
        snapshot = _decode_snapshot(values[SNAPSHOT]) if SNAPSHOT in values else None
        self._base = snapshot.index if snapshot is not None else 0
        entries = []
        for index in range(self._base + 1, self._base + 1 + sum(ENTRY in name for name in values)):
            if _entry_key(index) not in values:
                raise _damaged(_entry_key(index))
            term, kind, data = msgpack.unpackb(values[_entry_key(index)])
            entries.append(Entry(index, term, EntryKind(kind), data))
        self._terms = [entry.term for entry in entries]  # of the entries after the snapshot
        self._recovered = Recovered(state, snapshot, tuple(entries))

    def load(self) -> Recovered:
        recovered, self._recovered = self._recovered, Recovered()
        return recovered

    def start_empty(self, done: Done | None = None) -> None:
        changes: Changes = {HARD_STATE: None, SNAPSHOT: None, **self._truncate(0)}
        self._base, self.exists, self._recovered = 0, False, Recovered()
        self._submit(changes, done)

    def submit(self, batch: Batch, done: Done, *, prompt: bool = False) -> None:
        changes: Changes = {} if batch.snapshot is None else self._install(batch.snapshot)
        if batch.hard_state is not None:
            _, changes[HARD_STATE] = encode_hard_state(batch.hard_state)
        if entries := [entry for entry in batch.entries if entry.index > self._base]:
            changes |= self._truncate(entries[0].index - self._base - 1)
        for entry in entries:
            changes[_entry_key(entry.index)] = msgpack.packb(entry[1:])
            self._terms.append(entry.term)
        self.exists |= bool(changes)
        self._submit(changes, done)

    def _install(self, snapshot: Snapshot) -> Changes:
        """Replace the entries that the snapshot covers, and all others if they conflict with it."""
        covered = snapshot.index - self._base
        matches = covered <= 0 or self._terms[covered - 1 : covered] == [snapshot.term]
        changes = {} if matches else self._truncate(0)
        for offset in range(min(covered, len(self._terms))):
            changes[_entry_key(self._base + 1 + offset)] = None
        del self._terms[: max(covered, 0)]
        self._base = snapshot.index
        return changes | {SNAPSHOT: _encode_snapshot(snapshot)}

    def _truncate(self, keep: int) -> Changes:
        """Delete all entries but the first ``keep``."""
        indexes = range(self._base + 1 + keep, self._base + 1 + len(self._terms))
        del self._terms[keep:]
        return dict.fromkeys(map(_entry_key, indexes))

    def save_snapshot(self, snapshot: Snapshot, done: Done, *, keep_old: int = 0) -> None:
        self._submit({}, done)  # it is written with the batch that installs it

    async def aclose(self) -> None:
        await until_done(partial(self._submit, {}))


def _entry_key(index: int) -> str:
    return f"{ENTRY}{index:020}"


def _encode_snapshot(snapshot: Snapshot) -> bytes:
    configuration = encode_configuration(snapshot.configuration)
    return bytes(msgpack.packb((snapshot.index, snapshot.term, configuration, snapshot.chunks)))


def _decode_snapshot(value: bytes) -> Snapshot:
    index, term, configuration, chunks = msgpack.unpackb(value, use_list=False)
    return Snapshot(index, term, decode_configuration(configuration), chunks)
