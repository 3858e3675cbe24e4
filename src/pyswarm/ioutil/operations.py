"""Declares the methods of the public API, so that each one works for every kind of caller.

``Cluster``, its collections and their handles derive from :class:`ApiObject`, and each of their
async methods has one of the decorators below. The method's body is plain trio code that runs in the
node's loop. The decorator takes it there from asyncio or another thread, or sends the call to the
daemon if the object came from ``Cluster.connect``. :mod:`pyswarm.blocking` and the daemon's control
socket find the methods by their declarations.

========== ======================================================================================
decorator  for a method that
========== ======================================================================================
`reads`    changes nothing, so that read-only connections may call it
`writes`   may change the swarm
`streams`  is a plain function that returns a ``Stream``
`local`    takes or returns functions or live objects, and so runs in the caller's process
========== ======================================================================================
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, ClassVar, Literal, Protocol, TypeVar, cast, overload

import attrs

from pyswarm.ioutil.loops import TrioLoop
from pyswarm.ioutil.outcomes import TrackedWrites
from pyswarm.keywords import check_keywords

F = TypeVar("F", bound=Callable[..., Any])
A = TypeVar("A", bound=Callable[..., Coroutine[Any, Any, Any]])

Prepare = Callable[[Any, dict[str, Any]], Awaitable[None]]
"""``await prepare(self, arguments)`` replaces arguments that only have a meaning in the client's
process, such as relative paths, before a call is sent to a daemon."""


@attrs.frozen
class Operation:
    """The declaration of one method."""

    function: Callable[..., Any]
    kind: Literal["reads", "writes", "streams", "local"]
    prepare: Prepare | None = None
    on_workers: bool = False
    """Whether a daemon answers while its node is a worker."""

    @property
    def name(self) -> str:
        """The method's name, which is also its name on the control socket."""
        return self.function.__name__


class Remote(Protocol):
    """A connection to a daemon."""

    async def call(
        self, operation: Operation, target: ApiObject, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        """Run a method in the daemon and return its result."""
        ...

    def open(
        self, operation: Operation, target: ApiObject, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Any:
        """Open a stream in the daemon and return it."""
        ...


@attrs.frozen
class InProcess:
    """The ``_member`` of an API object that belongs to a loop but to no node."""

    loop: TrioLoop
    remote: None = None


TARGETS: dict[str, type[ApiObject]] = {}
"""The classes whose methods the control socket serves, by their name on the socket."""


class ApiObject:
    """An object of the public API that has async methods.

    ``class Services(ApiObject, target="services")`` gives a class its name on the control socket.
    The daemon recreates an object as ``cls(member)``, or as ``cls(member, state)`` if the class
    defines ``_state``.
    """

    _target: ClassVar[str]
    _member: Any
    """Has ``loop``, where methods run, and ``remote``, a :class:`Remote` or None."""

    def __init_subclass__(cls, target: str = "", **options: Any) -> None:
        super().__init_subclass__(**options)
        if target:
            assert target not in TARGETS, f"two classes are called {target!r} on the socket"
            cls._target, TARGETS[target] = target, cls


def has_state(cls: type) -> bool:
    """Return whether objects of an API class are sent with a value, as handles are."""
    return hasattr(cls, "_state")


def operation_of(method: object) -> Operation | None:
    """Return the declaration of a method, or None if it has none."""
    return getattr(method, "_operation", None)


@functools.cache
def remote_methods(cls: type) -> dict[str, Operation]:
    """Return the methods of a class that the control socket serves, by name."""
    found = {name: operation_of(one) for name, one in inspect.getmembers(cls, inspect.isfunction)}
    return {name: one for name, one in found.items() if one is not None and one.kind != "local"}


@overload
def reads(function: A, /) -> A: ...
@overload
def reads(*, prepare: Prepare | None = None, on_workers: bool = False) -> Callable[[A], A]: ...
def reads(function: Any = None, /, **properties: Any) -> Any:
    """Declare an async method that changes nothing. See :class:`Operation` for the keywords."""
    if function is None:
        return functools.partial(reads, **properties)
    return _dispatching(Operation(function, "reads", **properties))


@overload
def writes(function: A, /) -> A: ...
@overload
def writes(*, prepare: Prepare | None = None, on_workers: bool = False) -> Callable[[A], A]: ...
def writes(function: Any = None, /, **properties: Any) -> Any:
    """Declare an async method that may change the swarm."""
    if function is None:
        return functools.partial(writes, **properties)
    return _dispatching(Operation(function, "writes", **properties))


def local(function: A, /) -> A:
    """Declare an async method that is never sent to a daemon, but may call methods that are."""
    return cast("A", _dispatching(Operation(function, "local")))


def streams(function: F, /) -> F:
    """Declare a method that returns a ``Stream``. It runs in the caller's thread, so it should only
    check its arguments and leave the rest to the stream's source."""
    operation = Operation(function, "streams")

    @functools.wraps(function)
    def method(self: ApiObject, /, *args: Any, **kwargs: Any) -> Any:
        _check(self, operation, kwargs)
        remote = self._member.remote
        if remote is not None:
            return remote.open(operation, self, args, kwargs)
        return function(self, *args, **kwargs)

    return cast("F", _declared(method, operation))


def local_stream(function: F, /) -> F:
    """Declare a method whose ``Stream`` has its source in the caller's process."""
    return _declared(function, Operation(function, "local"))


def _dispatching(operation: Operation) -> Callable[..., Any]:
    function, is_local = operation.function, operation.kind == "local"
    is_write = operation.kind == "writes"

    @functools.wraps(function)
    async def method(self: ApiObject, /, *args: Any, **kwargs: Any) -> Any:
        _check(self, operation, kwargs)
        member = self._member
        if member.remote is None and is_write:
            with TrackedWrites():
                return await member.loop.run(functools.partial(function, self, *args, **kwargs))
        if member.remote is None or is_local:
            return await member.loop.run(functools.partial(function, self, *args, **kwargs))
        return await member.loop.run(member.remote.call, operation, self, args, kwargs)

    return _declared(method, operation)


def _check(target: ApiObject, operation: Operation, keywords: dict[str, Any]) -> None:
    """Reject a misspelt keyword in the caller's process, before anything is sent."""
    if keywords:
        check_keywords(operation.function, keywords, f"{type(target).__name__}.{operation.name}")


def _declared(method: F, operation: Operation) -> F:
    vars(method)["_operation"] = operation
    return method
