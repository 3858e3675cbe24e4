"""Reports placement results that are neither proved nor refuted for every order of events.

Such a result may well be true, and tests written for earlier releases must not begin to fail. So it
is a warning, and the pytest plug-in does not count the test as passed. The plug-in imports this
module in every pytest run, which is why it is not part of :mod:`pyswarm.testing.placement`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from pyswarm._io.ioutil.user_warnings import (
    Filter,
    calling_frame,
    current_filters,
    filter_naming,
    module_of,
    warn_at,
)
from pyswarm.errors import UnprovedWarning

_recorders: list[tuple[list[Unproved], list[Filter]]] = []


def warn_unproved(text: str) -> None:
    """Issue an :class:`UnprovedWarning`, and record it for pytest."""
    __tracebackhide__ = True
    warn_at(frame := calling_frame(), text, UnprovedWarning)
    result = Unproved(text, module_of(frame))
    rule = result.filter()
    for results, outer_filters in _recorders:
        if rule is None or rule[0] != "ignore" or rule in outer_filters:
            results.append(result)


class Unproved(NamedTuple):
    """The text of an :class:`UnprovedWarning`, and the module that caused it."""

    text: str
    module: str

    def filter(self) -> Filter | None:
        """Return the current warning filter that names this warning by its class. A filter for all
        warnings says nothing about whether an unproved test should pass."""
        return filter_naming(UnprovedWarning, self.text, self.module)

    def action(self) -> str:
        """Return the action of that filter, or "" if there is none."""
        return rule[0] if (rule := self.filter()) else ""


@contextmanager
def record_unproved() -> Iterator[list[Unproved]]:
    """Collect the unproved results of a block, except those that the block itself has accepted with
    a filter. Earlier filters do not count, since other tests may share the block's results."""
    _recorders.append((results := list[Unproved](), current_filters()))
    try:
        yield results
    finally:
        _recorders.pop()
