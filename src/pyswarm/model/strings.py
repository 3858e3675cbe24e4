"""Trims strings from users, and formats and escapes strings that are shown to them.

A token, key, address or name from a file or from command output often ends with a newline. So
:func:`trimmed` is applied wherever user input is taken as one of these. Payloads, arguments,
environments and paths stay as they are, since white space can be part of them.

Specs, task errors and logs may contain any character. :func:`printable` is applied wherever they
become a line for a terminal or a log file. Docker's messages and templates show values as Go does.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from pathlib import PurePath
from typing import Any, TypeVar

T = TypeVar("T")

_PATH_SEPARATOR = str(PurePath("/"))

CONTROL_CHARACTERS = re.compile(
    r"[\x00-\x08\x0a-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)
"""Characters that control a terminal, begin a new line, reorder a line, or cannot be encoded. The
tab is not among them."""

NAMES_SHOWN = 5  # a list of this many names fits into one line


def trimmed(given: T) -> T:
    """Strip a string, or each string of a list or tuple; anything else is returned unchanged.
    A byte order mark goes too, since tokens and keys are often read from files."""
    result: Any = given
    if isinstance(given, str):
        result = given.strip().removeprefix("\ufeff").lstrip()
    elif type(given) in (list, tuple):
        result = type(given)(trimmed(item) for item in given)  # type: ignore[call-arg, attr-defined]
    return result  # type: ignore[no-any-return]


def printable(text: str) -> str:
    """Return ``text`` as one line, with control characters written as Python escapes."""
    return CONTROL_CHARACTERS.sub(lambda match: ascii(match[0])[1:-1], text)


def printable_lines(lines: Iterable[str]) -> str:
    """Join lines, so that the only line breaks are the breaks between the lines."""
    return "\n".join(map(printable, lines))


def printable_document(text: str) -> str:
    """Return JSON or YAML with control characters as ``\\uXXXX``, which keeps their meaning. Apart
    from line breaks, they must occur in double-quoted strings only."""
    return CONTROL_CHARACTERS.sub(
        lambda match: match[0] if match[0] == "\n" else f"\\u{ord(match[0]):04x}", text
    )


def quantity(number: int, noun: str) -> str:
    """Return a number with a regular noun, such as "1 task" or "2 more nodes"."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def abridged(items: Sequence[str], most: int = NAMES_SHOWN) -> str:
    """Join the first ``most`` items, and count the others: ``a, b and 3 more``."""
    more = f" and {len(items) - most} more" if len(items) > most else ""
    return ", ".join(items[:most]) + more


# -- values as Go formats them

_ESCAPES = {"\n": "\\n", "\t": "\\t", "\r": "\\r", '"': '\\"', "\\": "\\\\"}
_ESCAPES |= {"\a": "\\a", "\b": "\\b", "\f": "\\f", "\v": "\\v"}


def go_quote(text: str) -> str:
    """Quote a string like Go's ``%q``."""
    return '"' + "".join(map(_quoted, text)) + '"'


def _quoted(character: str) -> str:
    if character in _ESCAPES:
        return _ESCAPES[character]
    number = ord(character)
    if 0xDC80 <= number <= 0xDCFF:  # a byte that was not valid UTF-8
        return f"\\x{number - 0xDC00:02x}"
    if character.isprintable():
        return character
    if number < 0x80:
        return f"\\x{number:02x}"
    return f"\\u{number:04x}" if number < 0x10000 else f"\\U{number:08x}"


def show_float(value: float) -> str:
    """Format a float as Go does: shortest form, with an exponent below 1e-4 and from 1e6 on."""
    if value != value or abs(value) == float("inf"):
        return {"inf": "+Inf", "-inf": "-Inf"}.get(repr(value), "NaN")
    if value == 0 or 1e-4 <= abs(value) < 1e6:
        return repr(value).removesuffix(".0")
    digits = repr(abs(value)).partition("e")[0].replace(".", "").strip("0")
    return f"{value:.{len(digits) - 1}e}"


def with_slashes(path: str) -> str:
    """Return a path of this system with forward slashes. Nodes on Linux read what a client on
    Windows stores, and Windows accepts both separators."""
    return path.replace(_PATH_SEPARATOR, "/")


PASSWORDS = ("password", "pass", "password2", "pass2")  # the CIFS options in ``o`` that are secret


def mask_passwords(text: str, words: str) -> str:
    """Return the text without the passwords in ``words``, which are the options of a mount."""
    for word in words.split(","):
        key, _, secret = word.partition("=")
        if key in PASSWORDS and secret:
            text = text.replace(word, f"{key}=********")
    return text
