"""The table of planted bugs, and the search for the violation that each of them causes.

A bug is a function that changes the product through a :class:`pytest.MonkeyPatch`. Its name and its
docstring say what goes wrong. It is entered with the histories that provoke it, which are either a
scripted scenario or a random search. Both are tried with the seeds 0, 1, 2 and so on, and must
provoke the bug with a large share of all seeds, because any change of the product changes the
history of every seed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from contextlib import suppress

import attrs
import pytest

from pyswarm.errors import Internal
from simulator.campaign import Plan
from simulator.simulation import infrequent_gc

Patch = pytest.MonkeyPatch
Plant = Callable[[Patch], None]
Report = Callable[[object], None]
"""Takes each violation that a simulator's checkers find."""

SEEDS_MAX = 60
"""A bug that a quarter of all seeds provoke is missed once in 30 million changes."""

STALE_PATCH = re.compile(r"\b(Attribute|Import|Name|Type)Error\(")
"""Matches a failed turn whose cause is a patch that no longer fits the code that it replaces."""


@attrs.frozen
class Histories:
    """A way to provoke a bug."""

    play: Callable[[int, Patch, Report], None]
    """Runs the history of a seed."""
    is_scripted: bool = False
    plan: Plan | None = None
    """The plan of a random search in a whole swarm, whose histories can be shrunk."""


@attrs.frozen
class Bug:
    """One planted bug."""

    name: str
    plant: Plant
    histories: Histories
    finds: str
    """A regular expression for the beginning of the violation that it causes."""


BUGS: dict[str, Bug] = {}


def planted(histories: Histories, *, finds: str) -> Callable[[Plant], Plant]:
    """Enter a bug in the table."""

    def enter(plant: Plant) -> Plant:
        name = plant.__name__.replace("_", "-")
        BUGS[name] = Bug(name, plant, histories, finds)
        return plant

    return enter


class Ended(BaseException):
    """Ends a history early. The product, which catches ``Exception``, lets it pass."""


def violation(bug: Bug, seed: int) -> str:
    """Return the bug's own violation in the history of ``seed``, or "" if there is none.

    Other violations do not count, and neither do exceptions. A failed check of the product itself
    may be a consequence of the bug, and only ends the history. Other exceptions are passed on."""

    def report(found: object) -> None:
        if re.match(bug.finds, str(found)):
            raise Ended(str(found))
        if STALE_PATCH.search(str(found)):
            raise RuntimeError(f"the patch of {bug.name} does not fit the product: {found}")

    with suppress(AssertionError, Internal):
        return _play(bug.histories, bug.plant, seed, report)
    return ""


def violation_without_bug(histories: Histories, seed: int) -> str:
    """Return the first violation of any kind in the unchanged product, or "" if there is none."""

    def report(found: object) -> None:
        raise Ended(str(found))

    return _play(histories, lambda patch: None, seed, report)


def _play(histories: Histories, plant: Plant, seed: int, report: Report) -> str:
    with Patch.context() as patch, infrequent_gc():
        plant(patch)
        try:
            histories.play(seed, patch, report)
        except Ended as ended:
            return str(ended)
    return ""


def hunt(bug: Bug, seeds: Iterable[int] = range(SEEDS_MAX)) -> tuple[int, str] | None:
    """Return the first of these seeds that finds the bug, and the violation."""
    for seed in seeds:
        if found := violation(bug, seed):
            return seed, found
    return None


def check(name: str) -> None:
    """Assert that a bug is found, and that its script causes no violation without it."""
    bug = BUGS[name]
    found = hunt(bug)
    assert found, f"no history reports {bug.finds!r}: repair the bug's patch or its scenario"
    if bug.histories.is_scripted:
        wrong = violation_without_bug(bug.histories, found[0])
        assert not wrong, f"seed {found[0]} has a violation even without the bug: {wrong}"
