"""Unwraps single exceptions from exception groups, and chooses among simultaneous exceptions.

A nursery wraps even a single exception in a group. A caller of ``async with Cluster.init(...)``
opened no nursery and expects the plain exception, which it can tell apart by its class.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import wraps
from typing import Any, ParamSpec

import trio

from pyswarm.errors import SwarmError

P = ParamSpec("P")


@contextmanager
def plain_errors() -> Iterator[None]:
    """Raise an exception that is alone in its group without the group; several stay a group.

    Ctrl-C stops the node whose task it interrupts, which fails the calls that wait for that node.
    Those errors are dropped, so that the program can catch a plain ``KeyboardInterrupt``.
    """
    try:
        yield
    except BaseExceptionGroup as group:
        leaf: Any = group
        if group.subgroup(KeyboardInterrupt):
            _, leaf = group.split(SwarmError)
        while isinstance(leaf, BaseExceptionGroup) and len(leaf.exceptions) == 1:
            leaf = leaf.exceptions[0]
        if isinstance(leaf, BaseExceptionGroup):
            raise
        context = leaf.__context__
        try:
            raise leaf
        finally:
            leaf.__context__ = context


@contextmanager
def first_error() -> Iterator[None]:
    """Raise only the first error of a nursery whose tasks are all parts of one call."""
    try:
        with plain_errors():
            yield
    except ExceptionGroup as group:
        first = next(leaves(group))
        raise first from first.__cause__


@asynccontextmanager
async def run_alongside(work: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Run ``work`` during this block. An error in either cancels the other.

    If several things end the block at once, a request to exit takes precedence, followed by a
    cancellation from outside. An error that accompanies either is dropped, since nobody could catch
    it alone.
    """
    try:
        with plain_errors():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(work)
                yield
                nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        exits = (leaf for leaf in leaves(group) if is_exit(leaf))
        first = next(exits, None) or group.subgroup(trio.Cancelled)
        if first is None:
            raise
        raise first from first.__cause__


def is_cancellation(error: BaseException) -> bool:
    """Return whether ``error`` is trio's cancellation, or a group that contains one."""
    if isinstance(error, BaseExceptionGroup):
        return error.subgroup(trio.Cancelled) is not None
    return isinstance(error, trio.Cancelled)


def is_exit(error: BaseException) -> bool:
    """Return whether ``error`` asks the program to end, as ``SystemExit`` and ``KeyboardInterrupt``
    do: it is neither an ``Exception`` nor a cancellation."""
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_exit, leaves(error)))
    return not isinstance(error, Exception | trio.Cancelled | asyncio.CancelledError)


def prevailing_error(body: BaseException | None, failure: BaseException) -> BaseException:
    """Return what a block raises if it has failed with ``failure`` and its body ends with ``body``.

    The order is: a request to exit, the caller's cancellation, the application's own exception,
    the failure, and last a ``SwarmError`` in the body, which is usually a result of that failure.
    """
    if body is None or isinstance(body, SwarmError) or (is_exit(failure) and not is_exit(body)):
        return failure
    if isinstance(body, Exception):
        body.add_note(f"The enclosing block has failed too: {failure!r}")
    return body


def leaves(group: BaseExceptionGroup[Any]) -> Iterator[BaseException]:
    """Yield the exceptions of a group and of all nested groups."""
    for exception in group.exceptions:
        if isinstance(exception, BaseExceptionGroup):
            yield from leaves(exception)
        else:
            yield exception


def cause_of(error: BaseException) -> BaseException:
    """Return why a connection failed: the underlying exception, or the first of them if several
    addresses were tried."""
    cause = error.__cause__ or error
    return next(leaves(cause)) if isinstance(cause, BaseExceptionGroup) else cause


def contained(serve: Callable[P, Awaitable[None]]) -> Callable[P, Awaitable[None]]:
    """Decorate a task that serves one request or connection, so that an unexpected exception is
    logged and ends only that task. It would otherwise let any peer end the node."""

    @wraps(serve)
    async def logging_errors(*args: P.args, **kwargs: P.kwargs) -> None:
        try:
            await serve(*args, **kwargs)
        except Exception:
            logging.getLogger("pyswarm.node").exception("a request was dropped because of a bug")

    return logging_errors
