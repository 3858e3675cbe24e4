"""A JSON parser that accepts what Go's accepts, and reports errors with Go's messages.

Python's parser does the work. If it fails, a second reader goes through the text to find what Go
would report: the character that does not fit, and what was expected there.
"""

from __future__ import annotations

import json
import re
from itertools import accumulate
from typing import Any, NoReturn

DEPTH_MAX = 200
"""The most nested lists and objects. The API needs 15 at most. Go allows 10,000, which is too deep
for a recursive parser."""

DIGITS_MAX = 400
"""The most digits of a number: none of Go's types can hold more, and long numbers parse slowly."""


class BadJson(Exception):
    """The text is not JSON; the message is Go's."""


def kind_of(value: Any) -> str:
    """Return Go's name for the type of a value."""
    match value:
        case bool():
            return "bool"
        case int() | float():
            return "number"
        case str():
            return "string"
        case list():
            return "array"
        case dict():
            return "object"
    return "null"


def base64_error_position(text: str) -> int:
    """Return the position at which Go's decoder fails in malformed base64, without line ends."""
    match = re.match(r"[A-Za-z0-9+/]*", text)
    valid_length = match.end() if match is not None else 0
    partial_group = valid_length % 4
    if valid_length == len(text):
        return valid_length - partial_group
    if text[valid_length] != "=" or partial_group < 2:
        return valid_length
    if partial_group == 3 or text[valid_length + 1 :] == "":
        return valid_length + 1
    return valid_length + 2 if text[valid_length + 1] == "=" else valid_length


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(name)


def _number(text: str) -> int:
    if len(text) > DIGITS_MAX:
        raise ValueError("too many digits")
    return int(text)


_decoder = json.JSONDecoder(parse_constant=_refuse_constant, parse_int=_number)
_NOT_BRACKETS = re.compile(r'(?:"(?:[^"\\]++|\\.)*+"?|[^"\[\]{}]++)++', re.DOTALL)
_SURROGATE = re.compile("[\ud800-\udfff]")


def parse(data: bytes) -> tuple[Any, int]:
    """Parse the first value of a JSON document. Return it, and the position after it and any
    trailing white space.

    As in Go, invalid bytes and escapes become U+FFFD. Raises :class:`BadJson`.
    """
    text = data.decode("utf-8", "replace")
    start = len(text) - len(text.lstrip(" \t\r\n"))
    _check_depth(text)
    try:
        value, end = _decoder.raw_decode(text, start)
    except ValueError:
        raise BadJson(_error_message(text)) from None
    if "\\u" in text:
        value = _replace_surrogates(value)
    rest = text[end:].lstrip(" \t\r\n")
    return value, len(data) - len(rest.encode()) if rest else len(data)


def parse_whole(data: bytes) -> Any:
    """Parse a JSON document with a single value, like Go's ``Unmarshal``. Raises
    :class:`BadJson`."""
    try:
        value, end = parse(data)
    except BadJson as problem:
        if str(problem) == _EOF:
            raise BadJson("unexpected end of JSON input") from None
        raise
    if end < len(data):
        raise BadJson(
            _invalid_character(data[end:].decode("utf-8", "replace")[0], "after top-level value")
        )
    return value


def _check_depth(text: str) -> None:
    if text.count("[") + text.count("{") <= DEPTH_MAX:
        return
    steps = (1 if bracket in "[{" else -1 for bracket in _NOT_BRACKETS.sub("", text))
    if max(accumulate(steps), default=0) > DEPTH_MAX:
        raise BadJson("exceeded max depth")


def _replace_surrogates(value: Any) -> Any:
    match value:
        case str():
            return _SURROGATE.sub("\ufffd", value)
        case list():
            return [_replace_surrogates(item) for item in value]
        case dict():
            return {
                _replace_surrogates(key): _replace_surrogates(item) for key, item in value.items()
            }
    return value


# -- Go's error messages


