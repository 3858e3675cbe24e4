"""The cost of ten times the usual input, for every parser that accepts large inputs.

The ratio is 10 for a parser that takes linear time, and 100 for one that takes quadratic time. The
best of five runs counts.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Iterator
from pathlib import Path

import harness
from harness import Row, row

sys.path.insert(0, str(Path(__file__).parents[2] / "tests"))

from parsers import PARSERS, Parser

TIMES = 10


def seconds(parser: Parser, parts: int) -> float:
    assert parser.many is not None
    best = float("inf")
    for more in range(5):  # each input is new, because some parsers cache results
        data = parser.many(parts + more)
        started = time.process_time()
        parser.read(data)
        best = min(best, time.process_time() - started)
    return best


def measure(parts: int = 100) -> Iterator[Row]:
    for name, parser in PARSERS.items():
        if parser.many is not None:
            usual, large = seconds(parser, parts), seconds(parser, TIMES * parts)
            yield row(name, large / usual, "x", usual_ms=usual * 1e3, large_ms=large * 1e3)


if __name__ == "__main__":
    harness.main(measure)
