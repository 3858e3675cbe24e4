"""Finds the line and column that a template's error reports."""

from __future__ import annotations

from pyswarm.errors import TemplateError as TemplateError


def line_and_column(text: str, position: int) -> tuple[int, int]:
    """Convert a position in ``text`` to its line (from 1) and the bytes before it in that line."""
    before = text[:position]
    start = before.rfind("\n") + 1
    column = len(before[start:].encode("utf-8", "surrogateescape"))
    return before.count("\n") + 1, column
