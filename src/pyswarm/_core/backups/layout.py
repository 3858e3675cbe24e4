"""The objects at a backup location, and their encryption.

::

    log/NUMBER                      a record
    snapshots/SEQUENCE-ID-PART      a part of a snapshot

**Records** have consecutive sequence numbers. An object is created only if its name is free, and is
never changed. Of several writers that have read the same newest record, the *head*, exactly one can
therefore add the next. Each record describes a whole state: a snapshot, and the records whose log
entries follow it. It may carry new entries itself; a record without entries is a heartbeat. The
names count down, so that a sorted listing begins with the head.

**Keys.** The *backup key* is derived from a key of the swarm and from the writer's secrets, so it
changes with either. Each record contains it, encrypted with each of those secrets. It encrypts the
record's description, which lists the earlier keys that are still needed. The newest secret thus
opens the whole history, and a retired one nothing that follows. A new key needs a new snapshot.
Entries and snapshots are encrypted with the *state key*, which
also depends on the unlock key while autolock is on. Each ciphertext is AES-256-GCM under a key of
its own, and is bound to its object's name.

An object is ``MAGIC``, one byte for the format, and its content. Entries and snapshots are the
record bodies of :mod:`pyswarm.raft.records`.
"""

from __future__ import annotations

import hmac
import re
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any

import attrs
import msgpack

from pyswarm._base.env import Entropy
from pyswarm.errors import DamagedBackup, NewerFormat, WrongSecret
from pyswarm.model import Swarm
from pyswarm.model.encoding import formats
from pyswarm.model.encoding.format_gates import CLOCKS_FORMAT, STATED_FORMAT
from pyswarm.raft import Entry, Snapshot, records
from pyswarm.raft.configuration import encode_configuration
from pyswarm.raft.snapshot import SlicePacker

MAGIC = b"PYSWMBAK"
FORMAT = 2
"""Records of format 2 belong to a swarm in storage format 6 or later, and state that format. The
layout is that of format 1, which everything else keeps."""
LOG, SNAPSHOTS = "log", "snapshots"

PART_BYTES = 4 * 1024 * 1024
"""The size of a snapshot's parts. A part is encrypted in the node's loop, in about 5 ms."""

FORMER_OWNERS_MAX = 256
"""The maximum number of former owners that a record lists. An owner that has been dropped from the
list cannot detect that it was replaced."""

REWINDS_MAX = 64  # each costs a restore one more search; a clock is set back far less often

_SEQUENCE_MAX = 16**12 - 1
# No sequence number reaches the first two digits. They tell our names from dates and hashes.
_RECORD_NAME = re.compile(rf"{LOG}/(ff[0-9a-f]{{10}})")
_PART_NAME = re.compile(rf"{SNAPSHOTS}/(00[0-9a-f]{{10}})-[0-9a-f]{{16}}-[0-9]+")
TEMPORARY_NAME = re.compile(rf"({LOG}|{SNAPSHOTS})/tmp-[0-9a-f]{{16}}")
"""In a directory, an object has such a name while it is written."""
_SALT_BYTES = 16
_NONCE = bytes(12)  # each key encrypts only once


def damaged(name: str, what: str = "is damaged") -> DamagedBackup:
    """Return the error for an object that cannot be used."""
    return DamagedBackup(
        f"{name} {what} in the backup",
        hint="put the object back; otherwise give a swarm that still has its state an empty "
        "location, or else restore an earlier time with `pyswarm restore --at`",
        details={"file": name},
    )


@attrs.frozen
class StoredSnapshot:
    """A record's reference to a snapshot."""

    name: str
    parts: int
    size: int
    index: int
    sequence: int
    """Records before this one have no entries that follow the snapshot."""
    age: float
    """The backup's :attr:`Record.age` when the snapshot was taken."""
    lock: str
    """The :attr:`StateKey.lock` of the snapshot and of the entries that follow it."""
    key_id: str = ""
    """Their :attr:`StateKey.key_id`."""

    def has_key(self, key: StateKey | StoredSnapshot) -> bool:
        return (self.lock, self.key_id) == (key.lock, key.key_id)

    @property
    def names(self) -> list[str]:
        return [f"{self.name}-{part}" for part in range(self.parts)]


