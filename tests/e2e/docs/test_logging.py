"""The list of events in docs/reference/metrics.md is complete."""

from __future__ import annotations

import re
from pathlib import Path

DOCS = Path(__file__).parents[3] / "docs"


def test_every_log_event_is_documented() -> None:
    """The page lists exactly the events that the code logs."""
    source = Path(__file__).parents[3] / "src" / "pyswarm"
    named = set()
    for path in source.rglob("*.py"):
        text = path.read_text(encoding="utf-8")
        named |= set(re.findall(r"observe[(,]\s*\"([a-z._-]+)\"", text))
        named |= set(re.findall(r"Observed\(\s*\"([a-z.-]+)\"", text))
        named |= set(re.findall(r'return "([a-z]+\.[a-z]+)", "(?:info|warning)"', text))
        said = r"(?:log_event\(\s*[a-z._\"]+,|\b_log\w*\(|\breport\()\s*\"([a-z]+\.[a-z._-]+)\""
        named |= set(re.findall(said, text))
    page = (DOCS / "reference" / "metrics.md").read_text().partition("## Log events")[2]
    listed = set(re.findall(r"`([a-z-]+\.[a-z_-]+)`", page.split("The executors log")[0]))
    measurements = {"loop.lag_s", "log.persist_s"}
    assert named - measurements == listed - {"pyswarm.node", "cluster.events", "cluster.autoscale"}
