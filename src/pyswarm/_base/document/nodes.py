"""The nodes of a document: strings, lists and dicts with their file, line and column.

A scalar *is* its text in the file, so ``rack: 01`` and ``version: 1.10`` lose nothing where a
string is expected. Its ``value`` is the typed value that YAML reads, by the rules of the Go library
that Docker uses: ``0755`` and ``0x1F`` are numbers; ``22:22``, ``yes`` and dates are strings.
"""

import re
from typing import Any

NULLS = ("", "~", "null", "Null", "NULL")
WORDS: dict[str, bool | Any | None] = {
    **dict.fromkeys(NULLS),
    **dict.fromkeys(("true", "True", "TRUE"), True),
    **dict.fromkeys(("false", "False", "FALSE"), False),
}
INTEGER = re.compile(r"[-+]?(?:0[xX][0-9a-fA-F]+|0[bB][01]+|0[oO][0-7]+|0|[1-9][0-9]*)")
OLD_OCTAL = re.compile(r"[-+]?0[0-7]+")
FLOAT = re.compile(r"[-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?")
DIGITS_MAX = 64  # the longest integer in any base: more digits need more than 64 bits


class ScalarNode(str):
    """A scalar as it is written in its file. ``plain`` means that it has no quotes, so YAML may
    read it as a number, a boolean or null."""

    __slots__ = ("column", "file", "line", "plain", "tag")

    file: str
    line: int
    column: int
    plain: bool

    @property
    def is_null(self) -> bool:
        """Whether YAML reads it as null."""
        return self.plain and self in NULLS

    @property
    def value(self) -> str | int | float | bool | None:
        """The value that YAML reads."""
        if not self.plain:
            return str(self)
        if self in WORDS:
            return WORDS[self]
        text = self.replace("_", "") if self[0] in "+-0123456789" else str(self)
        if len(text) <= DIGITS_MAX:
            if OLD_OCTAL.fullmatch(text):
                return int(text, 8)
            if INTEGER.fullmatch(text):
                return int(text, 0)
        number = float(text) if FLOAT.fullmatch(text) else float("inf")
        return str(self) if number in (float("inf"), float("-inf")) else number


class SequenceNode(list[Any]):
    """A list of nodes; ``line`` is the line of the list's key, if it has a key."""

    __slots__ = ("column", "file", "line", "tag")

    file: str
    line: int
    column: int


class MappingNode(dict[ScalarNode, Any]):
    """A dict of nodes. Its keys are nodes too, and can be looked up by their text."""

    __slots__ = ("column", "file", "line", "tag")

    file: str
    line: int
    column: int
