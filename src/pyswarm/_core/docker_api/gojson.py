"""A JSON parser that accepts what Go's accepts, and reports errors with Go's messages.

Python's parser does the work. If it fails, a second reader goes through the text to find what Go
would report: the character that does not fit, and what was expected there.
"""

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


_KINDS = {
    bool: "bool",
    int: "number",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
}


def kind_of(value: Any) -> str:
    """Return Go's name for the type of a value."""
    return _KINDS.get(type(value), "null")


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
        _Reader(text).value()  # raises the first error in the words of Go
        raise BadJson(_EOF) from None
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
_STRING = re.compile(r'"(?:[^"\\\x00-\x1f]|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*+')
_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")


def _invalid_character(char: str, where: str) -> str:
    quoted = {"'": "\\'", '"': '"', "\\": "\\\\", "\n": "\\n", "\t": "\\t", "\r": "\\r"}.get(char)
    if quoted is None and char > "\x7f":  # Go looks at bytes, and shows each as a character
        char = chr(char.encode()[0])
    if quoted is None:
        quoted = char if char.isprintable() else f"\\x{ord(char):02x}"
    return f"invalid character '{quoted}' {where}"


class _Reader:
    """Reads the input up to the first error, and raises :class:`BadJson` with Go's message."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._position = 0

    def _fail(self, where: str) -> NoReturn:
        if self._position >= len(self._text):
            raise BadJson(_EOF) from None
        raise BadJson(_invalid_character(self._text[self._position], where)) from None

    def _accept(self, characters: str) -> bool:
        """Read the next character if it is one of these."""
        if not self._text.startswith(tuple(characters), self._position):
            return False
        self._position += 1
        return True

    def _accept_after_blanks(self, characters: str) -> bool:
        self._peek()
        return self._accept(characters)

    def _peek(self) -> str:
        """Skip white space, and return the next character."""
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
        is_closed = self._accept_after_blanks("}")
        while not is_closed:
            if self._peek() != '"':
                self._fail("looking for beginning of object key string")
            self._string()
            if not self._accept_after_blanks(":"):
                self._fail("after object key")
            self.value()
            is_closed = self._is_last_item("}", "after object key:value pair")

    def _list(self) -> None:
        self._position += 1
        is_closed = self._accept_after_blanks("]")
        while not is_closed:
            self.value()
            is_closed = self._is_last_item("]", "after array element")

    def _is_last_item(self, end: str, where: str) -> bool:
        is_last = self._accept_after_blanks(end)
        if not is_last and not self._accept(","):
            self._fail(where)
        return is_last

    def _string(self) -> None:
        match = _STRING.match(self._text, self._position)
        assert match is not None
        self._position = match.end()
        if self._accept('"'):
            return
        if not self._accept("\\"):
            self._fail("in string literal")
        if not self._accept("u"):
            self._fail("in string escape code")
        while self._accept("0123456789abcdefABCDEF"):
            pass
        self._fail("in \\u hexadecimal character escape")

    def _literal(self, word: str) -> None:
        for char in word:
            if not self._accept(char):
                self._fail(f"in literal {word} (expecting '{char}')")

    def _number(self) -> None:
        match = _NUMBER.match(self._text, self._position)
        if match is None:
            self._position += 1
            self._fail("in numeric literal")
        self._position = match.end()
        if len(match[0]) > DIGITS_MAX:
            raise BadJson("number literal too long") from None
        has_exponent = "e" in match[0].lower()
        if not has_exponent and "." not in match[0] and self._accept("."):
            self._fail("after decimal point in numeric literal")
        if not has_exponent and self._accept("eE"):
            self._accept("+-")
            self._fail("in exponent of numeric literal")
