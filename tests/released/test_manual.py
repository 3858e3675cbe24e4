"""What the previous release's manual shows still exists, unless ``breaks.toml`` lists it.

``tests/e2e/docs`` runs that manual's examples.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from released import interfaces
from released.breaks import BREAKS, NOT_SHOWN, Break, disagreements, undocumented
from released.manual import Manual
from support.documented import PREVIOUS, ROOT, changed_places

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="the variables are those of a process"),
]


def test_exactly_the_listed_parts_of_the_previous_manual_are_gone() -> None:
    lost = interfaces.missing(json.loads((PREVIOUS / "shown.json").read_text()))
    listed = [*NOT_SHOWN, *(pattern for one in BREAKS for pattern in one.gone)]
    problems = "\n".join(disagreements(lost, listed))
    assert not problems, f"see tests/released/breaks.toml:\n{problems}"


def test_every_listed_example_is_one_that_has_changed() -> None:
    """Only those run, and so can be seen to fail."""
    assert {place for one in BREAKS for place in one.examples} - changed_places() == set()


def test_the_changelog_has_the_upgrade_step_of_every_break() -> None:
    assert [*undocumented(BREAKS, (ROOT / "CHANGELOG.md").read_text(encoding="utf-8"))] == []


# -- the checks themselves


def test_every_kind_of_loss_is_found() -> None:
    shown: interfaces.Shown = {
        "names": {"pyswarm.Cluster": "init found", "pyswarm.Hive": "init", "pyswarm.hives": ""},
        "keywords": {"pyswarm.Services.create": "replicas clones", "pyswarm.Hive.init": "size"},
        "commands": {"pyswarm service create": "--name --title", "pyswarm hive": "--name"},
        "strings": ["pyswarm.schedule", "pyswarm.timetable"],
        "task_variables": ["PYSWARM_PORT_80_TCP", "PYSWARM_PORT_80"],
        "extras": ["cli", "gui"],
    }
    assert [*interfaces.missing(shown)] == [
        *("pyswarm.Cluster.found", "pyswarm.Hive", "pyswarm.hives"),
        *("pyswarm.Services.create(clones)", "pyswarm service create --title", "pyswarm hive"),
        *("pyswarm.timetable", "PYSWARM_PORT_80", "extra gui"),
    ]


def test_a_loss_must_be_listed_and_a_listed_item_must_be_lost() -> None:
    assert [*disagreements(["run(a)", "call(a)", "run(b)"], ["*(a)", "run"])] == [
        "is gone, but is not listed: run(b)",
        "is listed, but is not gone: run",
    ]


def test_a_break_needs_a_complete_row_in_the_newest_entry() -> None:
    table = "\n### Breaks\n\n| Did | Gets | Edit |\n| --- | --- | --- |\n| **Silent** | | |\n"
    changelog = f"\n## 3.0\n{table}| Uses a | x | y |\n| Uses b | x | |\n| Uses c | x | y |\n"
    changelog += f"\n## 2.0\n{table}| Uses d | x | y |\n"
    assert [*undocumented([Break("Uses a"), Break("Uses b"), Break("Uses d")], changelog)] == [
        "needs exactly one row in the changelog: Uses d",
        "needs its effect and its upgrade step: Uses b",
        "is in the changelog, but is not listed: Uses c",
    ]


def test_only_what_a_manual_shows_is_recorded(tmp_path: Path) -> None:
    (tmp_path / "README.md").write_text(
        "```python\nfrom pyswarm import Cluster\ncluster.services.create(replicas=3)\n```\n"
        "Install the `cli` extra, run `service ls --quiet` and read `PYSWARM_PORT_80_TCP`.\n"
    )
    shown = Manual(tmp_path).shown()
    assert shown["names"]["pyswarm.Cluster"] == "services"
    assert shown["keywords"]["pyswarm.Services.create"] == "replicas"
    assert shown["commands"] == {"pyswarm": "", "pyswarm service ls": "--quiet"}
    assert (shown["task_variables"], shown["extras"]) == (["PYSWARM_PORT_80_TCP"], ["cli"])
