"""Shortcuts by which a backup would get two writers, or lose writes."""

from __future__ import annotations

from typing import Any

import attrs

from planted.table import Patch, planted
from pyswarm.backups import founding
from pyswarm.backups.requests import Create
from pyswarm.backups.writer import Writer


@planted("backup", finds="writes again")
def keeps_writing_after_a_takeover(patch: Patch) -> None:
    """A swarm that was replaced takes the location back."""
    patch.setattr(Writer, "_check_owner", lambda *args: iter(()))


@planted("backup", finds="without a record of its own")
def starts_although_its_claim_lost(patch: Patch) -> None:
    """A node takes "exists already" for the result of its own retry."""

    def hopeful(codec: Any, record: Any, key: bytes) -> Any:
        yield Create(founding.layout.record_name(record.sequence), codec.encode(record, key))
        return True

    patch.setattr(founding, "create_exclusively", hopeful)


@planted("backup", seed=11, finds="prefix")
def forgets_the_entries_after_a_slow_snapshot(patch: Patch) -> None:
    """A snapshot replaces all records, also those that were written during its upload."""
    with_snapshot = Writer._with_snapshot
    patch.setattr(
        Writer, "_with_snapshot", lambda *args: attrs.evolve(with_snapshot(*args), segments=())
    )


@planted("backup", seed=3, finds="a clean stop has lost")
def stops_without_a_flush(patch: Patch) -> None:
    """The writes since the last upload are lost although the replicas stop cleanly."""
    patch.setattr(Writer, "flush", lambda self: (request for request in ()))


@planted("backup", seed=49, finds="tokens")
def trusts_the_new_hosts_clock_for_tokens(patch: Patch) -> None:
    """A restored swarm continues with the tokens of the last upload."""
    patch.setattr(founding, "TOKEN_MARGIN_S", 0.0)
