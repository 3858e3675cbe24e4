"""The intervals, request numbers, errors and log events that the parts of a member share."""

from __future__ import annotations

from typing import Any

import trio

from pyswarm._base.env import system_entropy
from pyswarm._io.observe import log_event
from pyswarm.errors import FailedPrecondition, Unavailable
from pyswarm.raft import MemberID

POLL_SECONDS = 0.005  # how often a change of the members or of the leader checks its progress
RETRY_SECONDS = 0.05
"""The interval between two tries while there is no leader."""


def new_request_number() -> int:
    """Return a number that is unique across members and restarts."""
    return int.from_bytes(system_entropy(7), "big")


def log_member_event(id: MemberID, event: str, level: str, **fields: object) -> None:
    """Log an event of the member ``id``."""
    log_event(f"member-{id}", event, level, fields)


def check_can_wait() -> None:
    """Refuse a call from asyncio, which reaches the member's loop only through :func:`run_raft`."""
    if not trio.lowlevel.in_trio_task():
        raise FailedPrecondition(
            "raft: this member is not running", hint="call it inside `async with run_raft(node)`"
        )


def skipped_error() -> Unavailable:
    """Return the error for a proposal that reached this member as part of a peer's state."""
    return Unavailable(
        "raft: the command was committed, but its result is unknown, because this member has "
        "copied the state of a peer",
        hint="read the state instead of repeating the command",
        outcome="unknown",
    )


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
    detail = "" if cause is None else f": {cause}"
    error = Unavailable(f"raft: this member has stopped{detail}", **how)
    error.__cause__ = cause
    return error
