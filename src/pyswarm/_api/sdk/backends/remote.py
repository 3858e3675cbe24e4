"""The backend for a node in another process.

It sends each declared method (:mod:`pyswarm._api.sdk.operations`) over the control protocol, and
the server runs the same method there. No method is written twice, so local and remote objects
behave alike. This module and everything that it imports load none of the node's code.
"""

from __future__ import annotations

import functools
import inspect
import os
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import Any, ClassVar, cast

from pyswarm._api.control import format_12
from pyswarm._api.control.client import Connection, socket_path
from pyswarm._api.control.codec import Wire
from pyswarm._api.control.frames import Op
from pyswarm._api.control.releases import adapt_call
from pyswarm._api.sdk.backends.protocols import ForwardingBackend, Operation, Target
from pyswarm._api.sdk.backends.support import MAY_WRITE, READ_ONLY, REMOTE, Unsupported
from pyswarm._api.sdk.handles import Handle, Handles
from pyswarm._api.sdk.operations import ApiObject, has_state, target_class
from pyswarm._api.sdk.streams import Stream
from pyswarm._api.sdk.workloads.mistakes import log_mistakes
from pyswarm._io.host.fork import check_not_forked
from pyswarm._io.loops import TrioLoop, trio_loop
from pyswarm.errors import Internal, InvalidArgument, PermissionDenied, SwarmError, Unavailable
from pyswarm.model import Node
from pyswarm.model.encoding.formats import within