@attrs.frozen(kw_only=True)
class Record:
    """The description in a record. Fields may be added; readers ignore those they do not know."""

    sequence: int = 0
    owner: str = ""
    """The swarm and epoch that may write the next record; see :func:`owner_name`."""
    former_owners: tuple[str, ...] = ()
    node_id: str = ""
    """The manager that wrote the state."""
    addrs: tuple[str, ...] = ()
    """The addresses of the owner's managers."""
    is_closed: bool = False
    """Whether the owner's last manager has stopped."""
    time: float = 0.0
    """The cluster time at which the state was read."""
    complete_time: float | None = None
    """If the backup was lagging, the earlier time up to which the state has every write."""
    token_time: float = 0.0
    """``Swarm.token_time`` at that time, from which fencing tokens are made."""
    age: float = 0.0
    """The seconds since the first record, by monotonic clocks. Retention is measured in it."""
    oldest: int = 1
    """The first record that can still be restored."""
    snapshot: StoredSnapshot | None = None
    """None while a newly founded swarm has not stored its state yet."""
    segments: tuple[tuple[int, int], ...] = ()
    """The ranges of the records with entries after the snapshot, both ends included."""
    segment_bytes: int = 0
    index: int = 0
    term: int = 0
    """The index and term of the state's last entry."""
    has_data: bool = False
    position: str = ""
    """The state's position in its history (:mod:`pyswarm._core.node.base.history`), from format 6
    on. An old copy of a disk uses the same terms again, so a term does not identify a history."""

    format: int = 1
    """The storage format of the swarm, so that a release that lacks it refuses the backup."""

    earlier_keys: tuple[tuple[int, bytes], ...] = attrs.field(default=(), repr=False)
    """The earlier backup keys, oldest first, each after the number of the last record under it."""

    clock_steps: float | None = None
    """``Swarm.clock_steps`` at :attr:`time`; None before format 7."""
    rewinds: tuple[int, ...] = ()
    """The records whose :attr:`time` is earlier than that of the record before them."""

    @property
    def swarm_id(self) -> str:
        return self.owner.partition("/")[0]

    @property
    def state_time(self) -> float:
        """The time up to which the state has every write."""
        return self.complete_time or self.time

    def steps_until(self, clock_steps: float | None) -> float:
        """Return the seconds by which the clock was corrected between this record and a moment with
        these ``clock_steps``, or 0 if that is unknown."""
        if clock_steps is None or self.clock_steps is None:
            return 0.0
        return clock_steps - self.clock_steps

    def segment_sequences(self) -> list[int]:
        return [number for first, last in self.segments for number in range(first, last + 1)]

    def successor(self, owner: str, **changes: Any) -> Record:
        """Return the next record, with ``owner`` as the owner of the location."""
        former = self.former_owners
        if self.owner not in ("", owner):
            former = (*former, self.owner)[-FORMER_OWNERS_MAX:]
        return attrs.evolve(
            self, sequence=self.sequence + 1, owner=owner, former_owners=former, **changes
        )


def owner_name(swarm_id: str, epoch: int) -> str:
    """Return the name under which a swarm owns a backup location. It includes the Raft epoch, so it
    changes with each restore or forced recovery."""
    return f"{swarm_id}/{epoch:x}"


def owner_epoch(owner: str) -> int:
    """Return the epoch in an :func:`owner_name`."""
    return int(owner.rpartition("/")[2], 16)


def record_name(sequence: int) -> str:
    return f"{LOG}/{_SEQUENCE_MAX - sequence:012x}"


def snapshot_name(sequence: int, id: bytes) -> str:
    return f"{SNAPSHOTS}/{sequence:012x}-{id.hex()}"


