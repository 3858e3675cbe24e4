"""Nodes that are rejected for the same reason are grouped in an explanation."""

from __future__ import annotations

from pyswarm.scheduler.explain import Rejected, together


def test_nodes_that_lack_the_same_are_named_together() -> None:
    needs = "needs node.hostname==node-9"
    assert together(
        [
            Rejected("node-1", "needs 2 GiB of memory, node-1 has 1 GiB free of 1 GiB"),
            Rejected("node-10", "needs 2 GiB of memory, node-10 has 1 GiB free of 1 GiB"),
            Rejected("node-2", "node-2 is down"),
            Rejected("node-3", f"{needs}, node-3 has 'node-3'"),
            Rejected("node-4", "needs node.labels.disk==ssd, node-4 has ''"),
        ]
    ) == [
        "needs 2 GiB of memory, each of 2 nodes has 1 GiB free of 1 GiB (node-1, node-10)",
        "node-2 is down",
        f"{needs}, node-3 has 'node-3'",
        "needs node.labels.disk==ssd, node-4 has none",
    ]
