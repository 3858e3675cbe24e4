"""A guard checks, filters and charges the calls, streams and frames of one credential."""

from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import msgpack
import pytest
import trio
import trio.testing

from pyswarm._api.control import guard as guards
from pyswarm._api.control.frames import HEAD, BadFrame, Op
from pyswarm._api.control.pacing import (
    CALL_S,
    COPIED_BYTE_S,
    DECODED_BYTE_S,
    OBJECT_S,
    RECORD_S,
    VALUE_S,
)
from pyswarm._api.control.permissions import Permission
from pyswarm._core.node.coordination import access
from pyswarm.errors import InvalidArgument, PermissionDenied, ResourceExhausted
from pyswarm.model import Lock, RequestRecord
from pyswarm.model.requests import Fence, RemoveCredential, RequestScope
from support.control_harness import WHY
from support.stored_state import LEASE, OTHER_LEASE, State, access_with

pytestmark = pytest.mark.virtual_time


def limit(monkeypatch, name, maximum):
    monkeypatch.setattr(guards, name, guards.Limit("things", maximum))


@pytest.fixture
def guard():
    """Its ``steps`` record what it has waited for and charged, in order."""

    def step(name):
        async def record(cost=None):
            if cost != 0:
                own.steps.append(name if cost is None else (name, pytest.approx(cost)))

        return record

    state, everyone = State(Lock(LEASE, "my-lock", 9.0)), []
    member = SimpleNamespace(store=state.store, is_manager=True, barrier=step("barrier"), loop=None)
    own = guards.Guard(
        access.find_access(state.store, state.grant()),
        member,
        SimpleNamespace(wait=step("fresh")),
        everyone,
    )
    own.steps, own.state, own.revoke = [], state, lambda: state.ask(RemoveCredential("ci"))
    for budget in "work", "leases", "searches":
        getattr(own, budget).spend = step(budget)
    everyone.append(own)
    return own


def method(kind, result=list, name="list"):
    async def call(self):
        return result()

    function = (lambda self: result()) if kind == "streams" else call
    function._operation, function.__name__ = SimpleNamespace(kind=kind), name
    return function.__get__(SimpleNamespace(_target="locks"))


def costing(cost, search=0, **fields):
    return Permission(cost=lambda *_: cost, search_cost=lambda *_: search, **fields)


async def test_a_call_is_paid_for_and_a_read_is_confirmed_before_it_is_shown(guard):
    filtered = costing(0.002, 0.003, is_by_id=True, show=lambda _, items: items[1:])
    for permission, called, result, steps in [
        (costing(0.01), method("writes", lambda: [1]), [1], [("work", 0.01)]),
        (costing(1), method("writes", name="_renew"), [], [("leases", 1)]),
        (costing(0, 1), method("reads", int), 0, [("searches", 1), "fresh"]),
        (
            filtered,
            method("reads", lambda: [1, 2]),
            [2],
            ["barrier", ("searches", 0.003), ("work", 0.002), "fresh", ("work", OBJECT_S)],
        ),
    ]:
        guard.steps.clear()
        assert (await guard._call(permission, called, (), {}), guard.steps) == (result, steps)
    assert not guard._is_sending()


async def test_nothing_is_read_or_written_after_a_revocation_or_without_a_grant(guard):
    with pytest.raises(PermissionDenied, match="refused"):
        await guard._call(
            Permission(Mock(side_effect=PermissionDenied("refused"))), method("writes"), (), {}
        )
    for called in method("reads", guard.revoke), method("writes"):
        with pytest.raises(PermissionDenied, match="was removed"):
            await guard._call(Permission(), called, (), {})


async def test_a_malformed_call_is_refused_and_only_a_write_can_be_repeated(guard, monkeypatch):
    for called, arguments in (method("streams"), ()), (method("reads"), (1,)):
        with pytest.raises(InvalidArgument):
            await guard._call(Permission(), called, arguments, {})
    with pytest.raises(InvalidArgument):
        guard._open(Permission(), method("reads"), (), {})
    tx = guard.state.begin()
    tx.create(RequestRecord("r", 1, 0.0, 0.0), WHY)
    guard.state.store.install(tx)
    for age in None, 1.0:
        monkeypatch.setattr(guards, "current_call", partial(SimpleNamespace, age=age))
        await guard._call(Permission(), method("writes"), (), {})
        assert guard.steps == [("work", RECORD_S)] * bool(age)
    items = guards._GrantedItems(guard, Permission(), Mock(), 0)
    for repeat in (
        items.open,
        items.take,
        partial(guard._call, Permission(), method("reads"), (), {}),
    ):
        with pytest.raises(InvalidArgument, match="only a write"):
            await repeat()


async def test_a_long_answer_takes_one_of_few_slots_until_it_is_sent(guard):
    for cost, result, is_long in (
        (0, [0] * 4, False),
        (0, "a long text", False),
        (0, [0] * 5, True),
        (1, [], True),
        (1, [0] * 5, True),
    ):
        await guard._call(costing(cost), method("writes", lambda result=result: result), (), {})
        assert guard._long_answers.borrowed_tokens == is_long
        guard.note_sent()
    assert not guard._long_answers.borrowed_tokens
    guard.steps.clear()
    for size in 1024, 1025:
        await guard.pay_for_answer(size)
    assert guard.steps == [("work", 1025 * COPIED_BYTE_S)]


