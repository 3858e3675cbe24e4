"""The form in which a running manager's state is sent to a client that writes a backup of it.

The first part describes the state. One part follows for each chunk of the snapshot, and then one
for each log entry. The client stores these without decoding them, so its version does not matter.
"""

from collections.abc import Sequence

import msgpack

from pyswarm._core.node import NodeRecord
from pyswarm._core.node.members.releases import format_of_log
from pyswarm._runtime.backups.backup import Image
from pyswarm.errors import Unavailable
from pyswarm.model.encoding.formats import FORMAT, needs_newer_release
from pyswarm.raft import Entry, EntryKind, Snapshot
from pyswarm.raft.configuration import decode_configuration, encode_configuration
from pyswarm.raft.records import decode_hard_state, encode_hard_state
from pyswarm.secretstore import UnlockKey


def encode_image(image: Image, client_format: int = FORMAT) -> list[bytes]:
    """Return the parts of ``image``. They include the swarm's keys. Raises ``FailedPrecondition``
    if a client of ``client_format`` could not read them."""
    snapshot = image.snapshot
    if (format := format_of_log(image.entries, snapshot)) > client_format:
        raise needs_newer_release("a backup of this swarm", format, "client")
    chunks = () if snapshot is None else snapshot.chunks
    header = {
        "record": image.record.to_bytes(),
        "hard_state": encode_hard_state(image.hard_state)[1],
        "snapshot": snapshot
        and (snapshot.index, snapshot.term, encode_configuration(snapshot.configuration)),
        "chunks": len(chunks),
        "entries": [(entry.index, entry.term, int(entry.kind)) for entry in image.entries],
        "blobs": dict(image.blobs),
        "unlock_key": image.unlock_key and image.unlock_key.key,
        "unlock_key_version": image.unlock_key_version,
    }
    return [msgpack.packb(header), *chunks, *(entry.data for entry in image.entries)]


def decode_image(parts: Sequence[bytes]) -> Image:
    """Return the image with these parts. Raises ``Unavailable`` if some are missing."""
    header = msgpack.unpackb(parts[0]) if parts else None
    if header is None or len(parts) != 1 + header["chunks"] + len(header["entries"]):
        raise Unavailable("the replica stopped before it had sent the backup", hint="try again")
    chunks, payloads = parts[1 : 1 + header["chunks"]], parts[1 + header["chunks"] :]
    snapshot = None
    if header["snapshot"] is not None:
        index, term, configuration = header["snapshot"]
        snapshot = Snapshot(index, term, decode_configuration(configuration), tuple(chunks))
    return Image(
        record=NodeRecord.from_bytes(header["record"]),
        hard_state=decode_hard_state(header["hard_state"]),
        snapshot=snapshot,
        entries=tuple(
            Entry(index, term, EntryKind(kind), data)
            for (index, term, kind), data in zip(header["entries"], payloads, strict=True)
        ),
        blobs=header["blobs"],
        unlock_key=UnlockKey(header["unlock_key"]) if header["unlock_key"] else None,
        unlock_key_version=header["unlock_key_version"],
    )
