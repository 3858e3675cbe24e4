"""Snapshots: a whole store, encoded and decoded a few hundred objects at a time.

Objects are immutable, so a snapshot is consistent once the lists of objects are copied (a
millisecond for a hundred thousand tasks), however long the encoding takes and whatever is committed
meanwhile. Each chunk is encoded on demand, so the event loop can do other work in between. A thread
would not help, because it holds the interpreter's lock.

The first chunk holds a magic string, the snapshot's format number, the store's version, the cluster
time of that version (``stamp``) and the number of objects of each kind. Every other chunk is
``[kind, task specs, objects]``. Services come before the tasks that refer to them.
"""

from collections.abc import Iterator, Mapping
from itertools import compress, filterfalse
from operator import is_not
from typing import Any

import msgpack

from pyswarm._base.checksum import checksum
from pyswarm._core.store.task_codec import TaskWriter
from pyswarm.model.encoding.formats import FORMAT, stated
from pyswarm.model.objects import KINDS, Service, Task
from pyswarm.model.wire import MALFORMED, encode, encoder_of

MAGIC = b"psws"

CHUNK_OBJECTS_MAX = 500
"""The most objects in a chunk. Encoding them takes 1 to 4 ms, far below the delay that a turn may
have."""

CHUNK_BYTES_MAX = 1024 * 1024
"""A chunk ends with the object that brings it to this many bytes."""

MALFORMED_CHUNK: tuple[type[Exception], ...] = (
    *MALFORMED,
    msgpack.UnpackException,
    msgpack.exceptions.ExtraData,
)


class SnapshotWriter:
    """Encodes the state of a store at one version."""

    def __init__(self, version: int, stamp: float, rows: Mapping[str, Mapping[str, Any]]) -> None:
        self.version = version
        self.stamp = stamp
        self._objects = {kind: list(table.values()) for kind, table in rows.items()}
        self._services: dict[str, Service] = dict(rows["service"])

    def chunks(self) -> Iterator[bytes]:
        """Yield the chunks in order, each encoded when it is requested."""
        counts = {kind: len(objects) for kind, objects in self._objects.items()}
        format = max((swarm.format for swarm in self._objects["swarm"]), default=FORMAT)
        yield MAGIC + bytes([stated(format)]) + msgpack.packb([self.version, self.stamp, counts])
        writer = TaskWriter(self._services.get)
        pack = msgpack.Packer().pack
        for kind, objects in self._objects.items():
            encoder = writer.whole if kind == "task" else encoder_of(KINDS[kind])
            specs: list[bytes] = []
            items: list[bytes] = []
            size = 0
            for obj in objects:
                items.append(pack(encoder(obj)))
                size += len(items[-1])
                if writer.specs:
                    specs.append(pack(*writer.take_specs()))  # a task has one spec
                    size += len(specs[-1])
                if len(items) >= CHUNK_OBJECTS_MAX or size >= CHUNK_BYTES_MAX:
                    yield _chunk(kind, specs, items)
                    specs, items, size = [], [], 0
            if items:
                yield _chunk(kind, specs, items)


def _chunk(kind: str, specs: list[bytes], items: list[bytes]) -> bytes:
    """Return the msgpack array ``[kind, specs, items]``, from elements that are packed already."""
    header = msgpack.Packer().pack_array_header
    parts = (header(3), msgpack.packb(kind), header(len(specs)), *specs, header(len(items)), *items)
    return b"".join(parts)


class Digest:
    """A hash of all objects, independent of their order: equal stores have equal digests.

    It caches the hash of each object, so that repeated calls cost little while little changes.
    """

    def __init__(self) -> None:
        self._known: dict[str, tuple[dict[str, Any], dict[str, int]]] = {}
        """For each kind, the objects of the last call and their hashes, by id."""

    def of(self, rows: Mapping[str, Mapping[str, Any]]) -> str:
        """Return the digest of these objects, given by kind and id."""
        total = 0
        spec_digests: dict[int, bytes] = {}
        for kind, table in rows.items():
            hashed, hashes = self._known.get(kind) or ({}, {})
            for id in filterfalse(table.__contains__, hashed):
                del hashes[id]
            for id in compress(table, map(is_not, table.values(), map(hashed.get, table))):
                hashes[id] = _object_hash(kind, table[id], spec_digests)
            self._known[kind] = dict(table), hashes
            total += sum(hashes.values())
        return f"{total % 2**128:032x}"


def _object_hash(kind: str, obj: Any, spec_digests: dict[int, bytes]) -> int:
    if kind != "task":
        return int.from_bytes(_hash([kind, encode(obj)]), "big")
    if id(obj.spec) not in spec_digests:  # computed once for all tasks that share the object
        spec_digests[id(obj.spec)] = _hash(encode(obj.spec))
    plain = encoder_of(Task, ("spec",), for_store=True)(obj)
    return int.from_bytes(_hash([kind, plain, spec_digests[id(obj.spec)]]), "big")


def _hash(body: Any) -> bytes:
    return checksum(msgpack.packb(body), 16)
