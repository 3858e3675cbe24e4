"""Ensures that an error says correctly whether the failed call may have changed anything.

An error that rejects a request promises that nothing was changed. One request can keep that promise
by itself, but a call such as ``stack.remove()`` makes several requests and reads, and any of them
can fail after an earlier one was applied. :class:`TrackedWrites` surrounds the whole call, backends
report each write with :func:`note_write`, and an error that follows a write gets the outcome
``"unknown"``.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TypeVar

from pyswarm.errors import SwarmError, Unavailable

E = TypeVar("E", bound=SwarmError)

MAY_BE_APPLIED = "the change may have been applied: read the current state before you repeat it"

_current: ContextVar[TrackedWrites | None] = ContextVar("writes", default=None)


class TrackedWrites:
    """A block whose errors have the outcome ``"unknown"`` once it has written something."""

    __slots__ = ("_outer", "_token", "has_written")

    def __enter__(self) -> None:
        self.has_written: bool = False
        self._outer = _current.get()
        self._token = _current.set(self)

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if kind is not GeneratorExit:  # the garbage collector closes a coroutine in any context
            _current.reset(self._token)
        if self.has_written:
            if self._outer is not None:
                self._outer.has_written = True
            if isinstance(error, SwarmError):
                with_unknown_outcome(error)


def note_write() -> None:
    """Record that the current call has changed the swarm, or may have."""
    if (writes := _current.get()) is not None:
        writes.has_written = True


@contextmanager
def write_attempt() -> Iterator[None]:
    """Count the block as a write, unless it raises a refusal."""
    try:
        yield
    except BaseException as error:
        if not isinstance(error, SwarmError) or error.details.get("outcome") == "unknown":
            note_write()
        raise
    note_write()


def with_unknown_outcome(error: E) -> E:
    """Change ``error`` so that it no longer claims that nothing happened, and return it."""
    error.details["outcome"] = "unknown"
    if isinstance(error, Unavailable) and error.outcome != "unknown":
        error.outcome = "unknown"
        error.hint = f"{error.hint}; {MAY_BE_APPLIED}" if error.hint else MAY_BE_APPLIED
        error.add_note(MAY_BE_APPLIED)
    return error


def uncertain_refusal(refusal: SwarmError) -> SwarmError:
    """Return the error for a refused repetition of an attempt whose outcome is unknown.

    Callers take the class of a refusal to mean that nothing happened, so it becomes
    ``Unavailable``.
    """
    if isinstance(refusal, Unavailable) or refusal.details.get("outcome") == "unknown":
        return with_unknown_outcome(refusal)
    error = Unavailable(
        f"an attempt got no answer, and its repetition was refused: {refusal.message}",
        hint=MAY_BE_APPLIED,
        outcome="unknown",
    )
    error.__cause__ = refusal
    return error