@pytest.mark.parametrize("name", ["STREAMS", "ALL_STREAMS"])
async def test_a_stream_is_counted_filtered_and_ended_by_a_revocation(guard, name, monkeypatch):
    limit(monkeypatch, name, 1)
    monkeypatch.setattr(guards, "Stream", lambda loop, source: source)
    inner = Mock(
        _source=SimpleNamespace(
            open=AsyncMock(), take=AsyncMock(side_effect=[[1, 2, 3], None, [4]])
        )
    )
    start = partial(
        guard._open,
        costing(1, show=lambda _, batch: batch[1:]),
        method("streams", lambda: inner),
        (),
        {},
    )
    await (items := start()).open()
    with pytest.raises(ResourceExhausted):
        start()
    assert (await items.take(), await items.take()) == ([2, 3], None)
    assert guard.steps == [("work", 1), ("searches", OBJECT_S), ("work", 2 * OBJECT_S), "fresh"]
    guard.revoke()
    with pytest.raises(PermissionDenied):
        await items.take()
    items.close()
    items.close()
    assert (guard.streams, inner.close.call_count, inner._source.open.call_count) == (0, 1, 1)


async def test_a_caller_cannot_choose_its_credential_or_anothers_request_ids(guard):
    fences, id = (Fence("a", 1),), guard.access.id
    assert guard.scope(RequestScope(fences, credential="admin")) == RequestScope(
        fences, credential=id
    )
    assert guard.scope(None).credential == id
    with pytest.raises(ResourceExhausted):
        guard.scope(RequestScope(fences * 65))
    other = guards.Guard(access_with(), None, None, ())
    assert len({guard.client_id("a"), other.client_id("a"), "a"}) == 3 and not guard.client_id("")
    with pytest.raises(InvalidArgument, match="cannot send"):
        guard.wire_class._decode_special(None, "plan", [], 0)


async def test_a_guard_limits_calls_and_is_kept_while_it_limits_anything(guard):
    assert guard.is_idle and guard.lack_of_room() is None
    for guard.calls, guard.call_bytes in (2049, 0), (1, 2**40):
        assert isinstance(guard.lack_of_room(), ResourceExhausted)
    for budget in guard.work, guard.searches:
        budget.charge(1)
        assert not guard.is_idle
        await trio.sleep(2)
    guard.connections[print] = None
    guard._member.is_manager = False
    assert not guard.is_idle and not guard.knows_lease(LEASE)


async def frames_of(guard, *sent, ends=True):
    near, far = trio.testing.memory_stream_pair()
    for data in map(msgpack.packb, sent):
        await far.send_all(HEAD.pack(len(data)) + data)
    if ends:
        await far.send_eof()
    return guards.GuardedFrames(near, guard)


def call(number, name="_acquire", id=LEASE, *rest):
    return [Op.CALL, number, "locks", name, None, ["l", [id, *rest]]]


async def test_only_renewals_known_releases_and_cancellations_overtake_the_backlog(guard):
    sent = [
        call(1),
        call(2),
        call(3, "_release", OTHER_LEASE),
        call(4, "_renew", LEASE, "x" * 2**16),
        call(5, "_renew"),
        call(6, "_release"),
        [Op.CANCEL, 2],
        call(2),
    ]
    frames, handled = await frames_of(guard, *sent, ends=False), []
    guard.work = guards.Budget()
    guard.work.charge(9)
    with trio.move_on_after(60):
        await frames.dispatch(lambda frame, size: handled.append(frame))
    assert handled == [sent[index] for index in (4, 5, 6, 0, 2, 3, 6, 7)]
    assert guard.backlog_bytes == 0


@pytest.mark.parametrize("waiting", [0, 1])
async def test_no_call_starts_while_too_many_answers_wait(guard, waiting, monkeypatch):
    monkeypatch.setattr(guards, "WAITING_ANSWERS_MAX", 0)
    frames, handle = await frames_of(guard, call(1), ends=False), Mock()
    with trio.move_on_after(9):
        async with frames.paced_answers, trio.open_nursery() as nursery:
            for _ in range(waiting):
                nursery.start_soon(frames.paced_answers.acquire)
            await trio.sleep(1)
            await frames.dispatch(handle)
    await frames.aclose()
    assert (handle.call_count, guard.backlog_bytes) == (1 - waiting, 0)
    with pytest.raises(trio.ClosedResourceError):
        await frames.read()


async def test_a_full_backlog_stops_all_but_small_frames(guard):
    for excess, size, is_read in (0, 2**16, True), (1, 2**16, False), (1, 1, True):
        guard.backlog_bytes = guards.BACKLOG_BYTES_MAX + excess
        frames = await frames_of(guard, ["x" * size])
        with trio.move_on_after(0.2) as scope:
            await frames.dispatch(Mock())
        assert scope.cancelled_caught != is_read


async def test_a_frame_is_charged_by_bytes_and_values_and_refused_for_too_many(guard, monkeypatch):
    limit(monkeypatch, "VALUES", 4)
    guard.leases.charge = (charged := []).append
    frames = await frames_of(guard, [1], [1, 2, 3], [1, 2, 3, 4], ["x" * 40, 2, 3, 4])
    assert await frames.read() == [1]
    assert guard.steps == [("leases", 514 * COPIED_BYTE_S), ("leases", CALL_S + 2 * DECODED_BYTE_S)]
    assert await frames.read() == [1, 2, 3]
    assert [*map(type, await frames.read())] == [int, int, ResourceExhausted]
    with pytest.raises(BadFrame):
        await frames.read()
    assert (await frames.read(), charged) == (None, [n * VALUE_S for n in (2, 4, 4, 4)])
