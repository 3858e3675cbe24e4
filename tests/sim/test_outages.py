"""What callers of the public API are told is true, under faults in virtual time."""

from __future__ import annotations

import copy
from itertools import pairwise

import pytest

from campaigns.outages.application import first_value
from campaigns.outages.checks import violations
from campaigns.outages.history import History
from campaigns.outages.virtual import run_virtually
from pyswarm._runtime import node_calls

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def history():
    return run_virtually(seed=1, seconds=10)


def test_a_history_has_no_violation(history):
    assert violations(history) == []
    assert {one.outcome for one in history.operations()} == {"ok", "refused", "unknown"}


@pytest.mark.release
@pytest.mark.seeds("seed", range(2, 5))
def test_longer_histories_have_no_violation(seed):
    assert violations(run_virtually(seed, seconds=30)) == []


def finds(rule, **options):
    found = (text for seed in range(20) for text in violations(run_virtually(seed, **options)))
    return any(text.startswith(f"{rule}:") for text in found)


@pytest.mark.release
def test_stale_reads_are_found():
    assert finds("register", stale=True)


@pytest.mark.release
def test_false_not_applied_outcome_is_detected(monkeypatch):
    monkeypatch.setattr(node_calls, "with_unknown_outcome", lambda error: error)
    assert finds("false-refusal", seconds=10, only_leaders=True)


def rows_of(rows, type, **fields):
    return [row for row in rows if {"type": type, **fields}.items() <= row.items()]


def last_success(rows, action):
    """Return the two rows of the last successful operation of a kind."""
    id = History(rows).operations(action, outcome="ok")[-1].id
    return [row for row in rows if row.get("id") == id]


def final_state(rows):
    return rows_of(rows, "final")[-1]["state"]


def read_stale_value(rows):
    invoke, result = last_success(rows, "read")
    result["result"] = first_value(invoke["register"])


def replace_twice(rows):
    invoke, result = last_success(rows, "replace")
    rows += [invoke | {"id": "forged", "new": "forged"}, result | {"id": "forged"}]


def conflict_with_nobody(rows):
    invoke, result = last_success(rows, "replace")
    refusal = {"id": "forged", "outcome": "refused", "error": "OutOfSequence()"}
    rows += [invoke | {"id": "forged", "old": "forged", "new": "never"}, result | refusal]


def refuse_applied_write(rows):
    last_success(rows, "add")[1].update(outcome="refused", error="Unavailable()")


def lose_write(rows):
    final_state(rows)["members"].remove(last_success(rows, "add")[0]["name"])


def tear_read(rows):
    last_success(rows, "balances")[1]["result"]["a"] += 1


def miss_member(rows):
    last_success(rows, "members")[1]["result"].clear()


def hold_after_successor(rows):
    rows.append(rows_of(rows, "held")[-1] | {"token": 1})


def write_after_successor(rows):
    last_success(rows, "fenced")[0]["token"] = 1


def miss_change(rows):
    """Remove a change between two others of one watch, which has not reported a gap there."""
    for first in rows_of(rows, "change"):
        seen = rows_of(rows, "change", client=first["client"], register=first["register"])
        for middle, following in pairwise(seen[1:]):
            if not following["after_gap"]:
                rows.remove(middle)
                return


def repeat_change(rows):
    rows.append(rows_of(rows, "change", action="update")[0])


def control_twice(rows):
    sample = rows_of(rows, "active")[0]
    rows += [sample | {"client": "forged"}, sample]


def leave_orphan(rows):
    final_state(rows)["configs"].append("orphan")


@pytest.mark.parametrize(
    ("falsify", "rule"),
    [
        (read_stale_value, "register"),
        (replace_twice, "lost-update"),
        (conflict_with_nobody, "false-conflict"),
        (refuse_applied_write, "false-refusal"),
        (lose_write, "lost-write"),
        (tear_read, "bank"),
        (miss_member, "members"),
        (hold_after_successor, "lock"),
        (write_after_successor, "fence"),
        (miss_change, "watch"),
        (repeat_change, "watch"),
        (control_twice, "controller"),
        (leave_orphan, "controller"),
    ],
)
def test_a_falsified_history_is_rejected(history, falsify, rule):
    rows = copy.deepcopy(history.rows)
    falsify(rows)
    assert rule in {text.partition(":")[0] for text in violations(History(rows))}
