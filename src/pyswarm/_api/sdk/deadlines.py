"""Makes calls end in time: those of ``Cluster.with_timeout``, and those with a ``timeout``.

A method enforces its own ``timeout`` where it runs, because its error can then say what is missing.
That does not cover a frozen server, or the requests before the wait. :func:`limit_for` therefore
adds a limit in the caller's process, around the whole of each public call, the start of each block
and the opening of each stream. The private steps of a call have no limit of their own, so a view
does not affect the renewals of a lease or the wait of a singleton.

Cancelling a call does not end its clean-up. :func:`run_shielded` lets that continue in the
background once the time of the enclosing :class:`TimeLimit` is over.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from datetime import timedelta
from functools import partial
from math import inf
from typing import TYPE_CHECKING, TypeVar

import trio

from pyswarm._api.sdk.time_limit import CLEAN_UP_S, TimeLimit, time_left
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm._io.failures.outcomes import MAY_BE_APPLIED, with_unknown_outcome
from pyswarm._io.loops.calls import STOPPED, Call
from pyswarm._io.loops.startable import Startable
from pyswarm._io.loops.waiter import optional_timeout
from pyswarm.errors import DeadlineExceeded, SwarmError, Unavailable

if TYPE_CHECKING:
    from pyswarm._api.sdk.backends.protocols import Backend

T = TypeVar("T")

ANSWER_S = 1.0
"""How long after its own ``timeout`` a method may take to report what it was waiting for."""

TRY_TIMEOUT_S = 10.0
"""How long a caller with ``timeout=0`` waits for the swarm's answer. It allows for an election."""


def limit_for(
    backend: Backend, failure: str, timeout: float | str | timedelta | None = None
) -> TimeLimit | None:
    """Return the limit, if there is one, for a call through ``backend`` that has its own
    ``timeout``. The message of its error begins with ``failure``."""
    own = optional_timeout(timeout)
    promised = inf if own is None else own or TRY_TIMEOUT_S
    view = backend.timeout or inf
    if (seconds := min(view, promised + ANSWER_S)) == inf:
        return None

    def timeout_error() -> SwarmError:
        # With `timeout=0`, DeadlineExceeded is an answer: that a lock is held, for example.
        return (Unavailable if own == 0 else DeadlineExceeded)(
            f"{failure} within {min(view, promised):g} s",
            hint="allow more time, or check with cluster.health() whether the swarm has a leader",
        )

    return TimeLimit(seconds, timeout_error)


async def run_limited(
    backend: Backend,
    failure: str,
    function: Callable[[], Awaitable[T]],
    timeout: float | str | timedelta | None = None,
    *,
    is_write: bool = False,
) -> T:
    """Return ``await function()``, within :func:`limit_for`. The caller may be in any loop."""
    if (limit := limit_for(backend, failure, timeout)) is None:
        return await function()

    async def run() -> T:
        try:
            with limit:
                return await function()
        except SwarmError as error:
            if is_write and limit.has_expired:
                message, details = f"{error}, so its outcome is unknown", {"outcome": "unknown"}
                unknown = type(error)(message, hint=MAY_BE_APPLIED, details=details)
                limit.add_progress(unknown)
                raise unknown from None
            if is_write and isinstance(error, DeadlineExceeded):
                with_unknown_outcome(error)
            raise

    return await backend.loop.run(run)


def limited_block(
    backend: Backend,
    noun: str,
    block: AbstractAsyncContextManager[T],
    timeout: float | None = None,
    failure: str = "",
    *,
    if_closed: Callable[[T], SwarmError | None] | None = None,
    has_tasks: bool = True,
    ends_with_lease: bool = False,
) -> Startable[T]:
    """Return a ``Startable`` in the backend's loop, which starts within :func:`limit_for`.

    With ``ends_with_lease``, what its ``start()`` begins ends with any lease of the backend. It
    could no longer write then, and would only keep the next holder from taking its place.
    """
    failure = failure or f"the {noun} block did not start"
    if (limit := limit_for(backend, failure, timeout)) is not None:
        block = (_start_within if has_tasks else _enter_within)(limit, block)
    startable = Startable(noun, block, backend.loop, if_closed=if_closed)
    if ends_with_lease:
        startable._parents = backend.dependents
    return startable


@asynccontextmanager
async def _start_within(
    limit: TimeLimit, block: AbstractAsyncContextManager[T]
) -> AsyncIterator[T]:
    with limit:
        async with block as value:
            await limit.lift()
            yield value


@asynccontextmanager
async def _enter_within(
    limit: TimeLimit, block: AbstractAsyncContextManager[T]
) -> AsyncIterator[T]:
    """Limit the start of a block without a nursery. No cancel scope stays open around its body, so
    one task may enter it and another may leave it."""
    async with AsyncExitStack() as stack:
        with limit:
            value = await stack.enter_async_context(block)
        yield value


@asynccontextmanager
async def end_within(
    backend: Backend, failure: str, block: AbstractAsyncContextManager[T]
) -> AsyncIterator[T]:
    """Limit the normal end of a block that does its work there, as a transaction does."""
    async with AsyncExitStack() as stack:
        yield await stack.enter_async_context(block)
        await run_limited(backend, failure, stack.aclose, is_write=True)


async def run_shielded(
    backend: Backend,
    function: Callable[[], Awaitable[T]],
    until: Callable[[], Awaitable[None]] | None = None,
) -> T:
    """Return ``await function()``, which no cancellation interrupts.

    If the current call or the backend's ``timeout`` leaves too little time, or ``until`` returns
    first, this raises ``DeadlineExceeded``, and the function continues in the background. Later
    calls and the end of the cluster then wait briefly for it, which is enough while the swarm
    answers.
    """
    seconds = min(time_left(), backend.timeout or inf)
    if seconds == inf and until is None:
        with trio.CancelScope(shield=True):
            return await function()
    outcome, ended = Call(function, ()), trio.Event()
    outcome.error = Unavailable(STOPPED, outcome="unknown")

    async def run() -> None:
        try:
            outcome.value, outcome.error = await function(), None
        except Exception as error:
            outcome.error = error

    async def wait(seconds: float) -> None:
        with trio.move_on_after(seconds, shield=True):
            await ended.wait()

    async def give_up() -> None:
        await (until or trio.sleep_forever)()
        waiting.cancel()

    backend.loop.spawn(run, on_done=ended.set)
    with trio.move_on_after(seconds, shield=True) as waiting:
        async with run_alongside(give_up):
            await ended.wait()
    if not ended.is_set():
        backend.clean_up_later(partial(wait, CLEAN_UP_S))
        message = "the swarm did not answer in time; the request continues in the background"
        raise with_unknown_outcome(DeadlineExceeded(message))
    value: T = outcome.result()
    return value
