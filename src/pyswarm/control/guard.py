"""Applies the rights and limits of one credential to all its connections to one manager.

Besides refusing what exceeds a limit, a guard paces its caller. Each piece of work has an estimated
cost in seconds, and a caller that has spent more than the time that has passed waits. The estimates
are a few times the real cost, so one credential gets only a part of the manager's event loop.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Sequence
from functools import cache, partial
from hashlib import sha256
from math import inf
from typing import Any, TypeVar

import attrs
import msgpack
import trio

from pyswarm.control.codec import Wire
from pyswarm.control.frames import REQUEST_BYTES_MAX, BadFrame, ByteStream, Frames
from pyswarm.control.freshness import Freshness
from pyswarm.control.permissions import Permission, permission_for, redacted
from pyswarm.errors import InvalidArgument, ResourceExhausted
from pyswarm.model.limits import Limit
from pyswarm.model.requests import RequestScope
from pyswarm.node.access import FENCES, Access, is_valid
from pyswarm.runtime.request_ids import current_call
from pyswarm.sdk.backends.protocols import StoreBackend
from pyswarm.sdk.streams import Source, Stream
from pyswarm.store.watch import WATCHES_MAX

T = TypeVar("T", list[Any], dict[Any, Any])
Run = Callable[[Any, Any, Any], Any]  # calls a method with its arguments and keywords

CONNECTIONS = Limit("connections to one manager", 128, "share one connection in each process")
STREAMS = Limit("watches and streams", 512, "watch a whole kind, in place of single objects")
"""Every commit wakes every stream and every call that waits."""
ALL_STREAMS = Limit("streams of all credentials and tasks", WATCHES_MAX * 4 // 5, STREAMS.hint)
"""The other watches of a manager's store are kept for callers with full rights."""
CALLS = Limit("calls in progress", 2048, "wait for an answer")
CALL_BYTES = Limit("bytes of calls in progress", 4 * REQUEST_BYTES_MAX, "wait for an answer")

VALUES = Limit("values in one call", 150_000, "make the change in several smaller steps")
"""Decoding them holds up the manager for about 0.1 s."""

CALL_S, VALUE_S, OBJECT_S = 1e-3, 10e-6, 50e-6
"""The costs of a frame, of each value in it, and of each stored object that a call looks at."""
RECORD_S = 0.2e-6  # a repeated write searches the records of all recent requests
READ_BYTE_S, SENT_BYTE_S = 1 / 5e6, 1 / 50e6
LONG_S = 0.01  # work that costs more lets the node run before the next piece begins
BURST_S = 2.0  # how much a caller that has been idle may spend at once

SHORT_LIST_MAX = 4
LONG_ANSWERS_MAX = 4
"""How many longer lists may be on their way at once. Each is a copy of its objects in memory, until
the client has read it."""


