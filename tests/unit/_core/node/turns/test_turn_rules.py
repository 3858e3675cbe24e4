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
        (NotFound("x" * 9999), NotFound),
        (UnicodeEncodeError("utf-8", "a", 0, 1, ""), InvalidArgument),
        (KeyError("bug"), Internal),
    ],
)
def test_a_failed_request_writes_nothing_and_only_a_refusal_is_final(state, error, answer):
    failed, other = commit(state, edit("a", "r1", error), edit("b", "r2"))
    assert isinstance(failed.error, answer) and (
        answer is not Internal or failed.error.__cause__ is error
    )
    assert state.store.get("resource", "a").generation == other.value.generation - 1
    (again,) = commit(state, edit("a", "r1"))
    assert again.value if answer is Internal else len(again.error.message) <= 4096


def test_a_retry_gets_its_own_result_or_learns_that_it_is_gone(state):
    first, empty = commit(state, edit("a", "r1"), Work(lambda tx: None, request_id="r0"))
    for id in "r2", "r3":
        latest, *again = commit(
            state,
            edit("a", id),
            first.work,
            attrs.evolve(first.work, wants_current=True),
            empty.work,
        )
        assert [(one.value, one.error) for one in again] == [
            (first.value, None),
            (latest.value, None),
            (None, None),
        ]
    store = Store.restore(state.store.snapshot().chunks())
    for id in "a", "gone":
        record = replace(
            store.get("request", "r1"), written=(("resource", id, first.value.version),)
        )
        assert turn.recorded_answer(store, store, record).error.details["applied"]
    one, twin = commit(state, edit("a", "r4"), edit("a", "r4"))
    assert one.value == twin.value


def test_a_write_has_the_caller_of_its_own_request(state):
    caller = Caller(user="ci")
    tx = decide(state, attrs.evolve(edit("a", "r1"), caller=caller)).tx
    for id in "ab":
        edit(id, "").run(tx)
    assert [one.because.caller for one in tx.overlays["resource"].values()] == [caller, None]


def test_a_turn_ends_before_it_would_hide_an_acknowledged_write(state):
    decided = decide(state, edit("a", ""), edit("a", "r1"), edit("a", "r2"), edit("b", "r3"))
    assert decided.tx.get("resource", "a") == decided.answers[-1].value
    assert (len(decided.answers), [*decided.tx.overlays["request"]]) == (2, ["r1"])


def test_a_turn_and_its_reconcilers_are_limited_in_bytes(state, monkeypatch):
    works = edit("a", "r1", error=None, status=bytes(3000)), edit("b", "r2", status=bytes(3000))
    size = decide(state, works[0]).tx.size
    for name, value in ("TURN_BYTES_MAX", size), ("REQUEST_BYTES", access.Limit("bytes", size - 1)):
        with monkeypatch.context() as patch:
            patch.setattr(turn, name, value)
            decided = decide(state, *works)
            assert (len(decided.answers), decided.tx.size) == (1, size)
    for most, expected in (size, size), (2**30, size + 2**20):
        monkeypatch.setattr(turn, "RECONCILED_BYTES_MAX", most)
        turn.reserve_for_reconcilers(decided.tx)
        assert (decided.tx.bytes_max, bool(decided.tx.room)) == (expected, most > size)
    monkeypatch.setattr(turn, "REQUEST_BYTES", access.Limit("bytes", 1000))
    assert isinstance(decide(state, works[0]).answers[0].error, InvalidArgument)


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


def test_no_chain_follows_a_full_turn_or_a_change_of_the_swarm(state, monkeypatch):
    queue = deque([edit("a", "r2")])
    assert not chained_turns.chain_turns(
        state.store, decide(state, Work(lambda tx: tx.create(Node("n"), WHY))), queue
    )
    first = decide(state, edit("a", "r1"))
    monkeypatch.setattr(chained_turns, "TURN_BYTES_MAX", first.tx.size)
    assert not chained_turns.chain_turns(state.store, first, queue)


def test_an_internal_error_is_not_wrapped_again():
    assert turn.internal_error(error := Internal("bug")) is error
