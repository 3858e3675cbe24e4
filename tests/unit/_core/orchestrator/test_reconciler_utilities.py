"""The deadline queue, recency tracking, scale-down order and the table of reasons."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import pyswarm._core.orchestrator
from pyswarm._base.deadlines import Deadlines
from pyswarm._base.machine import Reason
from pyswarm._core.orchestrator.reasons import CODES, because, sentence
from pyswarm._core.orchestrator.recent import Age, RecentHolders
from pyswarm._core.orchestrator.replicated import victim_slots
from pyswarm.model.objects import Task
from pyswarm.model.specs import ContainerSpec, TaskSpec
from pyswarm.model.states import TaskState


def test_deadlines_can_be_rescheduled_and_removed() -> None:
    deadlines: Deadlines[str] = Deadlines()
    for number in range(200):
        deadlines.set(f"k{number:03}", 5.0)
        deadlines.set(f"k{number:03}", 3.0)
    deadlines.set("late", 9.0)
    deadlines.discard("k000")
    assert deadlines.next() == 3.0 and deadlines.pop_due(2.9) == []
    assert deadlines.pop_due(3.0) == [f"k{number:03}" for number in range(1, 200)]
    assert "late" in deadlines and len(deadlines) == 1 and deadlines.next() == 9.0


def _age(created_at: float, name: str = "") -> Age:
    return (created_at, 2, name, 0, name)


def test_recent_returns_the_latest_remaining_item() -> None:
    recent: RecentHolders[int] = RecentHolders()
    assert recent.last() is None
    for number in (3, 1, 2):
        recent.set(f"h{number}", _age(number), number)
    assert recent.last() == 3
    recent.drop("h3")
    assert recent.last() == 2
    recent.set("h1", _age(1), 7)
    recent.drop("h2")
    assert recent.last() == 7
    for number in range(500):
        recent.set("x", _age(10 + number), number)
    assert recent.last() == 499


def _task(slot: int, node_id: str, state: TaskState = TaskState.RUNNING) -> Task:
    spec = TaskSpec(container=ContainerSpec(image="i"))
    return Task(id=f"t{slot}", service_id="s", spec=spec, slot=slot, node_id=node_id, state=state)


@pytest.mark.parametrize(
    ("placed", "keep", "victims"),
    [
        ({1: "A", 2: "B", 3: "C", 4: "A", 5: "A"}, 3, [4, 5]),
        ({1: "A", 2: "A", 3: "A"}, 1, [2, 3]),
        ({1: "", 2: "A", 3: "A"}, 2, [1]),
        ({1: "A!", 2: "A", 3: "B"}, 2, [1]),
        ({1: "A", 2: "B"}, 0, [1, 2]),
    ],
)
def test_scale_down_chooses_the_expected_slots(
    placed: dict[int, str], keep: int, victims: list[int]
) -> None:
    """``!`` marks a task that does not run."""
    alive = {
        slot: [
            _task(slot, node.strip("!"), TaskState.STARTING)
            if node.endswith("!") or not node
            else _task(slot, node)
        ]
        for slot, node in placed.items()
    }
    assert victim_slots(alive, keep) == victims


def test_every_reason_is_in_the_table_and_every_entry_is_used() -> None:
    folder = Path(pyswarm._core.orchestrator.__file__).parent
    paths = [
        *sorted(folder.glob("*.py")),
        folder.parent / "docker_api" / "client" / "mirror.py",
    ]
    paths += sorted((folder.parent / "node").rglob("*.py"))
    text = "".join(path.read_text() for path in paths if path.name != "reasons.py")
    quoted = set(re.findall(r'"([a-z]+(?:-[a-z]+)*)"', text))
    assert [code for code in CODES if code not in quoted] == []
    assert sentence(because("scale-down", 3)) == "the service has more than its 3 replicas"
    assert sentence(Reason("from-elsewhere", (1,))) == "from-elsewhere(1)"
    with pytest.raises(AssertionError):
        because("no-such-reason")
