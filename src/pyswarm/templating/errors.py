"""The error of a template, with its place."""

from __future__ import annotations

from pyswarm.errors import InvalidArgument


class TemplateError(InvalidArgument):
    """A template is malformed or cannot be expanded. The messages are Go's.

    ``line`` counts from 1. ``column`` is the number of bytes before the place in its line, as in
    Go. Both are 0 for errors without a place (a limit on output or work).
    """

    def __init__(self, message: str, *, line: int = 0, column: int = 0, hint: str = "") -> None:
        if line and not hint:
            hint = f"see line {line}, after {column} bytes"
        super().__init__(message, hint=hint, details={"line": line, "column": column})
        self.line = line
        self.column = column

    def within(self, what: str) -> TemplateError:
        """Return the same error, prefixed with the text in which it occurred."""
        return TemplateError(
            f"{what}: {self.message}", line=self.line, column=self.column, hint=self.hint
        )


def line_and_column(text: str, position: int) -> tuple[int, int]:
    """Convert a position in ``text`` to its line (from 1) and the bytes before it in that line."""
    before = text[:position]
    start = before.rfind("\n") + 1
    column = len(before[start:].encode("utf-8", "surrogateescape"))
    return before.count("\n") + 1, column
