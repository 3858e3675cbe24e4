"""Every program that the documentation shows runs, and so does every one that it ever showed."""

from __future__ import annotations

import re
import subprocess
import sys
import warnings
from pathlib import Path

import pytest

from support import documented
from support.documented import ROOT, Program, programs, released_marks, run

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="processes are for Linux"),
]


def test_output_promised_by_a_comment_is_checked(tmp_path: Path) -> None:
    for text in ("1 + 1  # 3", "print('a')  # 'b'", "1 + 1  # NotFound"):
        with pytest.raises(AssertionError):
            run(Program("a page", text), tmp_path)


def test_released_programs_run_if_they_differ_from_current_ones(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "docs").mkdir()
    (tmp_path / "README.md").write_text(f"```python\n{programs()[0].text}```\n")
    (tmp_path / "docs" / "old.md").write_text("```python\nprint('as it was')\n```\n")
    monkeypatch.setattr(documented, "RELEASED", [tmp_path])
    released = [one for one in programs() if one.is_released]
    assert [(one.place, run(one, tmp_path)) for one in released] == [
        (f"{tmp_path.name}/docs/old.md:1", "as it was\n")
    ]


SLOW = r'^(async )?def test_|/control\.sock|connect\("docker"|fastapi|app\.internal'


def case(program: Program):
    """Programs that start a daemon, replicas or another pytest take seconds."""
    is_slow = re.search(SLOW, program.text, re.M)
    marks = released_marks(program.place) if program.is_released or is_slow else []
    return pytest.param(program, id=program.place, marks=marks)


@pytest.mark.parametrize("program", [case(one) for one in programs()])
def test_documented_program_runs(
    program: Program, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    if program.is_released:  # it may use what has been deprecated since
        warnings.simplefilter("ignore", DeprecationWarning)
    run(program, tmp_path)


def test_plan_files_print_what_is_shown() -> None:
    """A plan file on a page is followed by what ``pyswarm plan`` prints of it."""
    shown = []
    for page in ROOT.glob("docs/**/*.md"):
        shown += re.findall(r"```yaml\n(nodes:.*?)```\n\n```text\n(.*?)```", page.read_text(), re.S)
    assert shown
    for file, output in shown:
        command = [sys.executable, "-m", "pyswarm", "plan", "-"]
        done = subprocess.run(command, input=file, capture_output=True, text=True, check=True)
        assert [line.rstrip() for line in done.stdout.splitlines()] == output.splitlines()


def test_the_parts_print_what_is_shown(tmp_path: Path) -> None:
    page = (ROOT / "docs" / "how-to" / "parts.md").read_text()
    shown = re.findall(r"```python\n(.*?)```\n\n```text\n(.*?)```", page, re.S)
    assert len(shown) == 6
    for text, output in shown:
        assert run(Program("docs/parts.md", text), tmp_path) == output
