"""Every combination of head, activity and earlier verdict keeps the rules of ownership."""

from __future__ import annotations

from itertools import product

import pytest

from pyswarm._core.backups.layout import Record, StoredSnapshot, owner_name
from pyswarm._core.backups.ownership import (
    Activity,
    Head,
    Superseded,
    Verdict,
    classify,
    decide,
    has_later_writes,
    verdict_error,
)
from pyswarm._core.node.base.history import Mark, Position
from pyswarm._core.node.formation import PeerState
from pyswarm.errors import Unavailable

EARLIER, EPOCH, LATER, UNRELATED = (generation << 32 | 7 for generation in (4, 5, 6, 900))
OWNER, MARK = owner_name("ours", EPOCH), Mark(0, 0, 1)
POSITION = Position(EPOCH, 10, (MARK,))


def record(swarm="ours", epoch=EPOCH, sequence=9, **fields) -> Record:
    return Record(sequence=sequence, owner=owner_name(swarm, epoch), **fields)


HEADS = [
    (Head.NONE, Record()),
    (Head.OWN, record(position=POSITION.text)),
    (Head.OWN, record(position=Position(EPOCH, 9, (MARK,)).text)),
    (Head.OWN_UNPROVEN, record()),
    (Head.OWN_AHEAD, record(position=Position(EPOCH, 11, (MARK,)).text)),
    (Head.OWN_AHEAD, record(position=Position(EPOCH, 9, (Mark(5, 0, 2),)).text)),
    (Head.UNUSED_COPY, record(epoch=UNRELATED, sequence=1, former_owners=(OWNER,), is_closed=True)),
    (Head.SUCCESSOR, record(epoch=UNRELATED, sequence=2, former_owners=(OWNER,), is_closed=True)),
    (Head.SUCCESSOR, record("theirs", former_owners=(OWNER,))),
    (Head.RECOVERY, record(epoch=LATER)),
    (Head.LEFT_OUT, record(epoch=EARLIER)),
    (Head.SIBLING, record(epoch=UNRELATED)),
    (Head.FOREIGN, record("theirs", LATER, has_data=True)),
    (Head.FOREIGN_WITHOUT_DATA, record("theirs", LATER)),
]
OURS = {Head.NONE, Head.OWN, Head.OWN_UNPROVEN}
MAY_BE_TAKEN_OVER = {Head.LEFT_OUT, Head.SIBLING, Head.FOREIGN_WITHOUT_DATA}
REPLACEMENTS = {Head.OWN_AHEAD, Head.SUCCESSOR, Head.RECOVERY}


def test_every_kind_of_head_is_recognized():
    assert {kind for kind, _ in HEADS} == set(Head)
    for kind, head in HEADS:
        assert classify(head, "ours", POSITION, lacks_entry=False) is kind
        expected = Head.OWN_AHEAD if head.owner == OWNER else kind
        assert classify(head, "ours", POSITION, lacks_entry=True) is expected


@pytest.mark.parametrize("is_superseded", [False, True])
def test_every_verdict_keeps_the_rules(is_superseded):
    for (kind, head), activity in product(HEADS, Activity):
        verdict = decide(kind, activity, is_superseded=is_superseded)
        may_write = kind in OURS or (kind in MAY_BE_TAKEN_OVER and activity is Activity.GONE)
        must_yield = kind in REPLACEMENTS or (kind, activity) == (Head.SIBLING, Activity.WRITING)
        if is_superseded:
            may_write, must_yield = kind is Head.OWN, kind not in (Head.OWN, Head.UNUSED_COPY)
        assert (verdict is Verdict.WRITE) == may_write, (kind, activity)
        assert (verdict is Verdict.YIELD) == must_yield, (kind, activity)
        assert (verdict is Verdict.HOLD) == (kind is Head.UNUSED_COPY), (kind, activity)
        if not may_write:
            error = verdict_error(verdict, kind, activity, head)
            assert isinstance(error, Superseded) == must_yield
            assert must_yield or error.hint
            # Only a wait that ends by itself is not reported at once.
            assert isinstance(error, Unavailable) == (kind in MAY_BE_TAKEN_OVER and not must_yield)


@pytest.mark.parametrize(
    "fields, expected",
    [
        ({"index": 12, "term": 3}, False),
        ({"index": 13, "term": 3}, True),
        ({"index": 11, "term": 4}, True),
        ({"index": 9, "term": 3, "position": Position(EPOCH, 9, (Mark(5, 0, 2),)).text}, True),
        ({"epoch": UNRELATED, "former_owners": (OWNER,)}, True),
        ({"epoch": LATER}, True),
        ({"epoch": EARLIER, "time": 99.0}, False),
        ({"epoch": EARLIER, "time": 101.0}, True),
        ({"swarm": "theirs", "index": 13, "time": 101.0}, False),
    ],
)
def test_writes_that_a_recovery_would_discard_are_found(fields, expected):
    log = {"log_index": 12, "log_term": 3, "current_at": 100.0, "position": POSITION.text}
    survivor = PeerState("", swarm_id="ours", epoch=EPOCH, **log)
    head = record(snapshot=StoredSnapshot("", 1, 1, 1, 1, 0.0, ""), **fields)
    assert has_later_writes(head, survivor) is expected


def test_a_recovery_and_the_replicas_that_it_left_out_never_both_yield():
    for activity in Activity:
        assert decide(Head.RECOVERY, activity, is_superseded=False) is Verdict.YIELD
        assert decide(Head.LEFT_OUT, activity, is_superseded=False) is not Verdict.YIELD
