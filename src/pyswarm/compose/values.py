"""Reads single values of stack files in the required type.

If the docker CLI accepts a number in place of a string, the string is what Go prints: ``1.10`` is
``1.1``.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from pyswarm._base.document import MappingNode, ScalarNode
from pyswarm.compose.entry import Entry
from pyswarm.compose.variables import Dialect
from pyswarm.errors import InvalidArgument
from pyswarm.model.parse import parse_bytes, parse_cpus, parse_duration
from pyswarm.model.strings import show_float
from pyswarm.model.value import INT_MAX

_part = re.compile(
    r"""(?P<space>[ \t\r\n]+)|(?P<escaped>\\.)|"(?P<double>(?:[^"\\]|\\.)*)"|'(?P<single>[^']*)'"""
    r"""|(?P<plain>[^ \t\r\n"'\\]+)""",
    re.DOTALL,
)
_escape = re.compile(r"\\(.)", re.DOTALL)
_line = re.compile(r"[^\n]*")
_COMPOSE_ESCAPES = {"t": "\t", "n": "\n"}


def split_words(text: str, dialect: Dialect) -> tuple[str, ...]:
    r"""Split a command into words without a shell. A backslash takes the next character literally,
    also in double quotes. For the docker CLI, ``#`` begins a comment; for Compose, ``\t`` and
    ``\n`` are a tab and a line break. Raises ``InvalidArgument`` for an unclosed quote."""

    def unescape(escape: re.Match[str]) -> str:
        return _COMPOSE_ESCAPES.get(escape[1], escape[1]) if dialect == "compose" else escape[1]

    words: list[str] = []
    is_in_word, position = False, 0  # whether the last word continues
    while position < len(text):
        if dialect == "stack" and not is_in_word and text[position] == "#":
            position = _line.match(text, position).end()  # type: ignore[union-attr]
            continue
        part = _part.match(text, position)
        if part is None:
            message = (
                "a backslash at its end" if text[position] == "\\" else f"an open {text[position]}"
            )
            raise InvalidArgument(
                f"the command has {message}", hint="a list of words needs no quotes"
            )
        position = part.end()
        if part["space"]:
            is_in_word = False
            continue
        if not is_in_word:
            words.append("")
            is_in_word = True
        escaped = part["double"] or part["escaped"] or ""
        words[-1] += part["single"] or part["plain"] or _escape.sub(unescape, escaped)
    return tuple(words)


_digits = re.compile(r"\+?[0-9]{1,18}")
INTEGER_MAX = (1 << 64) - 1  # Go reads larger integers as floats


def text(entry: Entry) -> str:
    """Return the text unchanged; it may be empty."""
    return str(_scalar(entry))


def _scalar(entry: Entry) -> ScalarNode:
    """Return the entry's scalar. The error for a list or mapping does not show the value, which may
    hold a secret."""
    if entry.value.__class__ is not ScalarNode:
        description = "a mapping" if entry.value.__class__ is MappingNode else "a list"
        raise entry.refuse(f"expected a string, not {description}")
    node: ScalarNode = entry.value
    return node


def name(entry: Entry) -> str:
    """Return a string that is not empty."""
    if not text(entry).strip():
        raise entry.refuse("the value must not be empty")
    return str(entry.value)


def go_string(entry: Entry) -> str | None:
    """Return the text that Go prints for the value; None for null."""
    node = _scalar(entry)
    if not node.plain:
        return str(node)
    value = node.value
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, float) or abs(value) > INTEGER_MAX:
        return show_float(float(value))
    return str(value)


def pairs(entry: Entry) -> dict[str, str | None]:
    """Read a mapping, or a list of ``KEY=VALUE``. The value is None if it is missing."""
    if entry.value.__class__ is MappingNode:
        return {key: go_string(value) for key, value in entry.named().items()}
    # The usual error would show a variable's value, which may be a password.
    if entry.value.__class__ is ScalarNode and "=" in entry.value:
        raise entry.refuse("expected a list or a mapping, not a string")
    values: dict[str, str | None] = {}
    for item in entry.entries():
        key, sign, value = (go_string(item) or "").partition("=")
        values[key] = value if sign else None
    return values


def labels(entry: Entry) -> dict[str, str]:
    """Read the same forms as :func:`pairs`, with empty strings for missing values."""
    return {key: value or "" for key, value in pairs(entry).items()}


def texts(entry: Entry) -> tuple[str, ...]:
    """Read a list of strings."""
    return tuple(text(item) for item in entry.entries())


def one_or_more(entry: Entry) -> tuple[str, ...]:
    """Read a string, or a list of strings."""
    return (text(entry),) if entry.value.__class__ is ScalarNode else texts(entry)


def command(entry: Entry) -> tuple[str, ...]:
    """Read a list of words, or a string that is split into words."""
    if entry.value.__class__ is ScalarNode:
        return split_words(text(entry), entry.notes.dialect)
    return texts(entry)


def flag(entry: Entry) -> bool:
    """Read true or false."""
    return entry.flag()


def one_of(*words: str) -> Callable[[Entry], str | None]:
    """Return a reader for one of ``words``. An empty string, which an unset variable produces,
    counts as a missing value."""
    return lambda entry: entry.word(*words) if entry.value != "" else None


def whole_number(entry: Entry) -> int:
    """Read a non-negative integer."""
    written = text(entry)
    if not entry.value.plain and _digits.fullmatch(written):  # a variable's 010 is decimal
        return int(written)
    try:
        return entry.number(INT_MAX)
    except InvalidArgument as error:
        if error.hint:
            raise
        raise entry.wrong("a whole number") from None


def limit(entry: Entry) -> int:
    """Read a non-negative integer, or -1 for no limit."""
    return -1 if entry.value == "-1" else whole_number(entry)


def ratio(entry: Entry) -> float:
    """Read a number from 0 to 1."""
    try:
        number = float(text(entry))
    except ValueError:
        number = -1.0
    if not 0 <= number <= 1:
        raise entry.wrong("a number from 0 to 1")
    return number


def seconds(entry: Entry) -> float:
    """Read a duration: ``1m30s``."""
    duration = parse_duration(text(entry))
    if duration < 0:
        raise entry.wrong("a duration from 0 on")
    return duration


def size(entry: Entry) -> int:
    """Read a size in bytes: ``512M``."""
    return parse_bytes(text(entry))


def cpus(entry: Entry) -> Any:
    """Read a number of CPUs, which the model parses."""
    parse_cpus(text(entry) or 0)
    return text(entry) or None
