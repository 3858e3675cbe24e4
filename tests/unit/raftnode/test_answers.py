"""A caller gets the result of its own entry, or an error that tells whether it may retry."""

from unittest.mock import Mock

import pytest
import trio

from pyswarm._io.loops.waiter import Waiter
from pyswarm.errors import Unavailable
from pyswarm.raft import Entry, EntryKind
from pyswarm.raftnode import forwarder
from pyswarm.raftnode.applier import Applier
from pyswarm.raftnode.forwarder import ProposalForwarder
from pyswarm.raftnode.statemachine import Refusals

pytestmark = pytest.mark.virtual_time


def member(disk_index=None):
    """Return an applier whose machine parses integers, and its forwarder."""
    disk = disk_index and Mock(index=disk_index, is_missing=False, awaits_disk_space=False)
    proposals = ProposalForwarder(Mock(), Mock(), lambda: None)
    refusals = Refusals(None, ValueError)
    return Applier(Mock(apply=int), refusals, disk, Mock(), Mock(), proposals, 0), proposals


def ready(*commands, reads=(), aborted=()):
    entries = [Entry(i, 2, EntryKind.NORMAL, data) for i, data in enumerate(commands, 1)]
    return Mock(committed=entries, reads=reads, aborted_reads=aborted, restore=None)


async def outcome(call):
    try:
        with trio.move_on_after(1):
            return await call()
    except Unavailable as error:
        return "unknown" if error.outcome == "unknown" else "retry"
    except ValueError:
        return "refused"
    return "waits"


async def forward(applier, proposals, batch, place):
    """Forward a proposal whose answer, ``place``, arrives after ``batch`` was applied."""

    def answer(address, kind, content, to):
        applier.take(batch)
        proposals.on_answer(content[0], place, None)

    proposals._peers.send = answer
    return await outcome(lambda: proposals.forward("a", b"", lambda *_: Waiter().wait()))


@pytest.mark.parametrize(
    ("command", "term", "disk_index", "expected"),
    [
        (b"7", 2, None, 7),
        (b"x", 2, None, "refused"),
        (b"7", 1, None, "retry"),
        (b"7", 2, 1, "unknown"),
        (b"7", 1, 1, "retry"),
    ],
)
async def test_local_and_forwarded_proposals_get_the_same(command, term, disk_index, expected):
    applier, _ = member(disk_index)
    waiter = applier.waiting[1] = Waiter(term)
    applier.take(ready(command))
    assert await outcome(waiter.wait) == expected
    assert await forward(*member(disk_index), ready(command), (1, term)) == expected


@pytest.mark.parametrize(("index", "expected"), [(1, "waits"), (2, 8)])
async def test_results_are_kept_only_briefly(index, expected, monkeypatch):
    monkeypatch.setattr(forwarder, "RECENT_RESULTS", 2)
    applier, proposals = member()
    assert await forward(applier, proposals, ready(b"7", b"8", b"9"), (index, 2)) == expected
    applier.take(ready(b"7"))
    assert not proposals.waiting and not proposals._recent
    proposals.waiting[0] = Waiter()
    await forward(applier, proposals, ready(b"7", b"8"), (1, 2))
    assert await forward(applier, proposals, ready(), (2, 2)) == 8


async def test_recent_duplicates_are_recognized_by_unique_numbers(monkeypatch):
    monkeypatch.setattr(forwarder, "RECENT_ANSWERS", 2)
    log = bytearray()
    proposals = ProposalForwarder(Mock(propose=log.extend, term=1), Mock(), lambda: None)
    for number in (0, 1, 0, 2, 1, 0):
        proposals.on_forward("a", number, b"%d" % number, 2)
    assert log == b"0120"


@pytest.mark.parametrize(
    ("sent_in", "term", "leader", "expected"),
    [
        (2, 2, None, "unknown"),
        (2, 3, 1, "unknown"),
        (1, 2, 1, "unknown"),
        (3, 3, 1, 7),
        (3, 4, 1, 7),
        (2, 2, 1, 7),  # the only voter leads from its start
    ],
)
async def test_a_restarted_leader_cannot_rule_out_a_duplicate(sent_in, term, leader, expected):
    async def committed(index, term):
        return index

    replica = Mock(id=1, term=2, propose=lambda command: 7)
    restarted = ProposalForwarder(replica, Mock(), lambda: None)
    replica.term, replica.leader = term, leader
    follower = ProposalForwarder(Mock(term=sent_in), Mock(), lambda: None)
    follower._peers.send = lambda address, kind, content, to: restarted.on_forward("a", *content)
    restarted._peers.send = lambda address, kind, content: follower.on_answer(*content)
    assert await outcome(lambda: follower.forward("b", b"", committed)) == expected


async def test_reads_are_answered_or_retried_unless_they_were_abandoned():
    applier, _ = member()
    applier.reading |= {1: Waiter(), 2: Waiter()}
    applier.take(ready(reads=[(8, 0), (1, 0)]))
    applier.take(ready(aborted=[9, 2]))
    assert [await outcome(w.wait) for w in applier.reading.values()] == [None, "retry"]


async def test_a_snapshot_hides_the_outcomes_that_it_covers_and_delays_later_entries():
    applier, _ = member()
    applier.waiting |= (waiters := {5: Waiter(), 6: Waiter()})
    applier.deferred.append(ready())
    applier.take(ready(b"7"))
    applier._snapshots.step.side_effect = None, 5
    for index in (0, 5):
        applier.step()
        assert applier.index == index
    assert [await outcome(w.wait) for w in waiters.values()] == ["unknown", "waits"]


@pytest.mark.parametrize(("was_leader", "expected"), [(True, "unknown"), (False, "waits")])
async def test_only_a_followers_proposal_with_an_index_outlives_its_leader(was_leader, expected):
    applier, _ = member()
    waiter = applier.waiting[1] = Waiter()
    applier.fail_lost_proposals(was_leader)
    assert (await outcome(waiter.wait), not applier.waiting) == (expected, was_leader)


async def test_a_snapshot_without_entries_is_restored():
    (applier, _), batch = member(), ready()
    batch.restore = Mock()
    applier.take(batch)
    assert list(applier.deferred) == [batch]
