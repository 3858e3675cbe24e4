"""A connection that only reads sends no verb that changes something."""

from __future__ import annotations

from pyswarm import Cluster
from pyswarm.daemon.rpc_methods import COLLECTIONS, HANDLES, READING, STREAMS, verbs_of

WRITING = {
    *(
        "create",
        "apply",
        "update",
        "scale",
        "rollback",
        "resume",
        "force_update",
        "remove",
        "rotate",
    ),
    *("rebalance", "drain", "pause", "activate", "promote", "demote", "label", "deploy"),
    *("join", "leave", "crash", "backup", "rotate_ca", "rotate_join_token", "rotate_unlock_key"),
}


def test_every_verb_reads_or_writes() -> None:
    classes = (Cluster, *COLLECTIONS.values(), *HANDLES.values())
    verbs = {verb for cls in classes for verb in verbs_of(cls)}
    assert verbs - STREAMS - WRITING <= READING
    assert not WRITING & READING
