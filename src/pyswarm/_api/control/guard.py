"""Applies the rights and limits of one credential to all its connections to one manager.

Besides refusing what exceeds a limit, a guard paces its caller (:mod:`.pacing`) with three budgets:

- ``work`` pays for calls, for the objects that they handle, and for their answers.
- ``leases`` pays for receiving frames, and for renewing and releasing leases. These go ahead of the
  other work, so a busy caller keeps its locks.
- ``searches`` pays for skipping the locks and events that the caller may not see, so other tenants
  slow down only the calls that do so. Their objects are not looked at in the first place.
"""

import inspect
from collections.abc import Callable, Iterable, Sequence
from contextvars import ContextVar
from functools import cache, partial
from hashlib import sha256
from math import inf
from typing import Any, TypeVar

import attrs
import msgpack
import trio

from pyswarm._api.control.codec import Wire
from pyswarm._api.control.frames import (
    LEASE_CALL_BYTES_MAX,
    RELEASE,
    RENEWAL,
    REQUEST_BYTES_MAX,
    BadFrame,
    ByteStream,
    Frames,
    Op,
)
from pyswarm._api.control.freshness import Freshness
from pyswarm._api.control.pacing import (
    CALL_S,
    COPIED_BYTE_S,
    DECODED_BYTE_S,
    LONG_S,
    OBJECT_S,
    RECORD_S,
    VALUE_S,
    Budget,
)
from pyswarm._api.control.permissions import Permission, permission_for, redacted
from pyswarm._api.sdk.backends.protocols import NodeBackend
from pyswarm._api.sdk.streams import Source, Stream
from pyswarm._core.node.coordination.access import FENCES, Access, is_valid
from pyswarm._core.store.watch import WATCHES_MAX
from pyswarm._runtime.request_ids import current_call
from pyswarm.errors import InvalidArgument, ResourceExhausted
from pyswarm.model.requests import RequestScope
from pyswarm.model.rules.limits import Limit

T = TypeVar("T", list[Any], dict[Any, Any])
Run = Callable[[Any, Any, Any], Any]  # calls a method with its arguments and keywords

