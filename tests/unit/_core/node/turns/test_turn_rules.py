"""Which requests share a turn or a chain of turns, and what a refusal or a retry leaves."""

from collections import deque

import attrs
import pytest

from pyswarm._base.machine import Caller
from pyswarm._core.node.coordination import access
from pyswarm._core.node.turns import chained_turns, turn
from pyswarm._core.node.turns.turn import Turn, Work, run_requests
from pyswarm._core.store import Store
from pyswarm.errors import Internal, InvalidArgument, NotFound
from pyswarm.model import Lock, Node, replace
from support.control_harness import WHY
from support.stored_state import LEASE, State, finish, stored


def edit(id, request_id, error=None, **fields):
    def run(tx):
        current = tx.get("resource", id)
        written = tx.change(current, WHY, generation=current.generation + 1, **fields)
        if error:
            raise error
        return written

    return Work(run, request_id=request_id, applies=f"Key/{id}")


@pytest.fixture
def state():
    return State(stored("a"), stored("b"), Lock(LEASE, "deploy", 9.0))


def decide(state, *works):
    tx = state.begin()
    return Turn(tx, finish(run_requests(state.store, tx, works)))


def commit(state, *works):
    state.store.install((decided := decide(state, *works)).tx)
    return decided.answers


@pytest.mark.parametrize(
    ("error", "answer"),
    [
        (NotFound("gone"), NotFound),
        (UnicodeEncodeError("utf-8", "a", 0, 1, ""), InvalidArgument),
        (KeyError("bug"), Internal),
    ],
)
def test_a_failed_request_writes_nothing_and_spares_the_next(state, error, answer):
    before = state.store.get("resource", "a")
    failed, other = commit(state, edit("a", "r1", error), edit("b", "r2"))
    assert isinstance(failed.error, answer)
    assert state.store.get("resource", "a") == before
    assert other.value.generation == before.generation + 1


@pytest.mark.parametrize(
    "error", [NotFound("x" * 9999), UnicodeEncodeError("utf-8", "a", 0, 1, "")]
)
def test_a_retry_gets_the_recorded_refusal_at_a_limited_length(state, error):
    commit(state, edit("a", "r1", error))
    (again,) = commit(state, edit("a", "r1"))
    assert len(again.error.message) <= 4096


def test_a_request_that_has_met_a_bug_can_be_retried(state):
    bug = KeyError("bug")
    (failed,) = commit(state, edit("a", "r1", bug))
    assert failed.error.__cause__ is bug
    (again,) = commit(state, edit("a", "r1"))
    assert again.value == state.store.get("resource", "a")


def test_a_retry_gets_its_own_result_despite_later_writes(state):
    (first,) = commit(state, edit("a", "r1"))
    for later in "r2", "r3":
        _, again = commit(state, edit("a", later), first.work)
        assert again.value == first.value


def test_a_retry_can_ask_for_the_current_object(state):
    (first,) = commit(state, edit("a", "r1"))
    latest, again = commit(state, edit("a", "r2"), attrs.evolve(first.work, wants_current=True))
    assert again.value == latest.value


def test_the_retry_of_a_request_without_a_result_succeeds(state):
    work = Work(lambda tx: None, request_id="r1")
    commit(state, work)
    (again,) = commit(state, work)
    assert (again.value, again.error) == (None, None)


@pytest.mark.parametrize("id", ["a", "gone"])
def test_a_retry_whose_result_is_no_longer_known_learns_that_it_was_applied(state, id):
    (first,) = commit(state, edit("a", "r1"))
    commit(state, edit("a", "r2"))
    store = Store.restore(state.store.snapshot().chunks())  # it has no history
    record = replace(store.get("request", "r1"), written=(("resource", id, first.value.version),))
    assert turn.recorded_answer(store, store, record).error.details["applied"]


def test_a_retry_in_the_same_turn_is_not_run_again(state):
    first, again = commit(state, edit("a", "r1"), edit("a", "r1"))
    assert first.value == again.value


def test_a_write_has_the_caller_of_its_own_request(state):
    caller = Caller(user="ci")
    tx = decide(state, attrs.evolve(edit("a", "r1"), caller=caller)).tx
    for id in "ab":
        edit(id, "").run(tx)
    assert [one.because.caller for one in tx.overlays["resource"].values()] == [caller, None]


def test_a_turn_ends_before_it_would_hide_an_acknowledged_write(state):
    decided = decide(state, edit("a", ""), edit("a", "r1"), edit("a", "r2"), edit("b", "r3"))
    assert decided.tx.get("resource", "a") == decided.answers[-1].value
    recorded = [id for id in ("r1", "r2", "r3") if decided.tx.request(id)]
    assert (len(decided.answers), recorded) == (2, ["r1"])


