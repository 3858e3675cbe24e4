"""The errors with which a ``RaftNode`` fails the callers that wait for it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import trio

from pyswarm.errors import SwarmError, Unavailable
from pyswarm.ioutil.waiter import Waiter, checked_timeout
from pyswarm.raft import Ready

RETRY_SECONDS = 0.05
"""The interval between two tries while there is no leader."""


async def retry_until(
    timeout: float, once: Callable[[], Any], stopping: trio.Event, refuse: Callable[[], SwarmError]
) -> Any:
    """Retry until success, a final refusal, or ``timeout``."""
    refusal: SwarmError = timeout_error()
    with trio.move_on_after(checked_timeout(timeout)):
        while not stopping.is_set():
            refusal = timeout_error()  # an earlier refusal says nothing about this attempt
            try:
                return await once()
            except Unavailable as error:
                if error.outcome == "unknown":
                    raise
                refusal = error
            await trio.sleep(RETRY_SECONDS)
        refusal = refuse()
    raise refusal


def answer_readers(waiting: Mapping[Any, Waiter], ready: Ready) -> None:
    """Answer the callers whose reads are confirmed, or aborted."""
    for number, _ in ready.reads:
        if (waiter := waiting.get(number)) is not None:
            waiter.answer(None)
    for number in ready.aborted_reads:
        if (waiter := waiting.get(number)) is not None:
            waiter.answer(None, Unavailable("raft: the leader changed"))


def expire_waiters(waiting: dict[int, Waiter], now: float) -> None:
    """Fail the callers whose deadline has passed."""
    for index in [index for index, waiter in waiting.items() if waiter.deadline <= now]:
        waiting.pop(index).answer(None, timeout_error())


def lost_error() -> Unavailable:
    """Return the error for a proposal of unknown outcome."""
    return Unavailable(
        "raft: the leader was lost before the proposal was committed",
        hint="it may still be applied: only retry commands that are safe to apply twice",
        outcome="unknown",
    )


def timeout_error() -> Unavailable:
    """Return the error for a timeout."""
    return Unavailable("raft: no answer in time", outcome="unknown")


def stopped_error(cause: BaseException | None = None, **how: Any) -> Unavailable:
    """Return the error for a member that was stopped or removed, or that failed."""
    why = "" if cause is None else f": {cause}"
    error = Unavailable(f"raft: this member has stopped{why}", **how)
    error.__cause__ = cause
    return error


def displaced_error() -> Unavailable:
    """Return the error for a proposal that is certainly not applied."""
    return Unavailable("raft: the entry of another leader replaced the proposal")
