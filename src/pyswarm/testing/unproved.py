"""Reports placement results that are neither proved nor refuted for every order of events.

Such a result may well be true. So it is a warning, and the pytest plug-in does not count the test
as passed. A result that the test accepts is counted as a *simulated* pass. The plug-in imports this
module in every pytest run, which is why it is not part of :mod:`pyswarm.testing.placement`.
"""

from __future__ import annotations

from collections import Counter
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

FULL_REPORT = "_pyswarm_full_report"
"""The attribute of an ``AssertionError`` that has the details which its message leaves out."""

_recorders: list[tuple[list[Unproved], list[Filter]]] = []
_passes: Counter[str] = Counter()


def count_pass(*, is_proved: bool) -> None:
    """Count an assertion about a fleet that has passed, for pytest's summary."""
    _passes["proved" if is_proved else "simulated"] += 1


def take_passes() -> dict[str, int]:
    """Return the numbers of proved and simulated passes since the last call."""
    passes = dict(_passes)
    _passes.clear()
    return passes


def warn_unproved(text: str) -> Unproved:
    """Issue an :class:`UnprovedWarning`, and record it for pytest."""
    __tracebackhide__ = True
    warn_at(frame := calling_frame(), text, UnprovedWarning)
    result = Unproved(text, module_of(frame))
    rule = result.filter()
    for results, outer_filters in _recorders:
        if rule is None or rule[0] != "ignore" or rule in outer_filters:
            results.append(result)
    return result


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