class Guard:
    """The state of one credential or task at one manager. ``guards`` is a live view of all guards
    there."""

    def __init__(
        self, access: Access, member: StoreBackend, freshness: Freshness, guards: Iterable[Guard]
    ) -> None:
        self.access = access
        self.wire_class: type[Wire] = _GuardedWire
        self.connections: dict[Callable[[], None], None] = {}
        """For each connection, the function that ends it."""
        self.calls: int = 0
        self.call_bytes: int = 0
        self.streams: int = 0
        self._long_answers = trio.CapacityLimiter(LONG_ANSWERS_MAX)
        self._member = member
        self._freshness = freshness
        self._guards = guards
        self._spent_until = -inf
        self._turn = trio.Lock()

    @property
    def is_valid(self) -> bool:
        """Whether the credential still exists, as far as this manager knows."""
        return is_valid(self._member.store, self.access.id)

    @property
    def is_idle(self) -> bool:
        """Whether forgetting this guard would lift no limit."""
        return not self.connections and self._spent_until <= trio.current_time() - BURST_S

    def check_valid(self) -> None:
        """Raise ``PermissionDenied`` once the credential has ended."""
        if not self.is_valid:
            raise self.access.ended()

    async def confirm_valid(self) -> None:
        """Like :meth:`check_valid`, but first wait until this manager would know of the end."""
        await self._freshness.wait()
        self.check_valid()

    def lack_of_room(self) -> ResourceExhausted | None:
        """Return the error if the call that has just been counted is one too many."""
        try:
            self.access.check_limit(CALLS, self.calls)
            self.access.check_limit(CALL_BYTES, self.call_bytes)
        except ResourceExhausted as error:
            return error
        return None

    async def wait_to_send(self, result: object) -> None:
        """Wait until the current task may encode a result. It must call :meth:`note_sent`."""
        if isinstance(result, list) and len(result) > SHORT_LIST_MAX and not self._is_sending():
            await self._long_answers.acquire()

    def note_sent(self) -> None:
        """Note that the current task's answer has left this process, or never will."""
        if self._is_sending():
            self._long_answers.release()

    def _is_sending(self) -> bool:
        return trio.lowlevel.current_task() in self._long_answers.statistics().borrowers

    async def spend(self, seconds: float) -> None:
        """Wait until the earlier work is paid for, and charge the cost of the next."""
        is_in_debt = self._spent_until > trio.current_time()
        if is_in_debt or seconds > LONG_S or self._turn.locked():
            # One at a time: on a slow host, work would otherwise pile up and then start at once.
            async with self._turn:
                await trio.sleep_until(self._spent_until)
                self._charge(seconds)
        else:
            self._charge(seconds)

    def _charge(self, seconds: float) -> None:
        self._spent_until = max(self._spent_until, trio.current_time() - BURST_S) + seconds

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
        call, cost = self._checked(permission, method, args, kwargs)
        if cost > LONG_S:
            await self._long_answers.acquire()
        if _is_repeated():
            cost += RECORD_S * self._member.store.count("request")
        await self.spend(cost)
        result = await call()
        if method._operation.kind != "writes":  # the leader has checked a write in its own turn
            await self.confirm_valid()
        await self.wait_to_send(result := permission.show(self.access, result))
        return result

    def _open(
        self, permission: Permission, method: Any, args: Sequence[Any], kwargs: dict[str, Any]
    ) -> Stream[Any]:
        """Check and open a stream, and return one with the granted items."""
        if method._operation.kind != "streams":
            raise InvalidArgument(f"{method.__name__} does not return a stream")
        open_stream, cost = self._checked(permission, method, args, kwargs)
        self.access.check_limit(STREAMS, self.streams + 1)
        self.access.check_limit(ALL_STREAMS, sum(guard.streams for guard in self._guards) + 1)
        return Stream(self._member.loop, _GrantedItems(self, permission, open_stream(), cost))

    def _checked(
        self, permission: Permission, method: Any, args: Sequence[Any], kwargs: dict[str, Any]
    ) -> tuple[Callable[[], Any], float]:
        """Return the call with its arguments, if they are granted, and its cost."""
        self.check_valid()
        try:
            bound = _signature(method.__func__).bind(None, *args, **kwargs)
            permission.check(self.access, self._member.store, bound.arguments)
            cost = OBJECT_S * permission.scans(self._member.store, bound.arguments)
            return partial(method, *bound.args[1:], **bound.kwargs), cost
        except (TypeError, ValueError):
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
        await self._guard.spend(self._opening_cost)
        await self._source.open()

    async def take(self) -> Sequence[Any] | None:
        guard = self._guard
        _check_not_repeated()
        if (batch := await self._source.take()) is None:
            return None
        await guard.spend(OBJECT_S * len(batch))
        await guard.confirm_valid()
        granted: Sequence[Any] = self._permission.show(guard.access, batch)
        return granted

    def close(self) -> None:
        if self._stream is not None:
            self._stream.close()
            self._stream = None
            self._guard.streams -= 1


class GuardedFrames(Frames):
    """The frames of a limited caller, which pays for what it sends and receives. In a frame with
    too many values, the error replaces everything after the call's number."""

    def __init__(self, stream: ByteStream, guard: Guard) -> None:
        super().__init__(stream, bytes_max=REQUEST_BYTES_MAX)
        self._guard = guard
        self._values = 0

    async def _read_body(self, size: int) -> list[Any]:
        await self._guard.spend(CALL_S + size * READ_BYTE_S)
        data, self._values = await self._read_exactly(size), 0
        try:
            return self._unpack(data, list_hook=self._count, object_hook=self._count)
        except ResourceExhausted as refusal:
            return [*_operation_and_number(data), refusal]
        finally:
            await self._guard.spend(min(self._values, VALUES.maximum) * VALUE_S)

    def _count(self, container: T) -> T:
        self._values += len(container) + 1
        self._guard.access.check_limit(VALUES, self._values)
        return container

    async def write_packed(self, data: bytes) -> None:
        await super().write_packed(data)
        if len(data) > 1024:  # so that pulses are never delayed
            await self._guard.spend(len(data) * SENT_BYTE_S)


def _operation_and_number(data: bytes) -> tuple[object, object]:
    """Read only the beginning of a frame, which is enough to refuse its call."""
    unpacker = msgpack.Unpacker()
    unpacker.feed(data[:32])
    try:
        unpacker.read_array_header()
        return unpacker.unpack(), unpacker.unpack()
    except (ValueError, msgpack.UnpackException):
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