def sequence_of(name: str) -> int | None:
    """Return the sequence number in a name, or None for a file that is not part of a backup."""
    if match := _RECORD_NAME.fullmatch(name):
        return _SEQUENCE_MAX - int(match[1], 16)
    return int(match[1], 16) if (match := _PART_NAME.fullmatch(name)) else None


# -- keys


def backup_key(swarm: Swarm, seed: bytes = b"") -> bytes:
    """Return the key of a swarm's backups, for a writer with this :attr:`Codec.seed`. Before
    format 6, the key has no seed."""
    material = b"".join(sealing_key.key for sealing_key in swarm.sealing_keys[:1])
    if seed and swarm.format >= STATED_FORMAT:
        material = b"".join((*(sealing_key.key for sealing_key in swarm.sealing_keys), seed))
    return hmac.digest(material, b"pyswarm backup key " + swarm.id.encode(), "sha256")


def with_earlier_keys(record: Record, head_key: bytes, key: bytes) -> Record:
    """Return a new record that will be written under ``key``, with the earlier keys that it needs.
    The record before it has ``head_key``, if it exists."""
    if record.format < STATED_FORMAT:
        return attrs.evolve(record, earlier_keys=())
    earlier = record.earlier_keys
    if head_key not in (b"", key):
        earlier = (*earlier, (record.sequence - 1, head_key))
    if not earlier:
        return record
    in_use = _key_of_snapshot(attrs.evolve(record, earlier_keys=earlier), key)
    kept = tuple((last, old) for last, old in earlier if last >= record.oldest or old == in_use)
    return attrs.evolve(record, earlier_keys=kept)


def _key_of_snapshot(record: Record, own_key: bytes) -> bytes:
    """A snapshot from before format 6 names no key, and has the first one."""
    keys = [*(key for _, key in record.earlier_keys), own_key]
    wanted = record.snapshot.key_id if record.snapshot is not None else _key_id(own_key)
    return next((key for key in keys if _key_id(key) == wanted), keys[0])


def _key_id(backup_key: bytes) -> str:
    return hmac.digest(backup_key, b"pyswarm backup key id", "sha256")[:8].hex()


@attrs.frozen
class StateKey:
    """The key of entries and snapshots."""

    key: bytes = attrs.field(repr=False)
    lock: str
    """Identifies the unlock key that is needed; "" without autolock."""
    key_id: str = ""
    """Identifies the backup key that is needed; "" before format 6."""

    @classmethod
    def derive(cls, backup_key: bytes, unlock_key: bytes) -> StateKey:
        key = hmac.digest(backup_key, b"pyswarm backup state " + unlock_key, "sha256")
        return cls(key, hmac.digest(key, b"check", "sha256")[:8].hex() if unlock_key else "")

    @classmethod
    def of(cls, swarm: Swarm, seed: bytes) -> StateKey:
        """Return the key for a swarm's present state."""
        key = backup_key(swarm, seed)
        key_id = _key_id(key) if swarm.format >= STATED_FORMAT else ""
        return attrs.evolve(cls.derive(key, swarm.unlock_key), key_id=key_id)


def _cipher(key: bytes, salt: bytes) -> Any:
    # Imported here, because the simulator loads cryptography only for histories that need it.
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    return AESGCM(hmac.digest(key, b"pyswarm backup object " + salt, "sha256"))


def _seal(key: bytes, context: str, data: bytes, entropy: Entropy) -> bytes:
    salt = entropy(_SALT_BYTES)
    return salt + bytes(_cipher(key, salt).encrypt(_NONCE, data, context.encode()))


def _unseal(key: bytes, context: str, sealed: bytes | memoryview) -> bytes | None:
    from cryptography.exceptions import InvalidTag

    salt, ciphertext = bytes(sealed[:_SALT_BYTES]), memoryview(sealed)[_SALT_BYTES:]
    try:
        return bytes(_cipher(key, salt).decrypt(_NONCE, ciphertext, context.encode()))
    except InvalidTag:
        return None


