"""A guard checks, filters and charges the calls, streams and frames of one credential."""

from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import msgpack
import pytest
import trio
import trio.testing

from pyswarm._api.control import guard as guards
from pyswarm._api.control.frames import HEAD, BadFrame, Frames, Op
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
    member.observe = lambda *event: None
    member.compute = AsyncMock(side_effect=lambda objects, function, *args: function(*args))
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


async def run(guard, permission, called, *arguments):
    return await guard._call(permission, called, arguments, {})


async def test_a_write_is_charged_as_work(guard):
    assert await run(guard, costing(0.01), method("writes", lambda: [1])) == [1]
    assert guard.steps == [("work", 0.01)]
    assert not guard._sending


async def test_a_renewal_is_charged_to_the_budget_of_leases(guard):
    await run(guard, costing(1), method("writes", name="_renew"))
    assert guard.steps == [("leases", 1)]
    assert not guard._sending


async def test_a_read_is_confirmed_before_it_is_shown(guard):
    assert await run(guard, costing(0, search=1), method("reads", int)) == 0
    assert guard.steps == [("searches", 1), "fresh"]


async def test_a_read_by_id_catches_up_first_and_pays_for_what_it_shows(guard):
    filtered = costing(0.002, search=0.003, is_by_id=True, show=lambda _, items: items[1:])
    assert await run(guard, filtered, method("reads", lambda: [1, 2])) == [2]
    assert guard.steps == [
        "barrier",
        ("searches", 0.003),
        ("work", 0.002),
        "fresh",
        ("work", OBJECT_S),
    ]


async def test_a_call_without_a_grant_is_refused(guard):
    refusing = Permission(Mock(side_effect=PermissionDenied("refused")))
    with pytest.raises(PermissionDenied, match="refused"):
        await run(guard, refusing, method("writes"))


async def test_a_revocation_during_a_read_withholds_its_result(guard):
    with pytest.raises(PermissionDenied, match="was removed"):
        await run(guard, Permission(), method("reads", guard.revoke))


async def test_nothing_is_written_after_a_revocation(guard):
    guard.revoke()
    with pytest.raises(PermissionDenied, match="was removed"):
        await run(guard, Permission(), method("writes"))


async def test_streams_and_calls_cannot_be_confused(guard):
    with pytest.raises(InvalidArgument):
        await run(guard, Permission(), method("streams"))
    with pytest.raises(InvalidArgument):
        guard._open(Permission(), method("reads"), (), {})


async def test_a_surplus_argument_is_refused(guard):
    with pytest.raises(InvalidArgument):
        await run(guard, Permission(), method("reads"), 1)


@pytest.mark.parametrize(("age", "steps"), [(None, []), (1.0, [("work", RECORD_S)])])
async def test_only_a_repeated_write_pays_for_searching_the_records(guard, monkeypatch, age, steps):
    tx = guard.state.begin()
    tx.create(RequestRecord("r", 1, 0.0, 0.0), WHY)
    guard.state.store.install(tx)
    monkeypatch.setattr(guards, "current_call", lambda: SimpleNamespace(age=age))
    await run(guard, Permission(), method("writes"))
    assert guard.steps == steps


async def test_only_a_write_can_be_repeated(guard, monkeypatch):
    monkeypatch.setattr(guards, "current_call", lambda: SimpleNamespace(age=1.0))
    items = guards._GrantedItems(guard, Permission(), Mock(), 0)
    for repeat in items.open, items.take, partial(run, guard, Permission(), method("reads")):
        with pytest.raises(InvalidArgument, match="only a write"):
            await repeat()


@pytest.mark.parametrize(
    ("cost", "result", "slots"),
    [(0, [0] * 4, 0), (0, "a long text", 0), (0, [0] * 5, 1), (1, [], 1), (1, [0] * 5, 1)],
)
async def test_a_long_answer_takes_one_of_few_slots_until_it_is_sent(guard, cost, result, slots):
    guards._own_place.set(own := trio.CapacityLimiter(1))
    await run(guard, costing(cost), method("writes", lambda: result))
    assert own.borrowed_tokens == slots
    guard.note_sent()
    assert own.borrowed_tokens == 0


async def test_clients_that_stall_leave_each_connection_a_place(guard):
    async def connection(answers):
        guards._own_place.set(trio.CapacityLimiter(1))
        for _ in range(answers):
            nursery.start_soon(guard.wait_to_send, [0] * 5)

    async with trio.open_nursery() as nursery:
        for answers, places in ((9, 1 + guards.LONG_ANSWERS.maximum), (2, 6)):
            nursery.start_soon(connection, answers)
            await trio.sleep(1)
            assert len(guard._sending) == places
        nursery.cancel_scope.cancel()


async def test_an_answer_is_free_up_to_a_kilobyte(guard):
    await guard.pay_for_answer(1024)
    assert guard.steps == []
    await guard.pay_for_answer(1025)
    assert guard.steps == [("work", 1025 * COPIED_BYTE_S)]


@pytest.fixture
def stream(monkeypatch):
    """A stream with one batch."""
    monkeypatch.setattr(guards, "Stream", lambda loop, source: source)
    take = AsyncMock(side_effect=[[1, 2, 3], None])
    return Mock(_source=SimpleNamespace(open=AsyncMock(), take=take))


async def open_guarded(guard, stream):
    hides_the_first = costing(1, show=lambda _, batch: batch[1:])
    items = guard._open(hides_the_first, method("streams", lambda: stream), (), {})
    await items.open()
    return items