CONNECTIONS = Limit("connections to one manager", 128, "share one connection in each process")
STREAMS = Limit("watches and streams", 512, "watch a whole kind, in place of single objects")
"""A commit may wake all of them."""
ALL_STREAMS = Limit("streams of all credentials and tasks", WATCHES_MAX * 4 // 5, STREAMS.hint)
"""The other watches of a manager's store are kept for callers with full rights."""
CALLS = Limit("calls in progress", 2048, "wait for an answer")
CALL_BYTES = Limit("bytes of calls in progress", 4 * REQUEST_BYTES_MAX, "wait for an answer")

VALUES = Limit("values in one call", 150_000, "make the change in several smaller steps")
"""Decoding them holds up the manager for about 0.1 s."""

BACKLOG_BYTES_MAX = CALL_BYTES.maximum
"""How far a manager reads ahead of a caller's budget, to find the renewals among its frames."""
FRAME_OVERHEAD_BYTES = 512  # a frame takes about as long to receive as this many further bytes
BACKLOG_PAUSE_S = 0.05  # the pause in reading while the backlog is full
CANCEL_BYTES_MAX = 11  # with a call number of 64 bits

WAITING_ANSWERS_MAX = 64
"""No further call starts while more answers wait, or a burst would reach the limit of calls."""

SMALL_ANSWER_BYTES = 1024  # the cost of a call includes an answer of this size
SHORT_LIST_MAX = 4
LONG_ANSWERS = Limit("long answers on their way to a credential", 4, "read answers promptly")
"""Each is a copy of its objects in memory, until the client has read it. Besides these places, each
connection has one of its own, so a client that stalls does not stop the others."""

_own_place: ContextVar[trio.CapacityLimiter] = ContextVar("the connection's own place")


class Guard:
    """The state of one credential or task at one manager. ``guards`` is a live view of all guards
    there."""

    def __init__(
        self, access: Access, member: NodeBackend, freshness: Freshness, guards: Iterable[Guard]
    ) -> None:
        self.access = access
        self.wire_class: type[Wire] = _GuardedWire
        self.connections: dict[Callable[[], None], None] = {}
        """For each connection, the function that ends it."""
        self.calls: int = 0
        self.call_bytes: int = 0
        self.backlog_bytes: int = 0
        self.streams: int = 0
        self.work: Budget = Budget()
        self.leases: Budget = Budget(ahead_of=self.work)
        self.searches: Budget = Budget()
        self._long_answers = trio.CapacityLimiter(LONG_ANSWERS.maximum)
        self._sending: dict[trio.lowlevel.Task, trio.CapacityLimiter] = {}  # each with its place
        self._member = member
        self._freshness = freshness
        self._guards = guards

    @property
    def is_valid(self) -> bool:
        """Whether the credential still exists, as far as this manager knows."""
        return is_valid(self._member.store, self.access.id)

    @property
    def is_idle(self) -> bool:
        """Whether forgetting this guard would lift no limit."""
        return not self.connections and self.work.is_full and self.searches.is_full

    def knows_lease(self, id: str) -> bool:
        """Return whether this manager's store has the lease."""
        return self._member.is_manager and self._member.store.get("lock", id) is not None

    def check_valid(self) -> None:
        """Raise ``PermissionDenied`` once the credential has ended."""
        if not self.is_valid:
            raise self.access.ended()

    async def confirm_valid(self) -> None:
        """Like :meth:`check_valid`, but first wait until this manager would know of the end."""
        await self._freshness.wait()
        self.check_valid()

    def check_limit(self, limit: Limit, amount: float) -> None:
        """Report the limit, and raise ``ResourceExhausted``, if ``amount`` is above it."""
        if amount > limit.maximum:
            limit.reached(self._member.observe)
            raise limit.exhausted(self.access)

    def overload_error(self) -> ResourceExhausted | None:
        """Return the error if the call that has just been counted is one too many."""
        try:
            self.check_limit(CALLS, self.calls)
            self.check_limit(CALL_BYTES, self.call_bytes)
        except ResourceExhausted as error:
            return error
        return None

    async def wait_to_send(self, result: object) -> None:
        """Wait until the current task may encode a result. It must call :meth:`note_sent`."""
        if isinstance(result, list) and len(result) > SHORT_LIST_MAX:
            await self._take_place()

    async def _take_place(self) -> None:
        if (task := trio.lowlevel.current_task()) in self._sending:
            return
        own = _own_place.get()
        places = next((one for one in (own, self._long_answers) if one.available_tokens), own)
        if not places.available_tokens:
            LONG_ANSWERS.reached(self._member.observe)
        await places.acquire()
        self._sending[task] = places

    def note_sent(self) -> None:
        """Note that the current task's answer has left this process, or never will."""
        if (places := self._sending.pop(trio.lowlevel.current_task(), None)) is not None:
            places.release()

    async def pay_for_answer(self, size: int) -> None:
        """Charge the bytes that were sent, and wait until the next answer may follow."""
        if size > SMALL_ANSWER_BYTES:
            await self.work.spend(size * COPIED_BYTE_S)

    def client_id(self, claimed: str) -> str:
        """Return the id from which a client's request ids are derived. Those are the keys to the
        answers of repeated calls, so no other credential must be able to produce them."""
        return claimed and sha256(ascii((self.access.id, claimed)).encode()).hexdigest()[:32]

    def scope(self, given: RequestScope | None) -> RequestScope:
        """Return the scope of a call, which tells the leader whose rights apply."""
        scope = given or RequestScope()
        self.access.check_limit(FENCES, len(scope.fences))
        return attrs.evolve(scope, credential=self.access.id)

    def caller_of(self, target: object, name: object) -> Run:
        """Return the function that runs a call of this method. Raises ``PermissionDenied``."""
        return partial(self._call, permission_for(self.access, target, name))

    def opener_of(self, target: object, name: object) -> Run:
        """Return the function that opens this stream. Raises ``PermissionDenied``."""
        return partial(self._open, permission_for(self.access, target, name))

    async def _call(
        self, permission: Permission, method: Any, args: Sequence[Any], kwargs: dict[str, Any]
    ) -> Any:
        """Check and run a call, and return the granted part of its result."""
        if method._operation.kind == "streams":
            raise InvalidArgument(f"{method.__name__} is a stream, and cannot be called")
        if method._operation.kind != "writes":
            _check_not_repeated()
        if permission.is_by_id:
            await self._member.barrier()
        call, cost, search_cost = self._checked(permission, method, args, kwargs)
        if search_cost:
            await self.searches.spend(search_cost)
        if _is_repeated():
            cost += RECORD_S * self._member.store.count("request")
        if (method.__self__._target, method.__name__) in (RENEWAL, RELEASE):
            await self.leases.spend(cost)
            return await call()
        if cost > LONG_S:
            await self._take_place()
        await self.work.spend(cost)
        result = await call()
        if method._operation.kind != "writes":  # the leader has checked a write in its own turn
            await self.confirm_valid()
        objects = len(result) if isinstance(result, list) else 1
        result = await self._member.compute(objects, permission.show, self.access, result)
        await self.wait_to_send(result)
        if search_cost and isinstance(result, list):
            await self.work.spend(OBJECT_S * len(result))
        return result

    def _open(
        self, permission: Permission, method: Any, args: Sequence[Any], kwargs: dict[str, Any]
    ) -> Stream[Any]:
        """Check and open a stream, and return one with the granted items."""
        if method._operation.kind != "streams":
            raise InvalidArgument(f"{method.__name__} does not return a stream")
        open_stream, cost, _ = self._checked(permission, method, args, kwargs)
        self.check_limit(STREAMS, self.streams + 1)
        self.check_limit(ALL_STREAMS, sum(guard.streams for guard in self._guards) + 1)
        return Stream(self._member.loop, _GrantedItems(self, permission, open_stream(), cost))

    def _checked(
        self, permission: Permission, method: Any, args: Sequence[Any], kwargs: dict[str, Any]
    ) -> tuple[Callable[[], Any], float, float]:
        """Return the call with its arguments, if they are granted, and its two costs."""
        self.check_valid()
        try:
            bound = _signature(method.__func__).bind(None, *args, **kwargs)
            context = (self.access, self._member.store, bound.arguments)
            permission.check(*context)
            call = partial(method, *bound.args[1:], **bound.kwargs)
            return call, permission.cost(*context), permission.search_cost(*context)
        except TypeError, ValueError:
            raise InvalidArgument(f"the arguments of {method.__name__} are malformed") from None


_signature = cache(inspect.signature)


def _is_repeated() -> bool:
    """Return whether the client claims to have sent the current call on an earlier connection."""
    return (call := current_call()) is not None and call.age is not None


def _check_not_repeated() -> None:
    """Clients repeat only writes. A repeated read would rebuild an earlier state of the store."""
    if _is_repeated():
        raise InvalidArgument("only a write can be sent as a repeated call")


class _GrantedItems:
    """The source of a limited caller's stream. It filters the batches of the original source, each
    of which consists of whole log entries."""

    def __init__(
        self, guard: Guard, permission: Permission, stream: Stream[Any], cost: float
    ) -> None:
        self._guard = guard
        self._opening_cost = cost
        self._permission = permission
        self._stream: Stream[Any] | None = stream
        self._source: Source[Any] = stream._source
        guard.streams += 1

    async def open(self) -> None:
        _check_not_repeated()
        await self._guard.work.spend(self._opening_cost)
        await self._source.open()

    async def take(self) -> Sequence[Any] | None:
        guard = self._guard
        _check_not_repeated()
        if (batch := await self._source.take()) is None:
            return None
        show = self._permission.show
        granted: Sequence[Any] = await guard._member.compute(len(batch), show, guard.access, batch)
        if skipped := len(batch) - len(granted):
            await guard.searches.spend(OBJECT_S * skipped)
        await guard.work.spend(OBJECT_S * len(granted))
        await guard.confirm_valid()
        return granted

    def close(self) -> None:
        if self._stream is not None:
            self._stream.close()
            self._stream = None
            self._guard.streams -= 1


class GuardedFrames(Frames):
    """The frames of a limited caller. They wait undecoded in a backlog until the caller has paid
    for them, except those that renew or release a lease. A cancellation also takes effect at once,
    or a write that was given up under a lock could begin after the release. In a frame with too
    many values, the error replaces everything after the call's number."""

    def __init__(self, stream: ByteStream, guard: Guard) -> None:
        super().__init__(stream, bytes_max=REQUEST_BYTES_MAX)
        self._guard = guard
        self._values = 0
        self._backlog_bytes = 0

    async def read(self) -> list[Any] | None:
        """Return the handshake, for which a renewal may be waiting."""
        data = await self._read_packed()
        return None if data is None else await self._decode(data, self._guard.leases)

    async def dispatch(self, handle: Callable[[list[Any], int], None]) -> None:
        backlog, waiting = trio.open_memory_channel[bytes](inf)
        _own_place.set(trio.CapacityLimiter(1))  # the tasks of its calls inherit it
        cancelled = set[int]()  # the calls whose cancellations are in the backlog

        async def work_off() -> None:
            async for data in waiting:
                if self.paced_answers.statistics().tasks_waiting > WAITING_ANSWERS_MAX:
                    async with self.paced_answers:
                        pass
                match frame := await self._decode(data, self._guard.work):
                    case [Op.CALL, int(number), *_] if number in cancelled:
                        continue
                    case [Op.CANCEL, int(number)]:
                        cancelled.discard(number)
                handle(frame, len(data))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(work_off)
            while (data := await self._read_packed()) is not None:
                if self._may_overtake(data):
                    handle(await self._decode(data, self._guard.leases), len(data))
                    continue
                backlog.send_nowait(data)
                match self._unpack(data) if len(data) <= CANCEL_BYTES_MAX else None:
                    case [Op.CANCEL, int(number)] as frame:
                        cancelled.add(number)
                        handle(frame, len(data))
            nursery.cancel_scope.cancel()

    async def aclose(self) -> None:
        self._add_to_backlog(-self._backlog_bytes)
        await super().aclose()

    async def _wait_for_buffer(self, size: int) -> None:
        # The backlog of the caller's other connections does not keep out a renewal. Nor does a
        # large frame that it interrupts, since that could then never be completed.
        interrupted = self._large_size and self._large_size + FRAME_OVERHEAD_BYTES
        while self._guard.backlog_bytes > BACKLOG_BYTES_MAX:
            if self._backlog_bytes - interrupted + size <= LEASE_CALL_BYTES_MAX:
                break
            self._is_reading = False
            await trio.sleep(BACKLOG_PAUSE_S)
        self._is_reading = True
        self._add_to_backlog(size + FRAME_OVERHEAD_BYTES)
        await self._guard.leases.spend((size + FRAME_OVERHEAD_BYTES) * COPIED_BYTE_S)

    def _add_to_backlog(self, size: int) -> None:
        self._backlog_bytes += size
        self._guard.backlog_bytes += size

    def _may_overtake(self, data: bytes) -> bool:
        """A release goes first only once its lease exists, or it could overtake the acquisition."""
        if len(data) > LEASE_CALL_BYTES_MAX or b"locks" not in data[:16]:
            return False  # this spares most frames from being unpacked twice
        match self._unpack(data):
            case [Op.CALL, _, target, method, _, ["l", [str(id), *_]], *_]:
                call = (target, method)
                return call == RENEWAL or (call == RELEASE and self._guard.knows_lease(id))
        return False

    async def _decode(self, data: bytes, budget: Budget) -> list[Any]:
        await budget.spend(CALL_S + len(data) * DECODED_BYTE_S)
        self._values = 0
        try:
            return self._unpack(data, list_hook=self._count, object_hook=self._count)
        except ResourceExhausted as refusal:
            return [*_operation_and_number(data), refusal]
        finally:
            budget.charge(min(self._values, VALUES.maximum) * VALUE_S)
            self._add_to_backlog(-len(data) - FRAME_OVERHEAD_BYTES)

    def _count(self, container: T) -> T:
        self._values += len(container) + 1
        self._guard.access.check_limit(VALUES, self._values)
        return container


def _operation_and_number(data: bytes) -> tuple[object, object]:
    """Read only the beginning of a frame, which is enough to refuse its call."""
    unpacker = msgpack.Unpacker()
    unpacker.feed(data[:32])
    try:
        unpacker.read_array_header()
        return unpacker.unpack(), unpacker.unpack()
    except ValueError, msgpack.UnpackException:
        raise BadFrame("a frame has too many values") from None


class _GuardedWire(Wire):
    """The codec of a limited caller. It sends no sealed data, and accepts none of the values that
    are costly to decode, since no granted method takes those."""

    def _encode_stored(self, value: Any) -> Any:
        return super()._encode_stored(redacted(value))

    def _decode_special(self, tag: Any, content: list[Any], depth: int) -> Any:
        if tag not in ("h", "at"):
            raise InvalidArgument(f"a credential cannot send a value of the kind {tag!r:.40}")
        return super()._decode_special(tag, content, depth)
