"""The conventions for the test modules themselves."""

from __future__ import annotations

import re

import pytest

from tidy.source import ROOT

pytestmark = pytest.mark.long

IMPORT_OF_TESTS = re.compile(
    r"^ *(?:(?:from|import) +(?:[\w.]*\.)?|from +[\w.]+ +import +(?:\w+, *)*)test_\w+", re.MULTILINE
)


def test_no_module_imports_a_test_module() -> None:
    """Shared helpers belong in ``tests/support``, so that a test file can change on its own."""
    found = [
        f"{path.relative_to(ROOT)}: {line.strip()}"
        for folder in ("tests", "benchmarks")
        for path in sorted((ROOT / folder).rglob("*.py"))
        for line in IMPORT_OF_TESTS.findall(path.read_text(encoding="utf-8"))
        if path.name != "test_key_replacement.py"
    ]
    assert found == []


@pytest.mark.parametrize(
    ("line", "is_refused"),
    [
        ("from unit.raft.test_log import entries", True),
        ("    from .test_log import entries", True),
        ("from test_log import entries", True),
        ("from unit.raft import harness, test_log", True),
        ("import unit.raft.test_log as log", True),
        ("from support.pytest_setup import copy_setup", False),
        ("from pyswarm.testing import LocalSwarm", False),
    ],
)
def test_every_form_of_such_an_import_is_detected(line: str, is_refused: bool) -> None:
    assert bool(IMPORT_OF_TESTS.search(line)) is is_refused
