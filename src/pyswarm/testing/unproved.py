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

from pyswarm.exports import exported_by

_recorders: list[list[str]] = []


@exported_by("pyswarm.testing.placement")
class UnprovedWarning(UserWarning):
    """A fleet's result holds in each order of events that was tried, but there are too many orders
    to try them all, and no proof for the others.

    pytest reports the test as skipped instead of passed, unless an ``ignore`` filter names this
    class.
    """


def warn_unproved(text: str) -> None:
    """Issue an :class:`UnprovedWarning` at the line that called pyswarm."""
    __tracebackhide__ = True
    frame = inspect.currentframe()
    assert frame is not None
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("pyswarm."):
        frame = frame.f_back
    module = frame.f_globals.get("__name__", "")
    # Without a registry, the warning is not limited to its first occurrence.
    warnings.warn_explicit(text, UnprovedWarning, frame.f_code.co_filename, frame.f_lineno, module)
    if _recorders and not _is_accepted(text, module):
        _recorders[-1].append(text)


def _is_accepted(text: str, module: str) -> bool:
    """Return whether a filter ignores the warning by its class. A filter for all warnings says
    nothing about whether an unproved test should pass."""
    actions = (
        action
        for action, texts, category, modules, _ in warnings.filters
        if category is UnprovedWarning
        if (texts is None or texts.match(text)) and (modules is None or modules.match(module))
    )
    return next(actions, None) == "ignore"


@contextmanager
def record_unproved() -> Iterator[list[str]]:
    """Collect the text of each :class:`UnprovedWarning` that the user has not accepted. If blocks
    are nested, only the innermost gets it."""
    _recorders.append(texts := list[str]())
    try:
        yield texts
    finally:
        _recorders.pop()
