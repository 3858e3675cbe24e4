"""Takes single exceptions out of nurseries' exception groups.

A nursery wraps even a single exception in a group. A caller of ``async with Cluster.init(...)``
opened no nursery and expects the plain exception, which it can tell apart by its class.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import trio

from pyswarm.errors import SwarmError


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


@asynccontextmanager
async def beside(work: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Run ``work`` during this block. An error in either cancels the other. An error that comes
    together with a cancellation from outside is dropped, since nobody could catch it alone."""
    try:
        with plain_errors():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(work)
                yield
                nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        cancelled = group.subgroup(trio.Cancelled)
        if cancelled is None:
            raise
        raise cancelled from None


def leaves(group: BaseExceptionGroup[Any]) -> Iterator[BaseException]:
    """Yield the exceptions of a group and of all nested groups."""
    for one in group.exceptions:
        if isinstance(one, BaseExceptionGroup):
            yield from leaves(one)
        else:
            yield one


def cause_of(error: BaseException) -> BaseException:
    """Return why a connection failed: the underlying exception, or the first if each address had
    one."""
    cause = error.__cause__ or error
    return next(leaves(cause)) if isinstance(cause, BaseExceptionGroup) else cause