class RemoteBackend(ForwardingBackend):
    """Forwards calls over a connection. Without ``write``, it refuses calls that write."""

    unsupported: ClassVar[Unsupported] = REMOTE
    ends_streams: ClassVar[bool] = False
    health_timeout_s: ClassVar[float | None] = 5.0  # enough to fail over to another replica

    def __init__(self, connection: Connection, *, write: bool = True) -> None:
        self.connection = connection
        self.may_write = write
        self.loop: TrioLoop = trio_loop()
        self._pid = os.getpid()

    # -- the node, as the daemon last reported it

    @property
    def is_in_swarm(self) -> bool:
        """Whether the daemon is a node of a swarm."""
        return self.connection.node_info is not None

    @property
    def node_id(self) -> str:
        """The node's id, "" outside a swarm."""
        return str(self.connection.node_info[0]) if self.connection.node_info is not None else ""

    @property
    def addr(self) -> str:
        return str(self.connection.node_info[1]) if self.connection.node_info is not None else ""

    @property
    def is_manager(self) -> bool:
        """Whether the node was a manager at the last answer."""
        return self.connection.node_info is not None and bool(self.connection.node_info[2])

    @property
    def is_leader(self) -> bool:
        """Whether the node was the leader at the last answer, and is still connected."""
        check_not_forked(self._pid)  # a forked child would see the same answer forever
        info = self.connection.node_info
        return info is not None and bool(info[3]) and not self.has_stopped

    @property
    def own_node(self) -> Node:
        if (info := self.connection.node_info) is None:
            return Node("")
        return cast("Node", self.wire.decode(info[4]))

    @property
    def has_stopped(self) -> bool:
        return self.connection.is_closed

    @property
    def denial(self) -> SwarmError | None:
        return self.connection.denial

    @property
    def peer_format(self) -> int:
        return self.connection.peer_format

    def cluster_time(self) -> float:
        return self.connection.cluster_time()

    @property
    def wire(self) -> Wire:
        """The codec for the current server. Decoded handles are bound to this backend, so their
        requests carry its ``scope`` (fences and owner)."""
        return Wire(self._handle, trusted=True, peer_format=self.peer_format)

    def _handle(self, target: str, state: Any) -> Any:
        cls: Any = target_class(target)
        return cls(self, state)

    # -- methods

    async def call(
        self, operation: Operation, target: Target, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        bound = _signature(operation).bind(target, *args, **kwargs)
        if operation.prepare is not None:
            await operation.prepare(target, bound.arguments)
        if operation.kind == "writes" and not self.may_write:
            raise PermissionDenied(READ_ONLY, hint=MAY_WRITE)
        wire = self.wire

        def encode() -> tuple[Any, ...]:
            fields, scope = self._encode_call(operation, target, bound), self.scope
            if scope is None:
                return fields
            return *fields, self.wire.encode(within(scope, self.peer_format))

        number = self.connection.send_call(
            Op.CALL, *encode(), is_write=operation.kind == "writes", encode_again=encode
        )
        try:
            value, state, _ = await self.connection.answer(number)
        except InvalidArgument, Internal:
            if self.peer_format < wire.peer_format:  # the call has failed over to an older server
                self._encode_call(operation, target, bound)
            raise
        wire = self.wire  # that of the server which has answered
        if state is not None:
            _refresh(target, wire.decode(state), is_write=operation.kind == "writes")
        result = wire.decode(value)
        for one in result.values() if isinstance(result, dict) else [result]:
            if isinstance(one, ApiObject):
                log_mistakes(vars(one).get("warnings", ()))
        is_list = isinstance(result, list) and all(isinstance(obj, Handle) for obj in result)
        return Handles(result) if is_list else result

    def open(
        self, operation: Operation, target: Target, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Stream[Any]:
        if isinstance(ago := kwargs.get("since"), timedelta):  # a number would mean a timestamp
            kwargs = {**kwargs, "since": f"{ago.total_seconds():f}s"}
        bound = _signature(operation).bind(target, *args, **kwargs)
        return Stream(
            self.loop,
            _RemoteSource(self, functools.partial(self._encode_call, operation, target, bound)),
        )

    def _encode_call(
        self, operation: Operation, target: Target, bound: inspect.BoundArguments
    ) -> tuple[Any, ...]:
        adapt_call(target._target, operation.name, bound, self.peer_format)
        encode = self.wire.encode
        state = encode(target) if has_state(type(target)) else None
        keywords = bound.kwargs
        if self.peer_format == format_12.FORMAT_12:
            format_12.adapt_names(target._target, operation.name, bound)
            keywords = format_12.keywords_to_server(target, operation.name, bound)
        args, kwargs = encode([*bound.args[1:]]), encode(keywords)
        return target._target, operation.name, state, args, kwargs


@asynccontextmanager
async def open_connection(
    url: str | os.PathLike[str], *, write: bool = True
) -> AsyncIterator[RemoteBackend]:
    """Connect to the daemon at ``unix:///path`` for the duration of the block.

    Raises ``InvalidArgument`` for another address, ``Unavailable`` if no daemon answers.
    """
    connection = Connection()
    async with connection.kept_by(functools.partial(connection.run_on_demand, socket_path(url))):
        yield RemoteBackend(connection, write=write)


@functools.cache
def _signature(operation: Operation) -> inspect.Signature:
    return inspect.signature(operation.function)


def _refresh(handle: Any, updated: Any, *, is_write: bool) -> None:
    """After a call, update the client's handle with the state that the daemon returned."""
    handle.value = updated.value
    if is_write and isinstance(handle, Handle):
        handle._written = updated._written
    if hasattr(type(updated), "warnings"):
        handle.warnings = updated.warnings
        log_mistakes(updated.warnings)


class _RemoteSource:
    """A stream from the daemon. It is requested at once, so that it begins before later calls."""

    def __init__(self, backend: RemoteBackend, encode: Callable[[], tuple[Any, ...]]) -> None:
        self._backend = backend
        self._connection = backend.connection
        self._encode = encode
        self._call_fields, self._format = encode(), backend.peer_format
        self._number = 0
        self._has_ended = False
        if backend.loop.is_current:
            self._request()
        else:
            backend.loop.soon(self._try_request)

    def _request(self) -> None:
        is_current = self._format == self._backend.peer_format
        fields = self._call_fields if is_current else self._encode()
        self._number = self._connection.send_call(Op.OPEN, *fields, encode_again=self._encode)

    def _try_request(self) -> None:
        with suppress(Unavailable):  # `open` raises it to the reader
            self._request()

    async def open(self) -> None:
        if not self._number:
            self._request()
        try:
            await self._connection.answer(self._number, cancels_call=False)
            if self._backend.has_stopped and not self._connection.is_closed:  # after `crash()`
                raise Unavailable("this node has stopped")
        except SwarmError:
            self._connection.send_notice(Op.CLOSE, self._number)
            self._number = 0  # the next read asks again
            raise

    async def take(self) -> list[Any] | None:
        try:
            items = await self._connection.take(self._number)
        except SwarmError:
            if self._backend.ends_streams and self._backend.has_stopped:
                return None
            raise
        if items is None:
            return None
        wire = self._backend.wire
        return [wire.decode(item) for item in items]

    def close(self) -> None:
        if self._number and not self._has_ended:
            self._has_ended = True
            self._connection.send_notice(Op.CLOSE, self._number)
