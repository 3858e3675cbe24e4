"""The table in docs/reference/timings.md matches the code."""

from __future__ import annotations

from pathlib import Path

from pyswarm._api.control import failover, rendezvous
from pyswarm._core.backups import founding
from pyswarm._core.dispatch.dispatcher import GRACE_PERIODS, TAKEOVER_PERIODS
from pyswarm._core.node.coordination.objects import STUCK_S
from pyswarm._core.node.handlers.nodes import OUTAGE_PERIODS
from pyswarm._core.node.members import silence, upgrade, voters
from pyswarm._runtime.backups.backup_stream import FLUSH_TIMEOUT_S
from pyswarm._runtime.node_calls import REQUEST_TIMEOUT_S
from pyswarm.model.defaults import HEARTBEAT_PERIOD
from pyswarm.model.settings.replicas import REMOVE_AFTER_S

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "timings.md"


def test_documented_timings_match_the_code() -> None:
    expected = [
        f"to a spare | {voters.REPLACE_AFTER_S:g} s",
        f"tasks are replaced | {GRACE_PERIODS * HEARTBEAT_PERIOD:g} s",
        f"find the new leader | {TAKEOVER_PERIODS * HEARTBEAT_PERIOD:g} s",
        f"stopped is declared down | {OUTAGE_PERIODS * HEARTBEAT_PERIOD:g} s",
        f"is removed | {REMOVE_AFTER_S / 60:g} minutes",
        f"is closed | {silence.SILENT_S:g} s",
        f"`Unavailable` | {REQUEST_TIMEOUT_S:g} s",
        f"a silent replica | {failover.SEARCH_AFTER_S:g} s",
        f"another replica | {failover.FIRST_CONNECTION_S:g} s, {failover.ELECTION_S:g} s "
        f"and {failover.FAILOVER_S:g} s",
        f"a shared node | {rendezvous.TAKEOVER_S:g} s",
        f"its vote | Up to {voters.HAND_OVER_VOTE_S:g} s",
        f"last upload | Up to {FLUSH_TIMEOUT_S:g} s",
        f"fallen silent | {founding.SILENCE_S:g} s",
        f"was taken over | {founding.HEARTBEAT_S:g} s",
        f"after an upgrade | {upgrade.UNDO_WINDOW_S / 60:g} minutes",
        f"is stuck | {STUCK_S / 60:g} minutes",
    ]
    text = PAGE.read_text(encoding="utf-8")
    assert [row for row in expected if row not in text] == []