def _newer_format(name: str, format: int, newest: int) -> NewerFormat:
    return NewerFormat(
        f"{name} in the backup is in format {format}; this version reads up to {newest}",
        hint="use the version of pyswarm that wrote it, or a later one",
    )


def _content(name: str, data: bytes | None) -> memoryview:
    if data is None:
        raise damaged(name, "is missing")
    if not data.startswith(MAGIC) or len(data) == len(MAGIC):
        raise damaged(name)
    if (format := data[len(MAGIC)]) > FORMAT:
        raise _newer_format(name, format, FORMAT)
    if not format:
        raise damaged(name)
    return memoryview(data)[len(MAGIC) + 1 :]


def _unseal_records(key: StateKey, name: str, sealed: bytes | memoryview) -> list[records.Record]:
    if (body := _unseal(key.key, name, sealed)) is None:
        raise damaged(name)
    return [records.Record(type, data, 0, 1, False) for type, data in msgpack.unpackb(body)]


# -- records


@attrs.frozen
class OpenedRecord:
    """A record as it was read, with the backup key that opened it."""

    record: Record
    key: bytes = attrs.field(repr=False)
    sealed_entries: bytes = attrs.field(repr=False)

    @property
    def snapshot_key(self) -> bytes:
        """The backup key of the record's snapshot, which may be an earlier one."""
        return _key_of_snapshot(self.record, self.key)

    def entries(self, key: StateKey) -> list[Entry]:
        """Return the entries that the record carries. Raises ``DamagedBackup``."""
        name, entries = record_name(self.record.sequence), []
        for body in _unseal_records(key, name, self.sealed_entries) if self.sealed_entries else ():
            decoded = records.decode_log_record(body, name)
            assert isinstance(decoded, list)
            entries += decoded
        return entries


@attrs.frozen
class Codec:
    """Encodes and decodes records for the holder of these secrets, given as their derived keys."""

    secrets: Sequence[bytes] = attrs.field(repr=False)
    entropy: Entropy
    former_seeds: Sequence[bytes] = attrs.field(default=(), repr=False)
    """The :attr:`seed` of secrets that this holder has had before."""

    @property
    def seed(self) -> bytes:
        """What the secrets contribute to the backup key."""
        return hmac.digest(b"".join(sorted(self.secrets)), b"pyswarm backup seed", "sha256")

    def encode(self, record: Record, key: bytes, sealed_entries: bytes = b"") -> bytes:
        name = record_name(record.sequence)
        wrapped = [_seal(secret, f"{name} key", key, self.entropy) for secret in self.secrets]
        fields = attrs.asdict(record)
        if record.complete_time is None:
            del fields["complete_time"]
        if record.format < CLOCKS_FORMAT:
            del fields["clock_steps"], fields["rewinds"]
        if record.format < STATED_FORMAT:
            del fields["earlier_keys"], fields["position"]
            (fields["snapshot"] or {}).pop("key_id", None)
        description = _seal(key, f"{name} description", msgpack.packb(fields), self.entropy)
        content = msgpack.packb([wrapped, description, sealed_entries])
        format = FORMAT if record.format >= STATED_FORMAT else 1
        return b"".join((MAGIC, bytes([format]), _checksum(wrapped), content))

    def seal_entries(self, sequence: int, entries: Sequence[Entry], key: StateKey) -> bytes:
        body = msgpack.packb(records.encode_entries(entries))
        return _seal(key.key, record_name(sequence), body, self.entropy)

    def decode(self, sequence: int, data: bytes | None, *known_keys: bytes) -> OpenedRecord:
        """Open a record with a known key, or else with a secret. Raises ``DamagedBackup``,
        ``NewerFormat`` and ``WrongSecret``."""
        name = record_name(sequence)
        content = _content(name, data)
        try:
            wrapped, description, sealed_entries = msgpack.unpackb(content[4:])
            is_intact = content[:4] == _checksum(wrapped)
        except ValueError, TypeError:
            raise damaged(name) from None
        if not is_intact or not (type(description) is type(sealed_entries) is bytes):
            raise damaged(name)
        for key in known_keys:
            if (fields := _unseal(key, f"{name} description", description)) is not None:
                break
        else:
            key = self._unwrap(name, wrapped)
            if (fields := _unseal(key, f"{name} description", description)) is None:
                raise damaged(name)
        values = _known_fields(Record, msgpack.unpackb(fields, use_list=False))
        if (format := values.get("format", 1)) > formats.FORMAT:
            raise _newer_format(name, format, formats.FORMAT)
        if values["snapshot"] is not None:
            values["snapshot"] = StoredSnapshot(**_known_fields(StoredSnapshot, values["snapshot"]))
        return OpenedRecord(Record(**values), key, sealed_entries)

    def find_sequence(self, data: bytes, sequences: Iterable[int]) -> int | None:
        """Return the number under which a secret opens a well-formed record, if there is one."""
        wrapped = msgpack.unpackb(_content(LOG, data)[4:])[0]
        for sequence in sequences:
            with suppress(WrongSecret):
                self._unwrap(record_name(sequence), wrapped)
                return sequence
        return None

    def _unwrap(self, name: str, wrapped: Sequence[bytes]) -> bytes:
        for secret in self.secrets:
            for sealed in wrapped:
                if (key := _unseal(secret, f"{name} key", sealed)) is not None:
                    return key
        raise WrongSecret(
            "the backup was written with another secret",
            hint="pass that secret too, or give each application its own backup location",
        )


