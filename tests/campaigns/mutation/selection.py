"""Chooses mutants: by file, by the lines of a change, from an earlier report, or by a seed."""

from __future__ import annotations

import hashlib
import re
import subprocess
from collections.abc import Iterable
from pathlib import Path

from campaigns.mutation.mutants import Mutant


def matching(patterns: Iterable[str]) -> list[Path]:
    """Return the files and folders below the current directory that match glob patterns."""
    return sorted({path for pattern in patterns for path in Path().glob(pattern)})


def source_files(patterns: Iterable[str]) -> list[Path]:
    found = (path.rglob("*.py") if path.is_dir() else [path] for path in matching(patterns))
    return sorted({file for files in found for file in files})


def merge_base(revision: str) -> str:
    """Return the last commit that ``revision`` shares with HEAD. Later ones are others' changes."""
    return _git("merge-base", revision, "HEAD").strip()


def changed_since(revision: str, mutants: list[Mutant]) -> list[Mutant]:
    """Keep the mutants on lines that differ from ``revision``, committed or not."""
    lines: dict[Path, set[int]] = {}
    for path in dict.fromkeys(mutant.path for mutant in mutants):
        if _git("ls-files", "--", path):
            diff = _git("diff", "--no-ext-diff", "--no-color", "-U0", revision, "--", path)
            hunks = re.findall(r"^@@ \S+ \+(\d+)(?:,(\d+))? @@", diff, re.MULTILINE)
            lines[path] = {int(first) + n for first, count in hunks for n in range(int(count or 1))}
    return [one for one in mutants if one.path not in lines or lines[one.path] & set(one.lines)]


def survivors_in(report: str, mutants: list[Mutant]) -> list[Mutant]:
    ids = set(re.findall(r"^(?:survived|unreached|undecided) +\[(\w+)\]", report, re.MULTILINE))
    return [mutant for mutant in mutants if mutant.id in ids]


def sample(mutants: list[Mutant], count: int, seed: int) -> list[Mutant]:
    """Draw mutants by their IDs, so that a change of the source barely changes the sample."""
    drawn = sorted(mutants, key=lambda one: hashlib.sha256(f"{seed} {one.id}".encode()).digest())
    chosen = set(drawn[:count])
    return [mutant for mutant in mutants if mutant in chosen]


def _git(*arguments: str | Path) -> str:
    return subprocess.run(["git", *arguments], check=True, text=True, stdout=subprocess.PIPE).stdout
