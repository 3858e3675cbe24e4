"""Reports placement results that are neither proved nor refuted for every order of events.

Such a result may well be true, and tests written for earlier releases must not begin to fail. So it
is a warning, and the pytest plug-in does not count the test as passed. The plug-in imports this
module in every pytest run, which is why it is not part of :mod:`pyswarm.testing.placement`.
"""

from __future__ import annotations

import inspect
import warnings
from collections.abc import Iterator
from contextlib import contextmanager

_recorders: list[list[str]] = []


class UnprovedWarning(UserWarning):
    """A fleet's result holds in each order of events that was tried, but there are too many orders
    to try them all, and no proof for the others.

    pytest reports the test as skipped instead of passed, unless a filter ignores this warning.
    """


def warn_unproved(text: str) -> None:
    """Issue an :class:`UnprovedWarning` at the line that called pyswarm."""
    __tracebackhide__ = True
    frame = inspect.currentframe()
    assert frame is not None
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("pyswarm."):
        frame = frame.f_back
    place = frame.f_code.co_filename, frame.f_lineno, frame.f_globals.get("__name__", "")
    # The filters decide first, so that the recorders get only what the user has not ignored.
    with warnings.catch_warnings(record=True) as shown:
        warnings.warn_explicit(text, UnprovedWarning, *place)
    for warning in shown:
        warnings.showwarning(warning.message, warning.category, warning.filename, warning.lineno)
        for recorder in _recorders:
            recorder.append(text)


@contextmanager
def record_unproved() -> Iterator[list[str]]:
    """Collect the text of each :class:`UnprovedWarning` in the block that is not ignored."""
    _recorders.append(texts := list[str]())
    try:
        yield texts
    finally:
        _recorders.pop()
