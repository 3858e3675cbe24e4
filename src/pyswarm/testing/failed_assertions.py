"""Finds the failed assertions among the exceptions that a node catches.

A node logs an exception of a callback and carries on, and pytest hides the log of a test that
passes. A ``LocalSwarm`` therefore listens for them, and ends its block with the first.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from pyswarm._io.failures.errorgroups import is_exit, leaves
from pyswarm._io.observe import error_listeners
from pyswarm.errors import SwarmError


@contextmanager
def listening(
    name_of: Callable[[str], str | None], on_failure: Callable[[str, BaseException], None]
) -> Iterator[None]:
    """Call ``on_failure``, in any thread, with each failed assertion and the name of its node.
    ``name_of`` takes the name that a log event gives, and returns None for a foreign node."""

    def listen(node: str, error: BaseException) -> bool:
        name = name_of(node)
        if name is not None and (assertion := _assertion_in(error)) is not None:
            on_failure(name, assertion)
        return name is not None

    error_listeners.append(listen)
    try:
        yield
    finally:
        error_listeners.remove(listen)


def raise_assertion(assertion: BaseException) -> None:
    """Raise ``assertion`` at the end of a block, unless the program is exiting. The block's
    cancellation is only a result of it, and is left out of the traceback."""
    ending, context = sys.exception(), assertion.__context__
    if ending is not None and is_exit(ending):
        return
    try:
        raise assertion
    finally:
        if not isinstance(ending, Exception) or isinstance(ending, SwarmError):
            assertion.__context__ = context


def _assertion_in(error: BaseException) -> BaseException | None:
    """Return an ``AssertionError``, or the exception of ``pytest.fail`` and ``pytest.raises``. The
    latter is not an ``Exception``, so a node may have wrapped it."""
    pytest = sys.modules.get("pytest")
    failed: tuple[type[BaseException], ...] = () if pytest is None else (pytest.fail.Exception,)
    if isinstance(error.__cause__, failed):
        return error.__cause__
    candidates = leaves(error) if isinstance(error, BaseExceptionGroup) else (error,)
    found = (one for one in candidates if isinstance(one, (AssertionError, *failed)))
    # An exception of a `finally` block may have taken the assertion's place.
    replaced = None if error.__suppress_context__ else error.__context__
    return next(found, replaced if isinstance(replaced, AssertionError) else None)
