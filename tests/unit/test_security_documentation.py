"""Each case in the security model names tests, and those tests exist."""

from __future__ import annotations

import ast
import re
from pathlib import Path

REPOSITORY = Path(__file__).parents[2]
PAGE = REPOSITORY / "docs" / "security.md"
NAME = re.compile(r"`(tests/[\w/]+\.py)::(\w+)`")


def cases() -> list[str]:
    """The text of each case, starting with its heading."""
    return re.split(r"^### ", PAGE.read_text(), flags=re.MULTILINE)[1:]


def test_every_case_names_tests_that_exist() -> None:
    assert len(cases()) >= 15
    for case in cases():
        names = NAME.findall(case)
        assert names, f"no test for: {case.splitlines()[0]}"
        for path, name in names:
            tree = ast.parse((REPOSITORY / path).read_text())
            functions = (ast.FunctionDef, ast.AsyncFunctionDef)
            defined = {one.name for one in tree.body if isinstance(one, functions)}
            assert name in defined, f"{path} has no {name}"


def test_security_model_covers_every_stealable_asset() -> None:
    text = " ".join(case.splitlines()[0] for case in cases())
    for thing in ("worker", "manager", "token", "backup", "disk", "unlock key"):
        assert thing in text
