"""The error of a template, with its position in the template."""

from __future__ import annotations

from pyswarm.errors import InvalidArgument


class TemplateError(InvalidArgument):
    """A template is malformed or cannot be expanded. The messages are Go's.

    ``line`` counts from 1. ``column`` is the number of bytes before the error's position in its
    line, as in Go. Both are 0 for errors without a position (a limit on output or work).
    """

    def __init__(self, message: str, *, line: int = 0, column: int = 0, hint: str = "") -> None:
        if line and not hint:
            hint = f"see line {line}, after {column} bytes"
        super().__init__(message, hint=hint, details={"line": line, "column": column})
        self.line = line
        self.column = column

    def within(self, what: str) -> TemplateError:
        """Return the same error, with ``what``, a description of where it occurred, as a prefix."""
        return TemplateError(
            f"{what}: {self.message}", line=self.line, column=self.column, hint=self.hint
        )


def line_and_column(text: str, position: int) -> tuple[int, int]:
    """Convert a position in ``text`` to its line (from 1) and the bytes before it in that line."""
    before = text[:position]
    start = before.rfind("\n") + 1
    column = len(before[start:].encode("utf-8", "surrogateescape"))
    return before.count("\n") + 1, column