def _checksum(wrapped: Sequence[bytes]) -> bytes:
    """Return a checksum that distinguishes damaged keys from a wrong secret."""
    return hmac.digest(b"", b"".join(wrapped), "sha256")[:4]


def _known_fields(cls: type[Any], fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if name in attrs.fields_dict(cls)}


# -- snapshots


@attrs.frozen
class Part:
    """An encrypted part of a snapshot."""

    name: str
    data: bytes = attrs.field(repr=False)
    size: int
    """The bytes of the state in it."""
    is_last: bool


def encode_parts(
    name: str, header: Snapshot, slices: Iterable[bytes], key: StateKey, entropy: Entropy
) -> Iterator[Part | None]:
    """Yield the parts of the snapshot with these slices, and None wherever the caller should let
    other work run. The chunks of ``header`` are not used.

    The state is encoded while it is uploaded, so it is never in memory twice. Part 0 therefore
    comes last, because it begins with the number of chunks.
    """
    kinds = records.RecordType

    def part(number: int, bodies: list[tuple[int, bytes]]) -> Part:
        sealed = _seal(key.key, f"{name}-{number}", msgpack.packb(bodies), entropy)
        size = sum(len(body) for kind, body in bodies if kind == kinds.SNAPSHOT_CHUNK)
        return Part(f"{name}-{number}", MAGIC + b"\1" + sealed, size, number == 0)

    first: list[tuple[int, bytes]] = []
    packer, number, size, count, checksum = SlicePacker(), 0, 0, 0, 0
    for slice_ in chain(slices, [None]):
        if slice_ is not None:
            packer.add(slice_)
            size += len(slice_)
            if size < PART_BYTES:
                yield None
                continue
        bodies: list[tuple[int, bytes]] = []
        for chunk in packer.chunks():
            bodies.append((kinds.SNAPSHOT_CHUNK, chunk))
            count, checksum = count + 1, zlib.crc32(chunk, checksum)
        if slice_ is None:
            bodies.append((kinds.SNAPSHOT_END, msgpack.packb((count, checksum))))
        if number:
            yield part(number, bodies)
        else:
            first = bodies
        packer, number, size = SlicePacker(), number + 1, 0
    meta = (header.index, header.term, count, encode_configuration(header.configuration))
    yield part(0, [(kinds.SNAPSHOT_META, msgpack.packb(meta)), *first])


def decode_part(name: str, data: bytes | None, key: StateKey) -> Iterable[records.Record]:
    """Return the records in a part of a snapshot. Raises ``DamagedBackup`` and ``NewerFormat``."""
    return _unseal_records(key, name, _content(name, data))
