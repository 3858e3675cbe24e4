"""Which reconcilers run after a change, and when the next one is due."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from pyswarm._base.env import Rng
from pyswarm._base.machine import Reason
from pyswarm._core.node.turns.reconcilers import Reconcilers
from pyswarm._core.store import Change, Store, Transaction
from pyswarm.model import (
    Driver,
    Network,
    NetworkSpec,
    RequestRecord,
    Secret,
    SecretSpec,
    Volume,
    VolumeSpec,
)

WHY = Reason("test")
SECRET = Secret(id="s", spec=SecretSpec(name="s"))
NETWORK = Network(id="n", spec=NetworkSpec(name="n"))
VOLUME = Volume(id="v", spec=VolumeSpec("v", Driver("local")))


class Asked:
    """A reconciler that records the kinds of the changes that it receives."""

    def __init__(self, due_at: float | None = None) -> None:
        self.due_at = due_at
        self.wakes = 0
        self.shown: list[list[str]] = []

    def reconcile(
        self, tx: Transaction, changed: Sequence[Change], now: float, rng: Rng, /
    ) -> None:
        self.due_at = None
        self.shown.append([change.kind for change in changed])

    def wake_at(self) -> float | None:
        self.wakes += 1
        return self.due_at


class Picky(Asked):
    watches = frozenset({"network"})


@pytest.mark.parametrize(
    ("due_at", "objects", "shown"),
    [
        (None, (), []),
        (None, (SECRET, RequestRecord("r")), []),
        (None, (SECRET, NETWORK), [["secret", "network"]]),
        (5.0, (SECRET,), [["secret"]]),
        (15.0, (SECRET,), []),
    ],
)
def test_a_reconciler_is_asked_when_it_may_care_or_is_due(
    due_at: float | None, objects: tuple[object, ...], shown: list[list[str]]
) -> None:
    tx = Store().begin(1, 10.0)
    for one in objects:
        tx.create(one, WHY)
    asked = Asked(due_at)
    Reconcilers([(asked, Rng(1))]).run(tx, 10.0)
    assert asked.shown == shown


def test_reconciler_runs_only_for_the_kinds_that_it_watches() -> None:
    tx = Store().begin(1, 10.0)
    tx.create(VOLUME, WHY)
    all_kinds, picky, due = Asked(), Picky(), Picky(due_at=10.0)
    reconcilers = Reconcilers((one, Rng(1)) for one in (all_kinds, picky, due))
    reconcilers.run(tx, 10.0)
    assert [all_kinds.shown, picky.shown, due.shown] == [[["volume"]], [], [["volume"]]]
    tx.create(NETWORK, WHY)
    reconcilers.run(tx, 10.0)
    assert picky.shown == [["volume", "network"]], "with all that happened meanwhile"


def test_a_deadline_is_read_again_only_after_its_reconciler_was_asked() -> None:
    tx = Store().begin(1, 10.0)
    late, early = Picky(due_at=30.0), Asked(due_at=20.0)
    reconcilers = Reconcilers([(late, Rng(1)), (early, Rng(1))])
    assert [reconcilers.wake_at(), reconcilers.wake_at()] == [20.0, 20.0]
    tx.create(VOLUME, WHY)
    reconcilers.run(tx, 10.0)
    assert reconcilers.wake_at() == 30.0, "the early one is done"
    assert [late.wakes, early.wakes] == [1, 2]
