"""The client side of the control socket: the public classes, with methods that call the daemon.

A :class:`Connection` is one connection to a daemon. :func:`mirrored` derives a class with the same
methods, arguments and documentation from a public class, and sends each call to the daemon. So no
method is written twice, and local and remote handles behave alike.
"""

from __future__ import annotations

import functools
import inspect
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any, TypeVar

import trio

from pyswarm import sdk
from pyswarm.daemon.frames import (
    ANSWER_BYTES_MAX,
    HANDSHAKE_S,
    MAGIC,
    VERSION,
    BadFrame,
    Frames,
    Op,
)
from pyswarm.daemon.rpc_methods import (
    CLUSTER,
    COLLECTIONS,
    DAEMON,
    HANDLES,
    READING,
    STREAMS,
    verbs_of,
)
from pyswarm.daemon.wire import Wire, decode_error
from pyswarm.errors import InvalidArgument, PermissionDenied, Unavailable
from pyswarm.ioutil.errorgroups import plain_errors
from pyswarm.model import Node
from pyswarm.model.strings import trimmed
from pyswarm.runtime.loops import SameLoop
from pyswarm.sdk.convergence import chained
from pyswarm.sdk.deployment import read_stack, with_credentials
from pyswarm.sdk.handles import Handle, Handles
from pyswarm.sdk.member import MAY_WRITE, READ_ONLY
from pyswarm.sdk.sources import read_payload, with_host_paths
from pyswarm.sdk.streams import Stream
from pyswarm.storage.files import checked_path

T = TypeVar("T")

SCHEME = "unix://"

BROKEN = "the line to the daemon is broken"


class _Question:
    """A call that waits for its answer."""

    def __init__(self) -> None:
        self.answered = trio.Event()
        self.answer: list[Any] | None = None


