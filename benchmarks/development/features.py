"""The CPU time of each feature at two sizes, and whether it grows faster than its work.

Each row runs at its size ``n`` and at ten times that. The value is the ratio of the two CPU times,
divided by the growth of the work itself, which is 10 for a list and 1 for a lookup. It is therefore
about 1 for a healthy row, less if a fixed cost dominates, and up to 10 for a quadratic one. A row
above 2 is measured again, and the benchmark fails if it stays there.

The times include child processes and daemons, but no garbage collections. The calls of ``Cluster``
run on a node in the same process (``local``) and through its control socket (``socket``). The rows
in virtual time use the async API. ``--only`` selects rows by a regular expression.
"""

from __future__ import annotations

import logging
import multiprocessing
import re
import tempfile
import warnings
from collections.abc import Iterator
from contextlib import ExitStack, chdir

import harness
from development.cases import calls, daemon, parts, virtual
from development.cases.timing import FACTOR, Case
from harness import Row, row

GROWTH_MAX = 2
NEGLIGIBLE_S = 0.002  # the ratio of shorter times is mostly noise


def in_child(case: Case) -> tuple[float, float]:
    """Time a case in a fork, which saves the imports and leaves nothing for the next case."""
    reader, writer = multiprocessing.Pipe(duplex=False)
    child = multiprocessing.get_context("fork").Process(target=lambda: writer.send(case.seconds()))
    with reader, writer:
        child.start()
        child.join()
        if child.exitcode:
            raise SystemExit(f"The row {case.subject}: {case.name} has failed.")
        return reader.recv()


def measure(only: str = "") -> Iterator[Row]:
    logging.disable(logging.WARNING)
    warnings.simplefilter("ignore")
    too_fast = []
    with tempfile.TemporaryDirectory() as folder, chdir(folder), ExitStack() as daemons:
        cases = [*parts.cases, *virtual.cases, *calls.cases, *daemon.cases(daemons)]
        for case in cases:
            if not re.search(only, name := f"{case.subject}: {case.name}"):
                continue
            for _ in range(2):
                usual, large = in_child(case) if case.forks else case.seconds()
                growth = large / usual / case.work
                if growth <= GROWTH_MAX or large < NEGLIGIBLE_S:
                    break
            else:
                too_fast.append(name)
            details = {"n": case.size, "ms": usual * 1e3, f"ms_at_{FACTOR}n": large * 1e3}
            yield row(case.name, round(growth, 2), "x work", case.subject, **details)
    if too_fast:
        raise SystemExit(f"These grow over {GROWTH_MAX} times as fast as their work: {too_fast}")


if __name__ == "__main__":
    harness.main(measure)
