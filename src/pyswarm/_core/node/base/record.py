"""A node's own record: its identity, and the addresses of its managers.

The node keeps it as the blob ``node`` beside the log, and writes it whenever it changes.
"""

from __future__ import annotations

import json
from typing import Any

import attrs

from pyswarm._core.node.base.config import RecoveredLog
from pyswarm.errors import InvalidArgument
from pyswarm.model import Identity
from pyswarm.model.session import ManagerAddress
from pyswarm.model.states import Role
from pyswarm.raft import EntryKind

RECORD = "node"  # name of the blob
RECORD_FORMAT = 1


@attrs.frozen
class NodeRecord:
    """A node's own record. ``member_id`` is 0 outside the Raft group."""

    identity: Identity
    addr: str
    member_id: int = 0
    epoch: int = 0
    incarnation: int = 0
    managers: tuple[ManagerAddress, ...] = ()

    def to_bytes(self) -> bytes:
        """Return the record as JSON."""
        return json.dumps(
            {
                "format": RECORD_FORMAT,
                "node_id": self.identity.node_id,
                "role": str(self.identity.role),
                "swarm_id": self.identity.swarm_id,
                "addr": self.addr,
                "member_id": self.member_id,
                "epoch": self.epoch,
                "incarnation": self.incarnation,
                "managers": [[manager.node_id, manager.addr] for manager in self.managers],
            }
        ).encode()

    @classmethod
    def from_bytes(cls, data: bytes) -> NodeRecord:
        """Decode a record. Raises ``InvalidArgument`` if ``data`` is not a valid record."""
        try:
            raw: dict[str, Any] = json.loads(data)
            if raw["format"] != RECORD_FORMAT:
                raise InvalidArgument(
                    f"node record has format {raw['format']}, this version reads {RECORD_FORMAT}"
                )
            return cls(
                identity=Identity(raw["node_id"], Role[raw["role"].upper()], raw["swarm_id"]),
                addr=raw["addr"],
                member_id=raw["member_id"],
                epoch=raw["epoch"],
                incarnation=raw["incarnation"],
                managers=tuple(ManagerAddress(*entry) for entry in raw["managers"]),
            )
        except (ValueError, KeyError, TypeError) as problem:
            raise InvalidArgument(f"node record cannot be read: {problem}") from None


def is_init_unfinished(record: NodeRecord, log: RecoveredLog | None) -> bool:
    """Return whether the first node of a swarm stopped before it wrote the swarm to its log. No
    other node can be a member of that swarm."""
    if log is None or log.snapshot is not None:
        return False
    is_alone = all(manager.node_id == record.identity.node_id for manager in record.managers)
    return is_alone and not any(entry.kind is EntryKind.NORMAL for entry in log.entries)