class Connection:
    """One connection to a daemon, created by :func:`open_connection`.

    Handles use it as they use a ``Member`` in the node's own process. Its attributes are those that
    the daemon last reported for its node.
    """

    def __init__(self, frames: Frames) -> None:
        self._frames = frames
        self._questions: dict[int, _Question] = {}
        self._next = 0
        self._out, self._waiting = trio.open_memory_channel[list[Any]](float("inf"))
        self._is_broken = False
        self._about: list[Any] | None = None
        self.may_write = True  # whether verbs that change something are sent
        self.loop = SameLoop()
        self.wire = Wire(self._handle, trusted=True)

    # -- the node, as the daemon last reported it

    @property
    def is_in_swarm(self) -> bool:
        """Whether the daemon is a node of a swarm."""
        return self._about is not None

    @property
    def node_id(self) -> str:
        """The node's id, "" outside a swarm."""
        return str(self._about[0]) if self._about is not None else ""

    @property
    def addr(self) -> str:
        """The node's address for other nodes."""
        return str(self._about[1]) if self._about is not None else ""

    @property
    def is_manager(self) -> bool:
        """Whether the node was a manager at the last answer."""
        return self._about is not None and bool(self._about[2])

    @property
    def is_leader(self) -> bool:
        """Whether the node was the leader at the last answer."""
        return self._about is not None and bool(self._about[3])

    @property
    def own_node(self) -> sdk.NodeHandle:
        """The node as the daemon last saw it."""
        value = Node("") if self._about is None else self.wire.decode(self._about[4])
        handle: sdk.NodeHandle = self._handle("node", value)
        return handle

    def _handle(self, kind: str, value: Any) -> Any:
        return mirrored(HANDLES[kind], kind)(self, value)

    # -- asking

    def ask(self, op: Op, *content: Any, number: int = 0) -> int:
        """Send a call; :meth:`answer` returns its outcome. Calls arrive in order."""
        if self._is_broken:
            raise Unavailable(BROKEN, hint="connect again")
        if not number:
            self._next += 1
            number = self._next
        self._questions[number] = _Question()
        self._out.send_nowait([op, number, *content])
        return number

    async def answer(self, number: int, *, takes_back: bool = True) -> list[Any]:
        """Wait for the outcome. Cancelling the wait cancels the call, unless ``takes_back`` is
        false: then the caller may wait again."""
        question = self._questions[number]
        try:
            await question.answered.wait()
        except trio.Cancelled:
            if takes_back:
                self.tell(Op.CANCEL, number)
            raise
        self._questions.pop(number, None)
        if question.answer is None:
            raise Unavailable(BROKEN, outcome="unknown", hint="connect again")
        op, _, *content = question.answer
        if op == Op.FAIL:
            raise decode_error(content[0])
        return content

    def tell(self, op: Op, number: int) -> None:
        """Tell the daemon that a call was cancelled."""
        self._questions.pop(number, None)
        if not self._is_broken:
            self._out.send_nowait([op, number])

    # -- the connection

    async def run(self) -> None:
        """Read answers and send calls until the connection ends."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._send)
                while (frame := await self._frames.read()) is not None:
                    self._take(frame)
                nursery.cancel_scope.cancel()
        except* (BadFrame, trio.BrokenResourceError, trio.ClosedResourceError):
            pass  # the waiting callers are told below
        finally:
            self._is_broken = True
            for question in self._questions.values():
                question.answered.set()

    def _take(self, frame: list[Any]) -> None:
        op, number, *content = frame
        if op == Op.DONE and len(content) == 3 and content[2] is not None:
            self._about = content[2]
        question = self._questions.get(number)
        if question is not None:
            question.answer = frame
            question.answered.set()

    async def _send(self) -> None:
        async for frame in self._waiting:
            await self._frames.write(frame)

    async def handshake(self) -> None:
        """Exchange versions. Raises ``Unavailable`` unless the peer is a daemon of this version."""
        try:
            with trio.fail_after(HANDSHAKE_S):
                await self._frames.write([MAGIC, VERSION])
                handshake = await self._frames.read()
        except (BadFrame, trio.BrokenResourceError, trio.TooSlowError) as problem:
            raise Unavailable(f"no pyswarm daemon answers there: {problem}") from None
        if handshake is None or handshake[0] != MAGIC:
            raise Unavailable("no pyswarm daemon answers there")
        if handshake[1] != VERSION:
            raise Unavailable(
                f"the daemon speaks version {handshake[1]}, this client {VERSION}",
                hint="use the pyswarm of the daemon's version",
            )
        self._about = handshake[2]


@asynccontextmanager
async def open_connection(
    url: str | os.PathLike[str], *, write: bool = True
) -> AsyncIterator[Connection]:
    """Connect to the daemon at ``unix:///path`` for the duration of the block.

    Raises ``InvalidArgument`` for another address, ``Unavailable`` if no daemon answers.
    """
    path = socket_path(url)
    try:
        stream = await trio.open_unix_socket(path)
    except OSError as problem:
        raise Unavailable(
            f"no daemon listens at {path}: {problem.strerror or problem}",
            hint="`pyswarm daemon --state-dir DIR` listens at DIR/control.sock",
        ) from None
    frames = Frames(stream, bytes_max=ANSWER_BYTES_MAX)
    line = Connection(frames)
    line.may_write = write
    try:
        await line.handshake()
        with plain_errors():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(line.run)
                try:
                    yield line
                finally:
                    nursery.cancel_scope.cancel()
    finally:
        await frames.aclose()


def socket_path(url: str | os.PathLike[str]) -> str:
    """Return the path of ``unix:///path`` (or of a path). Raises ``InvalidArgument``."""
    text = os.fspath(trimmed(url))
    if text.startswith(SCHEME):
        text = text.removeprefix(SCHEME)
    elif "://" in text:
        raise InvalidArgument(
            f"a daemon is reached at unix:///path, not at {text}",
            hint="the control socket is local; over the network, run a node and join",
        )
    checked_path(text, "the daemon's socket")
    return text


# -- classes whose verbs run in the daemon


_mirrors: dict[type, type] = {}


def mirrored(cls: type[T], target: str) -> type[T]:
    """Return a class like ``cls`` whose verbs are sent over the ``Connection`` in ``_member``."""
    if cls not in _mirrors:
        _mirrors[cls] = _mirror(cls, target)
    return _mirrors[cls]


def _mirror(cls: type, target: str) -> type:
    content: dict[str, Any] = {
        name: _streaming(target, name, function)
        if name in STREAMS
        else _calling(target, name, function)
        for name, function in verbs_of(cls).items()
    }
    if target == CLUSTER:
        content["node"] = property(lambda self: self._member.own_node)
    content.update(__module__=cls.__module__, __doc__=cls.__doc__, __qualname__=cls.__qualname__)
    return type(cls.__name__, (cls,), content)


