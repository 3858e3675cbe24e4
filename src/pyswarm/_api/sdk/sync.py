"""Derives the blocking API from the asynchronous one.

:func:`blocking_class` makes a class with the methods, signatures and docstrings of an API class.
Its objects are proxies: a method blocks until the original has ended, and API objects among its
arguments and results are converted in both directions.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from types import GenericAlias, TracebackType
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, cast

from pyswarm._api.sdk import streams
from pyswarm._api.sdk.cached_specs import CachedSpecs
from pyswarm._api.sdk.operations import ApiObject, operation_of
from pyswarm._io.failures.tracebacks import shorten_traceback
from pyswarm._io.loops import NodeStopped, TrioLoop, startable
from pyswarm._io.loops.startable import Closeable, HostedBlock, Started
from pyswarm._io.loops.user_calls import resolve
from pyswarm.errors import FailedPrecondition, NotStarted, SwarmError, UsageError

T = TypeVar("T")

MODULE = "pyswarm.blocking"


class SyncProxy:
    """A proxy of an object with async methods, whose own methods block."""

    _loop: TrioLoop
    _wrapped: Any

    def __init__(self, portal: TrioLoop, target: Any) -> None:
        attributes = self.__dict__  # the `__setattr__` of handles would slow down long lists
        attributes["_loop"], attributes["_wrapped"] = portal, target

    if not TYPE_CHECKING:  # type checkers read the generated classes, and report other names

        def __getattr__(self, name: str) -> Any:
            if name in ("_loop", "_wrapped"):
                raise AttributeError(name)
            attribute = getattr(self._require_wrapped(name), name)
            if inspect.ismethod(attribute):
                return functools.partial(self._call, name)
            return to_blocking(self._loop, attribute)

    def _require_wrapped(self, name: str) -> Any:
        """Return the wrapped object, in order to access its attribute ``name``."""
        return self._wrapped

    def _call(self, name: str, /, *args: Any, **kwargs: Any) -> Any:
        target = self._require_wrapped(name)
        # A `_blocking_NAME` method (see `in_caller`) also works after the node's loop has ended.
        if blocking_method := getattr(type(target), f"_blocking_{name}", None):
            return blocking_method(target, *args, **kwargs)
        converted = {key: to_async(value) for key, value in kwargs.items()}
        method = functools.partial(getattr(target, name), *map(to_async, args), **converted)
        if not isinstance(target, ApiObject):
            result = _run(self._loop.call, _in_loop, method)
        elif inspect.iscoroutinefunction(inspect.unwrap(method.func)):
            operation = operation_of(method.func)
            stays = operation is not None and operation.in_any_loop
            result = _run(self._loop.call_in_place if stays else self._loop.call, resolve, method)
        else:
            result = method()
        if isinstance(result, AsyncIterator):
            return Stream(self._loop, result)
        if isinstance(result, AbstractAsyncContextManager):
            return Startable(self._loop, result)
        return to_blocking(self._loop, result)

    def __dir__(self) -> list[str]:
        return sorted({*super().__dir__(), *dir(self._wrapped)} - {"aclose"})

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, SyncProxy) or self._wrapped is None:
            return self is other
        return bool(self._wrapped == other._wrapped)

    def __hash__(self) -> int:
        return hash(self._wrapped)

    def __repr__(self) -> str:
        return repr(self._wrapped)


async def _in_loop(method: Callable[[], Any]) -> Any:
    result = method()
    is_block = isinstance(result, AbstractAsyncContextManager)
    return await result if inspect.isawaitable(result) and not is_block else result


def _run(call: Callable[..., Any], function: Callable[..., Any], *args: Any) -> Any:
    try:
        return call(function, *args)
    except NodeStopped:
        raise FailedPrecondition(
            "this cluster is not running: it was closed", hint="start another one"
        ) from None


def to_blocking(portal: TrioLoop, value: Any) -> Any:
    """Convert a result: API objects become blocking ones, also within lists and tuples."""
    if isinstance(value, ApiObject):
        original: type = type(value)
        cls = blocking_class(original)
        proxy = cls.__new__(cls)
        SyncProxy.__init__(proxy, portal, value)
        if isinstance(value, CachedSpecs) and isinstance(proxy, CachedSpecs):
            proxy._contents = value._contents
        return proxy
    if isinstance(value, list) or type(value) is tuple:
        return type(value)(to_blocking(portal, item) for item in value)
    return value


def to_async(value: Any) -> Any:
    """Convert an argument: blocking objects become the objects that they stand for."""
    if isinstance(value, SyncProxy):
        return value._wrapped
    if isinstance(value, list) or type(value) is tuple:
        return type(value)(to_async(item) for item in value)
    if type(value) is dict and any(isinstance(item, SyncProxy) for item in value.values()):
        return {key: to_async(item) for key, item in value.items()}
    return value


class Stream(Generic[T]):
    """A blocking iterator, and a context manager that closes it.

    Any thread may call :meth:`close`, which ends the iteration of a thread that waits for an item.
    In a response of FastAPI or Starlette, the iteration also ends when the client disconnects.
    """

    def __init__(self, loop: TrioLoop, source: AsyncIterator[Any]) -> None:
        self._loop = loop
        if not isinstance(source, streams.Stream):
            source = streams.Stream(loop, _IteratorSource(source))
        self._stream: streams.Stream[Any] = source

    def __iter__(self) -> Self:
        self._stream._is_iterated = True
        return self

    def __next__(self) -> T:
        try:
            return cast("T", to_blocking(self._loop, self._stream._next_blocking()))
        except StopAsyncIteration:
            raise StopIteration from None
        except SwarmError as error:
            shorten_traceback(error)
            raise

    def close(self) -> None:
        """Stop reading, and release what the stream holds."""
        self._stream.close()

    def __enter__(self) -> Self:
        try:
            self._stream._enter_blocking()
        except SwarmError as error:
            shorten_traceback(error)
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<Stream {self._stream._phase}: read it with `for`>"


class _IteratorSource:
    """Presents any asynchronous iterator as the source of a stream."""

    def __init__(self, iterator: AsyncIterator[Any]) -> None:
        self._iterator = iterator

    async def open(self) -> None:
        """Do nothing: an iterator starts with its first item."""

    async def take(self) -> list[Any] | None:
        try:
            return [await anext(self._iterator)]
        except StopAsyncIteration:
            return None

    def close(self) -> None:
        """Do nothing: trio finalizes a generator that is dropped."""


class Startable(SyncProxy, Generic[T]):
    """A blocking wrapper for an asynchronous context manager, such as ``cluster.web()``.

    Enter it with ``with``, or call :meth:`start` and later :meth:`close`. Once it has started, it
    has the attributes of the object that the context manager yields.
    """

    _block: AbstractAsyncContextManager[Any] | None = None
    _hosted: HostedBlock[Any] | None = None
    _noun = _advice = ""  # those of an asynchronous `Startable`

    def __init__(self, portal: TrioLoop | None, block: AbstractAsyncContextManager[Any]) -> None:
        super().__init__(cast("TrioLoop", portal), None)  # without a loop, entering creates one
        self._block = block
        if isinstance(block, startable.Startable):
            self._noun, self._advice = block._noun, block._advice

    def start(self) -> T:
        """Start without a ``with`` block, as in a WSGI application or a notebook.

        It runs until :meth:`close`, or until the interpreter exits.
        """
        started = self.__enter__()
        assert self._hosted is not None
        self._hosted.detach()
        if isinstance(self._wrapped, Started):
            self._wrapped._hosted = self._hosted
        return started

    def close(self) -> None:
        """Stop, as the end of a ``with`` block does. Further calls do nothing."""
        self.__exit__(None, None, None)

    def __enter__(self) -> T:
        block, self._block = self._block, None
        if block is None:
            noun = self._noun or type(self).__name__
            raise UsageError(f"this {noun} was started already: create another for each use")
        if isinstance(block, startable.Startable):
            hosted = block._host(None, self._loop)
        elif hasattr(block, "_host_for_blocking_code"):  # a LocalSwarm, which may be virtual
            hosted = block._host_for_blocking_code()
        else:
            hosted = HostedBlock(block, self._loop)
        self._hosted, self._loop = hosted, hosted.loop
        self._wrapped = hosted.enter()
        try:
            proxy = to_blocking(self._loop, self._wrapped)
            if not isinstance(proxy, SyncProxy) or isinstance(self, type(proxy)):
                return cast("T", self)
            if isinstance(proxy, Startable):
                proxy._hosted = hosted
            return cast("T", proxy)
        except BaseException as error:  # Ctrl-C; `with` does not call `__exit__` then
            hosted.exit(error)
            raise

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if self._hosted is not None:
            self._hosted.exit(error)
        elif self._wrapped is not None:
            raise FailedPrecondition(
                f"this {type(self).__name__} belongs to the object that started it",
                hint="close that object",
            )

    def _require_wrapped(self, name: str) -> Any:
        if self._wrapped is None:
            noun, advice = self._noun or type(self).__name__, self._advice and f". {self._advice}"
            raise NotStarted(
                f"this {noun} was not started, so it has no `{name}` attribute: "
                f"use `with … as {noun.lower()}:` or `{noun.lower()} = ….start()`{advice}"
            )
        return self._wrapped

    def __repr__(self) -> str:
        if self._wrapped is None:
            return f"<{self._noun or type(self).__name__}, not started: use `with` or `start()`>"
        return super().__repr__()


class Block(Startable[T]):
    """A blocking wrapper that runs an asynchronous context manager, such as a ``LocalSwarm``, in a
    new thread."""

    def __init__(self, block: AbstractAsyncContextManager[Any] | None = None) -> None:
        if not isinstance(block, AbstractAsyncContextManager):
            name = type(self).__name__
            advice = "pass an asynchronous context manager, such as a LocalSwarm"
            if hasattr(type(self), "connect"):
                advice = f"use one of its class methods, such as {name}.connect(url)"
            raise TypeError(f"{name}() creates nothing: {advice}")
        super().__init__(None, block)


@functools.cache
def blocking_class(cls: type) -> type[SyncProxy]:
    """Return the blocking counterpart of an API class, with counterparts of its base classes."""
    bases: list[type] = [
        blocking_class(base) for base in cls.__bases__ if ApiObject in base.__mro__[1:]
    ]
    if CachedSpecs in cls.__bases__:
        bases.append(CachedSpecs)
    if Closeable in cls.__bases__:
        bases.append(Block)
    namespace: dict[str, Any] = {"__doc__": cls.__doc__, "__module__": MODULE}
    if Generic in cls.__bases__:  # for annotations such as ObjectHandle[Database]
        namespace["__class_getitem__"] = classmethod(GenericAlias)
    for name, member in vars(cls).items():
        if name == "__aiter__":
            namespace["__iter__"] = _method(name, member)
        elif name in ("__getitem__", "__call__"):
            namespace[name] = _method(name, member)
        elif name == "__setattr__":
            namespace[name] = member
        elif name.startswith("_") or name in ("start", "aclose"):
            continue
        elif isinstance(member, classmethod):
            namespace[name] = classmethod(_constructor(cls, member.__func__))
        elif isinstance(member, property | functools.cached_property):
            namespace[name] = _property(name, member)
        elif inspect.isfunction(member):
            namespace[name] = _method(name, member)
    return type(cls.__name__, tuple(bases) or (SyncProxy,), namespace)


def _method(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function, updated=())
    def method(self: SyncProxy, /, *args: Any, **kwargs: Any) -> Any:
        try:
            return self._call(name, *args, **kwargs)
        except SwarmError as error:
            shorten_traceback(error)
            raise

    return method


def _constructor(original: type, function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function, updated=())
    def constructor(cls: type[Block[Any]], /, *args: Any, **kwargs: Any) -> Any:
        return cls(function(original, *args, **kwargs))

    return constructor


def _property(name: str, original: object) -> property:
    def get(self: SyncProxy) -> Any:
        return to_blocking(self._loop, getattr(self._require_wrapped(name), name))

    return property(get, doc=original.__doc__)
