"""Reads ``breaks.toml``, and compares it with what is gone and with the changelog."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path


@dataclass(frozen=True)
class Break:
    """One deliberate break. ``breaks.toml`` describes the fields."""

    row: str
    gone: Sequence[str] = ()
    examples: Sequence[str] = ()


_FILE = tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))
NOT_SHOWN: list[str] = _FILE.pop("not_shown")
BREAKS = [Break(row, **fields) for row, fields in _FILE.items()]


def disagreements(lost: Iterable[str], patterns: Sequence[str]) -> Iterator[str]:
    """Yield each loss that no pattern matches, and each pattern that matches no loss."""
    used: set[str] = set()
    for item in lost:
        matching = [pattern for pattern in patterns if fnmatchcase(item, pattern)]
        used.update(matching)
        if not matching:
            yield f"is gone, but is not listed: {item}"
    yield from (f"is listed, but is not gone: {one}" for one in patterns if one not in used)


def undocumented(breaks: Sequence[Break], changelog: str) -> Iterator[str]:
    """Yield what differs between the breaks and the table of the changelog's newest entry."""
    entry = changelog.split("\n## ")[1]
    table = entry.partition("\n### Breaks\n")[2].partition("\n#")[0]
    lines = [line for line in table.splitlines() if line.startswith("|")][2:]
    rows = [[cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]] for line in lines]
    rows = [row for row in rows if not row[0].startswith("**") or any(row[1:])]  # but no headings
    for one in breaks:
        if sum(one.row in row[0] for row in rows) != 1:
            yield f"needs exactly one row in the changelog: {one.row}"
    for row in rows:
        if len(row) != 3 or not all(row):
            yield f"needs its effect and its upgrade step: {row[0]}"
        if not any(one.row in row[0] for one in breaks):
            yield f"is in the changelog, but is not listed: {row[0]}"
