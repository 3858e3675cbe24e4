"""The conventions for the test modules themselves."""

from __future__ import annotations

import ast

import pytest

from support.collection import LONG_FILE
from tidy.source import ROOT

pytestmark = pytest.mark.long


def imports_of_tests(text: str) -> list[str]:
    """Return the statements that import a ``test_*`` module, or a name from one."""
    return [
        ast.unparse(node)
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Import | ast.ImportFrom)
        for name in [getattr(node, "module", None) or "", *(one.name for one in node.names)]
        if name.rpartition(".")[2].startswith("test_")
    ]


def test_no_module_imports_a_test_module() -> None:
    """Shared helpers belong in ``tests/support``, so that a test file can change on its own."""
    found = [
        f"{path.relative_to(ROOT)}: {statement}"
        for path in sorted([*ROOT.glob("tests/**/*.py"), *ROOT.glob("benchmarks/**/*.py")])
        for statement in imports_of_tests(path.read_text(encoding="utf-8"))
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("text", "is_refused"),
    [
        ("from unit.raft.test_log import entries", True),
        ("def f():\n    from .test_log import entries", True),
        ("from . import harness, test_log", True),
        ("import unit.raft.test_log as log", True),
        ("from support.pytest_setup import copy_setup", False),
        ("from pyswarm.testing import LocalSwarm", False),
    ],
)
def test_every_form_of_such_an_import_is_detected(text: str, is_refused: bool) -> None:
    assert bool(imports_of_tests(text)) is is_refused


def test_only_long_files_are_skipped_by_the_quick_run() -> None:
    """The collection reads a file's marker as text, which must not be part of a string."""
    for path in ROOT.glob("tests/**/test_*.py"):
        text = path.read_bytes()
        if found := LONG_FILE.search(text):
            line = text.count(b"\n", 0, found.start()) + 1
            assert line in [statement.lineno for statement in ast.parse(text).body], path
