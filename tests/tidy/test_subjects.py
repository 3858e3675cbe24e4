"""Which commit subjects are refused, and which commits are looked at in a shallow clone."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tidy.subjects import new_commits, problem_of


@pytest.mark.parametrize(
    "subject",
    [
        "Add a filter for platforms",
        "Docs: give measured figures one page",
        "Embed the clock; string the rest together",
        "Updates: let a removed task leave its slot",
        "x" * 72,
        f"Merge {'a' * 40} into {'b' * 40}",
        f'Revert "{"x" * 72}"',
        "",
    ],
)
def test_valid_subjects_are_accepted(subject: str) -> None:
    assert problem_of(subject) == ""


@pytest.mark.parametrize(
    ("subject", "problem"),
    [
        ("Added a filter", "`Added` is no imperative"),
        ("Docs: fixes a link", "`fixes` is no imperative"),
        ("Raft: removing old votes", "`removing` is no imperative"),
        ("x" * 73, "73 characters, at most 72"),
    ],
)
def test_invalid_subjects_are_rejected(subject: str, problem: str) -> None:
    assert problem_of(subject) == problem


@pytest.mark.skipif(shutil.which("git") is None, reason="needs git")
def test_only_commits_after_the_first_are_checked_in_full_and_shallow_clones(
    tmp_path: Path,
) -> None:
    def git(*arguments: str) -> str:
        who = ["-c", "user.name=a", "-c", "user.email=a@example.com", "-c", "commit.gpgsign=false"]
        command = ["git", "-C", str(tmp_path), *who, *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()

    git("init", "-q", "whole")
    for subject in ("Old", "First", "Second", "Third"):
        git("-C", "whole", "commit", "-q", "--allow-empty", "-m", subject)
    first = git("-C", "whole", "rev-parse", "HEAD~2")
    git("clone", "-q", "--depth", "1", f"file://{tmp_path}/whole", "shallow")

    def subjects(directory: str, first: str) -> list[str]:
        return [one.split()[1] for one in new_commits(str(tmp_path / directory), first)]

    assert subjects("whole", first) == ["Third", "Second"]
    assert subjects("shallow", first) == ["Third"]
    assert subjects("whole", "0" * 40) == []
    assert subjects("", first) == []