@pytest.mark.parametrize("name", ["STREAMS", "ALL_STREAMS"])
async def test_the_number_of_streams_is_limited(guard, stream, name, monkeypatch):
    limit(monkeypatch, name, 1)
    await open_guarded(guard, stream)
    with pytest.raises(ResourceExhausted):
        await open_guarded(guard, stream)
    stream._source.open.assert_called_once()


async def test_a_stream_pays_for_hidden_items_as_a_search(guard, stream):
    items = await open_guarded(guard, stream)
    assert await items.take() == [2, 3]
    assert await items.take() is None
    assert guard.steps == [("work", 1), ("searches", OBJECT_S), ("work", 2 * OBJECT_S), "fresh"]


async def test_a_revocation_ends_a_stream(guard, stream):
    items = await open_guarded(guard, stream)
    guard.revoke()
    with pytest.raises(PermissionDenied):
        await items.take()


async def test_a_stream_is_closed_only_once(guard, stream):
    items = await open_guarded(guard, stream)
    items.close()
    items.close()
    assert guard.streams == 0
    stream.close.assert_called_once()


async def test_a_caller_cannot_choose_its_credential(guard):
    fences = (Fence("a", 1),)
    claimed = RequestScope(fences, credential="admin")
    assert guard.scope(claimed) == RequestScope(fences, credential=guard.access.id)
    assert guard.scope(None).credential == guard.access.id


async def test_the_number_of_fences_is_limited(guard):
    with pytest.raises(ResourceExhausted):
        guard.scope(RequestScope((Fence("a", 1),) * 65))


async def test_a_caller_cannot_use_the_request_ids_of_others(guard):
    other = guards.Guard(access_with(), None, None, ())
    assert guard.client_id("a") not in ("a", other.client_id("a"))
    assert not guard.client_id("")


async def test_a_caller_cannot_send_special_values(guard):
    with pytest.raises(InvalidArgument, match="cannot send"):
        guard.wire_class._decode_special(None, "plan", [], 0)


@pytest.mark.parametrize(("calls", "size"), [(2049, 0), (1, 2**40)])
async def test_pending_calls_are_limited_in_number_and_bytes(guard, calls, size):
    assert guard.overload_error() is None
    guard.calls, guard.call_bytes = calls, size
    assert isinstance(guard.overload_error(), ResourceExhausted)


@pytest.mark.parametrize("budget", ["work", "searches"])
async def test_a_guard_is_kept_while_a_budget_is_in_debt(guard, budget):
    assert guard.is_idle
    getattr(guard, budget).charge(1)
    assert not guard.is_idle


async def test_a_guard_is_kept_while_it_has_a_connection(guard):
    guard.connections[Mock()] = None
    assert not guard.is_idle


async def test_a_demoted_node_knows_no_lease(guard):
    guard._member.is_manager = False
    assert not guard.knows_lease(LEASE)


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
    first, cancelled = call(1), call(2)
    unknown_release = call(3, "_release", OTHER_LEASE)
    large_renewal = call(4, "_renew", LEASE, "x" * 2**16)
    cancellation, successor = [Op.CANCEL, 2], call(2)
    urgent = [call(5, "_renew"), call(6, "_release"), cancellation]
    sent = [first, cancelled, unknown_release, large_renewal, *urgent, successor]
    frames, handled = await frames_of(guard, *sent, ends=False), []
    guard.work = guards.Budget()
    guard.work.charge(9)
    with trio.move_on_after(60):
        await frames.dispatch(lambda frame, size: handled.append(frame))
    assert handled == [*urgent, first, unknown_release, large_renewal, cancellation, successor]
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


async def test_a_full_backlog_admits_a_renewal_between_the_pieces_of_a_frame(guard):
    near, far = trio.testing.lockstep_stream_pair()
    sender, frames = Frames(far, bytes_max=0), guards.GuardedFrames(near, guard)
    sender.sends_pieces = True
    guard.backlog_bytes = guards.BACKLOG_BYTES_MAX
    async with trio.open_nursery() as nursery:
        for frame in ["x" * 2**17], call(1, "_renew"):
            nursery.start_soon(sender.write, frame)
            await trio.sleep(1)
        assert await frames.read() == call(1, "_renew")
        assert await frames.read() == ["x" * 2**17]


async def test_a_frame_is_charged_by_bytes_and_values(guard):
    guard.leases.charge = Mock()
    frames = await frames_of(guard, [1])
    assert await frames.read() == [1]
    assert guard.steps == [("leases", 514 * COPIED_BYTE_S), ("leases", CALL_S + 2 * DECODED_BYTE_S)]
    guard.leases.charge.assert_called_once_with(2 * VALUE_S)
    assert await frames.read() is None


async def test_a_call_with_too_many_values_gets_an_error_and_pays_for_the_limit(guard, monkeypatch):
    limit(monkeypatch, "VALUES", 4)
    charged = []
    guard.leases.charge = charged.append
    frames = await frames_of(guard, [1, 2, 3], [1, 2, 3, 4])
    assert await frames.read() == [1, 2, 3]
    *head, error = await frames.read()
    assert head == [1, 2]
    assert isinstance(error, ResourceExhausted)
    assert charged == [4 * VALUE_S] * 2


async def test_too_many_values_without_the_head_of_a_call_are_a_bad_frame(guard, monkeypatch):
    limit(monkeypatch, "VALUES", 4)
    frames = await frames_of(guard, ["x" * 40, 2, 3, 4])
    with pytest.raises(BadFrame):
        await frames.read()