_EOF = "unexpected EOF"
_BLANK = re.compile(r"[ \t\r\n]*")
_STRING = re.compile(r'"(?:[^"\\\x00-\x1f]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4}|(?!))*+')
"""The last alternative never matches. Without it, Python before 3.11.5 keeps the part of a wrong
escape that it has read (CPython's issue 106052)."""
_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")


class _GoError(Exception):
    pass


def _invalid_character(char: str, where: str) -> str:
    quoted = {"'": "\\'", '"': '"', "\\": "\\\\", "\n": "\\n", "\t": "\\t", "\r": "\\r"}.get(char)
    if quoted is None and char > "\x7f":  # Go looks at bytes, and shows each as a character
        char = chr(char.encode()[0])
    if quoted is None:
        quoted = char if char.isprintable() else f"\\x{ord(char):02x}"
    return f"invalid character '{quoted}' {where}"


def _error_message(text: str) -> str:
    """Return Go's message for input that is not JSON."""
    try:
        _Reader(text).value()
    except _GoError as error:
        return str(error)
    return _EOF


class _Reader:
    """Reads the input up to the first error."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0

    def _fail(self, where: str) -> NoReturn:
        if self._position >= len(self._text):
            raise _GoError(_EOF)
        raise _GoError(_invalid_character(self._text[self._position], where))

    def _peek(self) -> str:
        match = _BLANK.match(self._text, self._position)
        self._position = match.end() if match is not None else self._position
        return self._text[self._position : self._position + 1]

    def value(self) -> None:
        """Read a value. Its depth was checked before."""
        match self._peek():
            case "{":
                self._object()
            case "[":
                self._list()
            case '"':
                self._string()
            case "t":
                self._literal("true")
            case "f":
                self._literal("false")
            case "n":
                self._literal("null")
            case char if char and char in "-0123456789":
                self._number()
            case _:
                self._fail("looking for beginning of value")

    def _object(self) -> None:
        self._position += 1
        if self._peek() == "}":
            self._position += 1
            return
        while True:
            if self._peek() != '"':
                self._fail("looking for beginning of object key string")
            self._string()
            if self._peek() != ":":
                self._fail("after object key")
            self._position += 1
            self.value()
            if not self._has_next_item("}", "after object key:value pair"):
                return

    def _list(self) -> None:
        self._position += 1
        if self._peek() == "]":
            self._position += 1
            return
        while True:
            self.value()
            if not self._has_next_item("]", "after array element"):
                return

    def _has_next_item(self, end: str, where: str) -> bool:
        char = self._peek()
        if char not in (",", end) or not char:
            self._fail(where)
        self._position += 1
        return char == ","

    def _string(self) -> None:
        match = _STRING.match(self._text, self._position)
        assert match is not None
        self._position = match.end()
        if self._text[self._position : self._position + 1] == '"':
            self._position += 1
            return
        if self._text[self._position : self._position + 1] != "\\":
            self._fail("in string literal")
        self._position += 1
        if self._text[self._position : self._position + 1] != "u":
            self._fail("in string escape code")
        self._position += 1
        while self._text[self._position : self._position + 1] in tuple("0123456789abcdefABCDEF"):
            self._position += 1
        self._fail("in \\u hexadecimal character escape")

    def _literal(self, word: str) -> None:
        for position, char in enumerate(word):
            if self._text[self._position : self._position + 1] != char:
                expected = f" (expecting '{char}')" if position else ""
                self._fail(f"in literal {word}{expected}")
            self._position += 1

    def _number(self) -> None:
        match = _NUMBER.match(self._text, self._position)
        if match is None:
            self._position += 1
            self._fail("in numeric literal")
        self._position = match.end()
        if len(match[0]) > DIGITS_MAX:
            raise _GoError("number literal too long")
        char = self._text[self._position : self._position + 1]
        if char == "." and "." not in match[0] and not match[0].lower().count("e"):
            self._position += 1
            self._fail("after decimal point in numeric literal")
        if char in ("e", "E") and not match[0].lower().count("e"):
            self._position += 1
            if self._text[self._position : self._position + 1] in ("+", "-"):
                self._position += 1
            self._fail("in exponent of numeric literal")
