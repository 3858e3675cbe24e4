"""Raft under faults: a few short histories. ``pyswarm.testing.raft.sim`` runs campaigns."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from pyswarm.testing.linearizable import Operation, is_linearizable
from pyswarm.testing.raft.host import Faults
from pyswarm.testing.raft.sim import Simulation, main, run_seed

pytestmark = pytest.mark.long

SEEDS = int(os.environ.get("RAFT_SIM_SEEDS", "100"))
BATCH = 20


@pytest.mark.seeds("first", range(0, SEEDS, BATCH), others=pytest.mark.release)
def test_raft_invariants_hold_under_faults(first: int) -> None:
    for seed in range(first, first + BATCH):
        run_seed(seed, duration_ms=5_000)


def test_raft_invariants_hold_when_all_data_counts_as_large(monkeypatch) -> None:
    for module in ("leadership", "progress", "replication"):
        monkeypatch.setattr(f"pyswarm.raft.{module}.REPEAT_BYTES_MAX", 0)
    for seed in range(SEEDS // 10):
        run_seed(seed, duration_ms=5_000)


def test_fault_free_history_makes_progress_with_a_stable_leader() -> None:
    simulation = Simulation(1, faults=Faults(), duration_ms=10_000)
    simulation.run()
    assert simulation.stats["leader"] <= 2
    assert simulation.stats["done"] > 200


@pytest.mark.release
def test_same_seed_gives_the_same_history() -> None:
    code = "from pyswarm.testing.raft.sim import Simulation; print(Simulation(3).run())"
    stories = {
        subprocess.run(
            [sys.executable, "-c", code],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hash_seed in ("1", "2")
    }
    assert len(stories) == 1


def test_campaign_command_reports_seeds_and_violations(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seeds", "2", "--members", "3", "--duration-ms", "2000"]) == 0
    assert "2 seeds, 0 violations" in capsys.readouterr().out


# -- the checker of histories, with good and bad ones


def write(value: object, begin: int, end: int | None) -> Operation:
    return Operation("write", value, begin, end)


def read(value: object, begin: int, end: int) -> Operation:
    return Operation("read", value, begin, end)


@pytest.mark.parametrize(
    ("history", "fine"),
    [
        ([], True),
        ([read(None, 0, 1)], True),
        ([read(1, 0, 1)], False),
        ([write(1, 0, 1), read(1, 2, 3)], True),
        ([write(1, 0, 1), read(None, 2, 3)], False),  # a stale read
        ([write(1, 0, 9), read(None, 1, 2), read(1, 3, 4)], True),
        ([write(1, 0, 9), read(1, 1, 2), read(None, 3, 4)], False),  # goes back in time
        ([write(1, 0, 1), write(2, 0, 1), read(1, 2, 3), read(2, 4, 5)], False),
        ([write(1, 0, 9), write(2, 0, 9), read(2, 1, 2), read(1, 3, 4)], True),
        ([write(1, 0, None), read(None, 5, 6), read(1, 7, 8)], True),  # unknown, happened late
        ([write(1, 0, None), read(None, 5, 6)], True),  # unknown, never happened
        ([write(1, 5, None), read(1, 0, 4)], False),  # read before it was written
        ([write(1, 0, 1), write(2, 2, 3), read(1, 4, 5)], False),  # a lost write
    ],
)
def test_linearizability_checker_classifies_known_histories(
    history: list[Operation], fine: bool
) -> None:
    assert is_linearizable(history) is fine
