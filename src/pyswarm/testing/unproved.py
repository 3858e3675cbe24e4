"""Reports placement results that are neither proved nor refuted for every order of events.

Such a result may well be true, and tests written for earlier releases must not begin to fail. So it
is a warning, and the pytest plug-in does not count the test as passed. The plug-in imports this
module in every pytest run, which is why it is not part of :mod:`pyswarm.testing.placement`.
"""

from __future__ import annotations

import inspect
import sys
import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from pyswarm.errors import UnprovedWarning

_Filter = tuple[Any, ...]  # an entry of `warnings.filters`, which begins with its action

_OWN_MODULES = ("pyswarm.", "functools")  # the latter calls our cached properties

_recorders: list[tuple[list[Unproved], list[_Filter]]] = []


def warn_at_caller(text: str, category: type[Warning]) -> str:
    """Issue a warning at the line that called pyswarm, and return the name of its module."""
    __tracebackhide__ = True
    frame = inspect.currentframe()
    assert frame is not None
    while frame.f_back and frame.f_globals.get("__name__", "").startswith(_OWN_MODULES):
        frame = frame.f_back
    module: str = frame.f_globals.get("__name__", "")
    # Without a registry, the warning is not limited to its first occurrence.
    warnings.warn_explicit(text, category, frame.f_code.co_filename, frame.f_lineno, module)
    return module


def warn_unproved(text: str) -> None:
    """Issue an :class:`UnprovedWarning`, and record it for pytest."""
    __tracebackhide__ = True
    result = Unproved(text, warn_at_caller(text, UnprovedWarning))
    rule = result.filter()
    for results, outer_filters in _recorders:
        if rule is None or rule[0] != "ignore" or rule in outer_filters:
            results.append(result)


class Unproved(NamedTuple):
    """The text of an :class:`UnprovedWarning`, and the module that caused it."""

    text: str
    module: str

    def filter(self) -> _Filter | None:
        """Return the current warning filter that names this warning by its class. A filter for all
        warnings says nothing about whether an unproved test should pass."""
        for rule in _current_filters():
            _, texts, category, modules, _ = rule
            if (
                category is UnprovedWarning
                and (texts is None or texts.match(self.text))
                and (modules is None or modules.match(self.module))
            ):
                return rule
        return None

    def action(self) -> str:
        """Return the action of that filter, or "" if there is none."""
        return rule[0] if (rule := self.filter()) else ""


def _current_filters() -> list[_Filter]:
    if getattr(sys.flags, "context_aware_warnings", False):  # the default of free-threaded builds
        from pyswarm._io.ioutil import internals  # slow to import

        if internals.is_available(internals.WARNING_FILTERS):
            return internals.context_warning_filters()
    return list(warnings.filters)


@contextmanager
def record_unproved() -> Iterator[list[Unproved]]:
    """Collect the unproved results of a block, except those that the block itself has accepted with
    a filter. Earlier filters do not count, since other tests may share the block's results."""
    _recorders.append((results := list[Unproved](), _current_filters()))
    try:
        yield results
    finally:
        _recorders.pop()