LARGE = edit("a", "r1", status=bytes(3000)), edit("b", "r2", status=bytes(3000))


def test_a_full_turn_takes_no_further_request(state, monkeypatch):
    monkeypatch.setattr(turn, "TURN_BYTES_MAX", decide(state, LARGE[0]).tx.size)
    assert len(decide(state, *LARGE).answers) == 1


def test_a_request_that_would_make_the_entry_too_large_waits_for_the_next_turn(state, monkeypatch):
    size = decide(state, LARGE[0]).tx.size
    monkeypatch.setattr(turn, "REQUEST_BYTES", access.Limit("bytes", size - 1))
    decided = decide(state, *LARGE)
    assert len(decided.answers) == 1
    assert decided.tx.size == size


def test_a_request_that_is_too_large_by_itself_is_refused(state, monkeypatch):
    monkeypatch.setattr(turn, "REQUEST_BYTES", access.Limit("bytes", 1000))
    assert isinstance(decide(state, LARGE[0]).answers[0].error, InvalidArgument)


def test_reconcilers_may_add_a_megabyte_to_a_turn(state):
    tx = decide(state, LARGE[0]).tx
    turn.reserve_for_reconcilers(tx)
    assert tx.bytes_max == tx.size + 2**20
    assert tx.writes_left


def test_reconcilers_may_add_nothing_to_a_turn_at_its_limit(state, monkeypatch):
    tx = decide(state, LARGE[0]).tx
    monkeypatch.setattr(turn, "RECONCILED_BYTES_MAX", tx.size)
    turn.reserve_for_reconcilers(tx)
    assert not tx.writes_left


def test_the_quota_counts_all_uncommitted_requests_but_not_the_leaders_work(state, monkeypatch):
    monkeypatch.setattr(turn, "check_growth", lambda *_: 5)
    first = decide(state, edit("a", ""), edit("a", "r1"))
    turns = [
        first,
        *chained_turns.chain_turns(state.store, first, deque([edit("a", "r2"), edit("a", "r3")])),
    ]
    assert [answer.growth for one in turns for answer in one.answers] == [0, 5, 10, 15]


def applying(run):
    return Work(run, request_id="last", applies="Key/a")


def test_a_chained_turn_sees_the_locks_that_the_turn_before_it_has_ended(state):
    first = decide(state, Work(lambda tx: tx.delete("lock", LEASE, WHY)))
    seen, fenced = [], applying(lambda tx: seen.extend([tx.get("lock", LEASE), tx.count("lock")]))
    assert chained_turns.chain_turns(state.store, first, deque([fenced])) and seen == [None, 0]


@pytest.mark.parametrize(
    "last",
    [
        edit("a", "r1"),
        edit("new", "last"),
        edit("a", "last", pending_delete=True),
        edit("a", "last", KeyError()),
        Work(print),
        applying(lambda tx: tx.create(stored("c"), WHY)),
        applying(lambda tx: tx.delete("resource", "a", WHY)),
        applying(lambda tx: tx.change(tx.swarm, WHY, fips=True)),
    ],
)
def test_a_chain_ends_at_anything_but_the_update_of_an_object(state, last):
    first, queue = (
        decide(state, edit("a", "r1")),
        deque([edit("a", "r2"), edit("b", "r3"), edit("a", "r4"), last]),
    )
    turns = chained_turns.chain_turns(state.store, first, queue)
    assert ([len(one.answers) for one in turns], [*queue]) == ([2, 1], [last])
    for one in first, *turns:
        state.store.install(one.tx)
    assert state.store.get("resource", "a") == turns[-1].answers[0].value
    assert state.store.version == first.tx.version + 2


def test_no_chain_follows_a_change_of_the_swarm(state):
    first = decide(state, Work(lambda tx: tx.create(Node("n"), WHY)))
    assert not chained_turns.chain_turns(state.store, first, deque([edit("a", "r2")]))


def test_no_chain_follows_a_full_turn(state, monkeypatch):
    first = decide(state, edit("a", "r1"))
    monkeypatch.setattr(chained_turns, "TURN_BYTES_MAX", first.tx.size)
    assert not chained_turns.chain_turns(state.store, first, deque([edit("a", "r2")]))


def test_an_internal_error_is_not_wrapped_again():
    assert turn.internal_error(error := Internal("bug")) is error
