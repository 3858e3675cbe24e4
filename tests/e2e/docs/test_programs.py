"""Every program in the documentation runs, and so does every one of the previous release."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from pyswarm.testing import LocalSwarm, VirtualEventLoop
from released.breaks import Break
from support import documented
from support.documented import ROOT, Program, previous_case, previous_programs, programs, run

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="processes are for Linux"),
]


def test_output_promised_by_a_comment_is_checked(tmp_path: Path) -> None:
    for text in ("1 + 1  # 3", "print('a')  # 'b'", "1 + 1  # NotFound"):
        with pytest.raises(AssertionError):
            run(Program("a page", text), tmp_path)


def test_previous_programs_run_if_they_have_changed_and_must_fail_if_listed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    texts = [programs()[0].text, "print('as it was')\n", "print('broken')\n"]
    (tmp_path / "README.md").write_text("".join(f"```python\n{text}```\n" for text in texts))
    monkeypatch.setattr(documented, "PREVIOUS", tmp_path)
    monkeypatch.setattr(documented, "BREAKS", [Break("a break", examples=["README.md:3"])])
    assert previous_programs() == [("README.md:2", texts[1]), ("README.md:3", texts[2])]
    marks = [previous_case(one.place).marks for one in previous_programs()]
    assert [[mark.name for mark in some] for some in marks] == [["long"], ["long", "xfail"]]


@pytest.mark.parametrize(
    "program",
    [
        *(pytest.param(one, id=one.place) for one in programs()),
        *(previous_case(one.place, one) for one in previous_programs()),
    ],
)
def test_documented_program_runs(
    program: Program, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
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
    assert len(shown) == 5
    for text, output in shown:
        assert run(Program("docs/parts.md", text), tmp_path) == output


def test_the_nightly_singleton_reports_the_missed_night_and_the_next_one() -> None:
    page = (ROOT / "docs" / "how-to" / "locks.md").read_text()
    names: dict[str, Any] = {"__name__": "__main__"}
    exec(next(text for text in documented.BLOCK.findall(page) if "def nightly" in text), names)

    async def main() -> None:
        async with LocalSwarm(virtual_time=datetime(2027, 1, 1, 1, 59, tzinfo=UTC)) as swarm:
            await swarm.run_on_managers(
                lambda cluster: cluster.singleton("nightly", names["nightly"])
            )
            await swarm.advance("3m")
            reports = await (await swarm.leader()).objects(names["Report"]).list()
            assert [report.name for report in reports] == ["2026-12-31", "2027-01-01"]

    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        runner.run(main())