def cluster_over(cls: type[T], line: Connection) -> T:
    """Return a ``Cluster`` for the daemon's swarm."""
    made: Any = mirrored(cls, CLUSTER)
    cluster: T = made(line)
    for name, collection in COLLECTIONS.items():
        setattr(cluster, name, mirrored(collection, name)(line))
    return cluster


def daemon_over(cls: type[T], line: Connection) -> T:
    """Return a ``Daemon`` with the verbs of its host."""
    made: Any = mirrored(cls, DAEMON)
    daemon: T = made.__new__(made)
    daemon._member = line  # type: ignore[attr-defined]
    return daemon


def _calling(target: str, verb: str, function: Callable[..., Any]) -> Callable[..., Any]:
    signature = inspect.signature(function)

    @functools.wraps(function)
    async def call(self: Any, *args: Any, **kwargs: Any) -> Any:
        bound = signature.bind(self, *args, **kwargs)  # raises for wrong arguments
        await _read_here(target, verb, bound.arguments)
        line: Connection = self._member
        if not line.may_write and verb not in READING:
            raise PermissionDenied(READ_ONLY, hint=MAY_WRITE)
        content = _question(line, target, verb, self, bound.args[1:], bound.kwargs)
        value, state, _ = await line.answer(line.ask(Op.CALL, *content))
        if state is not None:
            _refresh(self, line.wire.decode(state))
        found = line.wire.decode(value)
        is_list = isinstance(found, list) and all(isinstance(one, Handle) for one in found)
        return Handles(found) if is_list else found

    return call if inspect.iscoroutinefunction(function) else chained(call)


def _streaming(target: str, verb: str, function: Callable[..., Any]) -> Callable[..., Any]:
    signature = inspect.signature(function)

    @functools.wraps(function)
    def stream(self: Any, *args: Any, **kwargs: Any) -> Stream[Any]:
        bound = signature.bind(self, *args, **kwargs)
        line: Connection = self._member
        content = _question(line, target, verb, self, bound.args[1:], bound.kwargs)
        return Stream(line.loop, _Far(line, content))

    return stream


def _question(
    line: Connection,
    target: str,
    verb: str,
    own: Any,
    args: tuple[Any, ...],
    kwargs: dict[str, Any],
) -> tuple[Any, ...]:
    encode = line.wire.encode
    thing = encode(own) if target in HANDLES else None
    return (target, verb, thing, encode(list(args)), encode(kwargs))


def _refresh(handle: Any, seen: Any) -> None:
    """Update the handle after the verb, like the daemon's own handle."""
    handle.value = seen.value
    if hasattr(seen, "warnings"):
        handle.warnings = seen.warnings


async def _read_here(target: str, verb: str, arguments: dict[str, Any]) -> None:
    """Read payloads and stack files here, and make paths absolute: they are the client's."""
    if target in ("secrets", "configs") and arguments.get("data") is not None:
        kind: Any = COLLECTIONS[target].handle.kind
        arguments["data"] = await read_payload(kind, arguments["data"])
    for name in ("spec", "options", "changes"):
        if name in arguments:
            arguments[name] = with_host_paths(arguments[name])
    if target == "stacks" and "files" in arguments:
        files, env = arguments["files"], arguments.pop("env", None)
        stack = await read_stack(arguments["name"], files, env)
        has_auth = arguments.pop("with_registry_auth", False)
        arguments["files"] = await with_credentials(stack) if has_auth else stack
    if target == CLUSTER and verb == "backup":
        arguments["path"] = os.path.abspath(arguments["path"])  # noqa: ASYNC240 - looks at no file


class _Far:
    """A stream from the daemon, requested at once, so that it begins at the time of the call."""

    def __init__(self, line: Connection, content: Sequence[Any]) -> None:
        self._line = line
        self._number = line.ask(Op.OPEN, *content)
        self._is_asked = False
        self._is_over = False

    async def open(self) -> None:
        await self._line.answer(self._number, takes_back=False)

    async def take(self) -> list[Any] | None:
        """Return the next items. The request stays open for a cancelled reader."""
        if not self._is_asked:
            self._line.ask(Op.TAKE, number=self._number)
            self._is_asked = True
        (items,) = await self._line.answer(self._number, takes_back=False)
        self._is_asked = False
        if items is None:
            self._is_over = True
            return None
        return [self._line.wire.decode(item) for item in items]

    def close(self) -> None:
        if not self._is_over:
            self._is_over = True
            self._line.tell(Op.CLOSE, self._number)
