"""The tables and numbers in docs/reference/executors.md match the code."""

from __future__ import annotations

import re
from pathlib import Path

from pyswarm.agent.executor import STOP_GRACE_SECONDS
from pyswarm.executors.field_support import EXECUTORS, UNKNOWN_MOUNTS, Support, names
from pyswarm.executors.function import LOG_LINES_MAX
from pyswarm.executors.process.executor import INHERITED
from pyswarm.executors.process.logfiles import LOG_FILES_MAX, LOG_SIZE_BYTES_MAX

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "executors.md"
TEXT = PAGE.read_text(encoding="utf-8")
TERMS = {
    Support.SUPPORTED: "supported",
    Support.AS_ROOT: "root only",
    Support.IGNORED: "ignored",
    Support.REJECTED: "rejected",
}


def table() -> str:
    """Return the fields that an executor does not fully support, grouped by their treatment."""
    groups: dict[tuple[Support, ...], list[str]] = {}
    for name in names():
        groups.setdefault(tuple(one[name] for one in EXECUTORS.values()), []).append(f"`{name}`")
    del groups[(Support.SUPPORTED,) * len(EXECUTORS)]
    groups[(Support.REJECTED,) * len(EXECUTORS)] += [f"`{kind}` mounts" for kind in UNKNOWN_MOUNTS]
    heads = ["Fields", *(f"`{name}`" for name in EXECUTORS)]
    rows = [[", ".join(fields), *map(TERMS.get, key)] for key, fields in groups.items()]
    lines = [heads, ["---"] * len(heads), *rows]
    return "\n".join("| " + " | ".join(line) + " |" for line in lines)


def test_the_table_of_fields_is_what_the_executors_declare(rewrite: bool) -> None:
    pattern = re.compile(r"(?<=<!-- fields -->\n).*?(?=\n<!-- end -->)", re.S)
    if rewrite:
        PAGE.write_text(pattern.sub(lambda _: table(), TEXT), encoding="utf-8")
    else:
        assert pattern.findall(TEXT) == [table()], "update the page with pytest --rewrite"


def test_documented_executor_limits_match_the_code() -> None:
    assert f"{LOG_SIZE_BYTES_MAX // 2**20} MiB × {LOG_FILES_MAX}" in TEXT
    assert f"({STOP_GRACE_SECONDS:.0f} s by default)" in TEXT
    assert f"{LOG_LINES_MAX:,} lines" in TEXT
    assert all(f"`{name}`" in TEXT for name in INHERITED)
