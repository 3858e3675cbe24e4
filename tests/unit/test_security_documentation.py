"""Each case in the security model names tests, and those tests exist."""

from __future__ import annotations

import ast
import re
from pathlib import Path

REPOSITORY = Path(__file__).parents[2]
PAGE = REPOSITORY / "docs" / "reference" / "security.md"
NAME = re.compile(r"(tests/[\w/]+\.py)::(\w+)")


def cases() -> list[str]:
    """Return the name of each case in the page's table."""
    section = PAGE.read_text().partition("## What an attacker gains")[2].partition("\n## ")[0]
    return re.findall(r"^\| (.+?) \|", section, flags=re.MULTILINE)[2:]


def test_every_case_names_tests_that_exist() -> None:
    _, *entries = (REPOSITORY / "tests" / "security_cases.txt").read_text().split("\n\n")
    tests = {entry.splitlines()[0]: NAME.findall(entry) for entry in entries}
    assert len(cases()) >= 15
    assert set(cases()) <= set(tests)
    for case, names in tests.items():
        assert names, f"no test for: {case}"
        for path, name in names:
            tree = ast.parse((REPOSITORY / path).read_text())
            functions = (ast.FunctionDef, ast.AsyncFunctionDef)
            defined = {one.name for one in tree.body if isinstance(one, functions)}
            assert name in defined, f"{path} has no {name}"
