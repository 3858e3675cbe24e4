"""``tests/campaigns/search.py`` finds what the fixed seeds miss, and shows how to repeat it."""

from __future__ import annotations

import json
import runpy
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from support.pytest_setup import copy_setup

ROOT = Path(__file__).parents[2]

TESTS = """
import pytest
from hypothesis import given, strategies as st

@given(st.integers())
def test_whatever_is_drawn(number):
    assert number < 5

@pytest.mark.seeds("first", range(0, 4, 2))
def test_other_seeds(first):
    assert first < 4, f"seed {first}"

class TestFine:
    @given(st.integers())
    def test_fine(self, number): ...

def test_of_another_kind():
    raise AssertionError("not searched")
"""


@pytest.mark.long
def test_each_failure_has_its_smallest_example_and_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\n")
    (tmp_path / "tests" / "test_planted.py").write_text(TESTS)
    copy_setup(tmp_path / "tests")
    (campaigns := tmp_path / "tests" / "campaigns").mkdir()
    script = shutil.copy(ROOT / "tests" / "campaigns" / "search.py", campaigns)
    monkeypatch.setattr(sys, "argv", [script, "tests", "--seed", "1", "--times", "1", "--json"])
    with pytest.raises(SystemExit) as ended:
        runpy.run_path(script, run_name="__main__")
    assert ended.value.code == 1
    said = json.loads(capsys.readouterr().out)
    assert said["tests"] == 4
    examples = {one["test"]: one["example"] for one in said["findings"]}
    assert examples.keys() == {
        "tests/test_planted.py::test_whatever_is_drawn",
        "tests/test_planted.py::test_other_seeds[4]",
    }
    assert "number=5" in examples["tests/test_planted.py::test_whatever_is_drawn"]
    line = [sys.executable, "-m", *shlex.split(said["findings"][0]["repeat"])]
    again = subprocess.run(line, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert again.returncode == 1 and "1 failed" in again.stdout
