"""Lets a manager continue its backup after a restart with another secret, but without the old one.

The backup's key depends on the secrets. Each manager therefore saves what its secrets contribute
to that key. This cannot be turned back into a secret, and opens nothing that is written under a
later secret.
"""

from __future__ import annotations

import msgpack

from pyswarm._core.backups.layout import Codec
from pyswarm._runtime.node_disk import Disk

BLOB = "backup-seeds"  # the name of the record in the node's state
SEEDS_MAX = 4  # enough for a few restarts during which the backup could not be written


def former_seeds(disk: Disk) -> tuple[bytes, ...]:
    """Return the ``Codec.seed`` of this node's latest runs, newest first."""
    blob = disk.directory.state.load(BLOB)
    return () if blob is None else tuple(msgpack.unpackb(blob))


def save_seed(disk: Disk, codec: Codec) -> None:
    """Save the seed of this run for the next ones."""
    seeds = tuple(dict.fromkeys((codec.seed, *former_seeds(disk))))[:SEEDS_MAX]
    if seeds != former_seeds(disk):
        disk.save(BLOB, msgpack.packb(seeds))
