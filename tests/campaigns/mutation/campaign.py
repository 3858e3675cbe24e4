"""The pytest plug-in that tries mutants, in place of pytest's loop over the tests.

The tests are collected once. A child then runs all of them with probes, to learn what each costs
and which mutants it could notice. For each mutant, another child runs only those tests, the most
promising first, until one fails. That failure is confirmed, because a test may also fail by chance
or because of the changed order.
"""

from __future__ import annotations

import contextlib
import importlib
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import pytest
from hypothesis import Phase, settings

from campaigns.mutation.children import ChildDied, LimitExceeded, Limits, in_child
from campaigns.mutation.mutants import Mutant
from campaigns.mutation.patching import Patcher

SLACK = Limits(cpu_s=2.0, idle_s=3.0)
"""What a test may use beyond :data:`SLOWDOWN_MAX` times its cost, for instance to fill caches."""
SLOWDOWN_MAX = 3
BASELINE_LIMITS = Limits(cpu_s=300.0, idle_s=300.0)


class Verdict(NamedTuple):
    mutant: Mutant
    tests: int
    """How many tests could have noticed the mutant."""
    caught_by: str | None
    is_timeout: bool = False
    is_undecided: bool = False
    """Whether it passed the tests within the budget, and there are more."""


@dataclass(eq=False)
class _Test:
    item: pytest.Item
    cpu_s: float
    elapsed_s: float
    outcomes: dict[int, int]
    catches: Counter[object] = field(default_factory=Counter)
    """How many mutants it has caught, by file and by function."""
    passes_alone: bool | None = None
    """Whether it passes without a mutant and without earlier tests; None until that matters."""

    def could_notice(self, mutant: Mutant) -> bool:
        is_reached = bool(self.outcomes.get(id(mutant.node), 0) & mutant.changes.value)
        return is_reached and self.passes_alone is not False

    def cost_per_chance(self, mutant: Mutant) -> float:
        """A test that caught the neighbours of a mutant will probably catch it too."""
        nearby = self.catches[mutant.path] + 50 * self.catches[mutant.path, mutant.function]
        return self.elapsed_s / (1 + nearby)


class Campaign:
    def __init__(
        self, mutants: list[Mutant], say: Callable[[Verdict | str], None], budget_s: float
    ) -> None:
        self._mutants, self._say, self._budget_s = mutants, say, budget_s
        self._paths = list(dict.fromkeys(mutant.path for mutant in mutants))

    @pytest.hookimpl(trylast=True)
    def pytest_configure(self) -> None:
        """The first failing example is enough, so Hypothesis need not shrink it."""
        phases = (Phase.explicit, Phase.generate)
        settings.register_profile("mutation", settings.default, phases=phases, database=None)
        settings.load_profile("mutation")

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed or not session.items:
            return True
        for path in self._paths:
            name = ".".join(path.with_suffix("").parts[1:]).removesuffix(".__init__")
            assert Path(importlib.import_module(name).__file__).samefile(path), name
        self._patcher = Patcher(self._paths)
        tests = self._measure(session.items)
        self._say(f"{len(tests)} tests use {sum(test.cpu_s for test in tests):.0f} s of CPU time")
        for mutant in self._mutants:
            self._say(self._try(mutant, tests))
        return True

    def _measure(self, items: list[pytest.Item]) -> list[_Test]:
        def run_all() -> Iterator[object]:
            probe = self._patcher.observe(self._mutants)
            for item in items:
                yield BASELINE_LIMITS
                probe.outcomes = defaultdict(int)
                cpu, start = time.process_time(), time.monotonic()
                passed = _passes(item)
                cost = time.process_time() - cpu, time.monotonic() - start
                yield passed, *cost, dict(probe.outcomes)
            yield list(sys.modules)

        *results, modules = in_child(run_all)
        for name in modules:  # what the tests import late, so that not every child has to
            with contextlib.suppress(ImportError):  # a test has made this one up
                importlib.import_module(name)
        tests = []
        for item, (passed, *measured) in zip(items, results, strict=True):
            if passed:
                tests.append(_Test(item, *measured))
            else:
                self._say(f"left out, because it fails without a mutant: {item.nodeid}")
        return tests

    def _try(self, mutant: Mutant, all_tests: list[_Test]) -> Verdict:
        candidates = [test for test in all_tests if test.could_notice(mutant)]
        candidates.sort(key=lambda test: test.cost_per_chance(mutant))
        tests, left_s = [], self._budget_s
        for test in candidates:
            if test.cpu_s < left_s:
                tests.append(test)
                left_s -= test.cpu_s
        is_undecided = tests != candidates
        while failure := self._first_failure(tests, mutant):
            test, is_timeout = failure
            if self._is_caused_by(mutant, test, is_timeout):
                if not is_timeout:
                    test.catches.update([mutant.path, (mutant.path, mutant.function)])
                return Verdict(mutant, len(candidates), test.item.nodeid, is_timeout)
            tests = tests[tests.index(test) + 1 :]
        return Verdict(mutant, len(candidates), None, is_undecided=is_undecided)

    def _is_caused_by(self, mutant: Mutant, test: _Test, is_timeout: bool) -> bool:
        """Return whether the test, run alone, passes without the mutant and fails again with it.

        A test that waits for another process is slower on a busy machine. After a timeout, it must
        therefore pass without the mutant again, under the present load.
        """
        if test.passes_alone is None or is_timeout:
            test.passes_alone = not self._first_failure([test], None)
            if not test.passes_alone:
                self._say(f"left out, because it fails alone without a mutant: {test.item.nodeid}")
        return test.passes_alone and bool(self._first_failure([test], mutant))

    def _first_failure(
        self, tests: list[_Test], mutant: Mutant | None
    ) -> tuple[_Test, bool] | None:
        """Run tests in a new child. Return the first that fails, and whether it timed out."""

        def run_until_failure() -> Iterator[object]:
            if mutant is not None:
                self._patcher.plant(mutant)
            yield "planted"
            for test in tests:
                yield Limits(
                    SLACK.cpu_s + SLOWDOWN_MAX * test.cpu_s,
                    SLACK.idle_s + SLOWDOWN_MAX * test.elapsed_s,
                )
                if not _passes(test.item):
                    return
                yield "passed"

        if not tests:
            return None
        steps, is_timeout = Counter[object](), False
        try:
            steps.update(in_child(run_until_failure))
        except LimitExceeded:
            is_timeout = True
        except ChildDied:
            assert steps["planted"], f"{mutant} could not be planted"
        return None if steps["passed"] == len(tests) else (tests[steps["passed"]], is_timeout)


def _passes(item: pytest.Item) -> bool:
    """Run a test with all its fixtures, also those that it would share with its neighbours."""
    failures = item.session.testsfailed
    item.repr_failure = lambda excinfo: excinfo.typename  # a traceback is slow to format
    item.ihook.pytest_runtest_protocol(item=item, nextitem=None)
    return item.session.testsfailed == failures
