"""What has happened in a swarm in virtual time, for ``swarm.history`` and for failure reports."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import attrs

REPORT_LINES_MAX = 150  # a virtual minute of faults has about 60

COUNT_S = 5.0
"""The longest period that one line of counted faults covers."""


@attrs.define
class _Line:
    at: float
    text: str
    is_detail: bool = False
    counts: Counter[str] | None = None

    def __str__(self) -> str:
        counts = [f"{name} ({count})" for name, count in sorted((self.counts or {}).items())]
        return f"{self.at:12.6f} {self.text} {', '.join(counts)}".rstrip()


class History:
    """The lines of one swarm's history. Times are seconds since the swarm began."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self._lines: list[_Line] = []
        self._counting: dict[str, _Line] = {}
        self._end: int | None = None
        if _collected:
            _collected[-1].append(self)

    def add(self, at: float, text: str, *, is_detail: bool = False) -> None:
        """Add a line. The timeline leaves out details, such as commits."""
        self._lines.append(_Line(at, text, is_detail))
        if not is_detail:
            self._counting.clear()

    def count(self, at: float, text: str, name: str) -> None:
        """Count a frequent fault of the node ``name``, in one line until something else happens."""
        line = self._counting.get(text)
        if line is None or at - line.at > COUNT_S:
            line = self._counting[text] = _Line(at, text, counts=Counter())
            self._lines.append(line)
        assert line.counts is not None
        line.counts[name] += 1

    def end_timeline(self) -> None:
        """Leave everything that follows, which is the swarm's shutdown, out of the timeline."""
        if self._end is None:
            self._end = len(self._lines)

    def lines(self) -> tuple[str, ...]:
        """Return all lines."""
        return tuple(map(str, self._lines))

    def timeline(self) -> tuple[str, ...]:
        """Return the lines that help to explain a failure."""
        return tuple(str(line) for line in self._lines[: self._end] if not line.is_detail)

    def report(self) -> str:
        """Return the end of the timeline."""
        lines = list(self.timeline())
        if (omitted := len(lines) - REPORT_LINES_MAX) > 0:
            lines[:omitted] = [f"({omitted} earlier lines are in swarm.timeline)"]
        return "\n".join(lines)


_collected: list[list[History]] = []  # not a context variable: plugins run tests in other contexts


@contextmanager
def collecting(histories: list[History]) -> Iterator[None]:
    """Add the history of each swarm that is created in the block to ``histories``."""
    _collected.append(histories)
    try:
        yield
    finally:
        _collected.pop()
