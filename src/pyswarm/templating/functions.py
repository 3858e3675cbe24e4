"""The functions that a template can call: Go's own, and Swarm's ``join``, ``upper`` and ``lower``.

Each function takes plain data and returns plain data, or raises :class:`TemplateFailure`; the
engine adds the position in the template. ``and`` and ``or`` do not evaluate all of their arguments,
so ``translate`` implements them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from urllib.parse import quote_plus

from pyswarm.errors import TemplateFailure
from pyswarm.templating.formats import sprintf
from pyswarm.templating.values import is_int, octets, show_nested, text_from, type_of

Function = Callable[..., object]

MANY = 1 << 30  # for functions without an upper limit of arguments


def text_of(value: object) -> str:
    if not isinstance(value, str):
        raise TemplateFailure(f"wrong type for value; expected string; got {type_of(value)}")
    return value


def number_of(value: object) -> int:
    if is_int(value):
        return value
    what = "nil" if value is None else f"type {type_of(value)}"
    raise TemplateFailure(f"cannot index slice/array with {what}")


def length(value: object) -> int:
    if isinstance(value, str):
        return len(octets(value))
    if isinstance(value, (Mapping, Sequence)):
        return len(value)
    raise TemplateFailure(
        "len of nil pointer" if value is None else f"len of type {type_of(value)}"
    )


def index(value: object, *keys: object) -> object:
    """Return x[1]["a"] for ``index x 1 "a"``. A key that a map lacks gives an empty value."""
    for key in keys:
        value = _indexed(value, key)
    return value


def _indexed(value: object, key: object) -> object:
    if value is None:
        raise TemplateFailure("index of untyped nil")
    if isinstance(value, Mapping):
        if not isinstance(key, str):
            raise TemplateFailure(f"value has type {type_of(key)}; should be string")
        return value.get(key, "" if type_of(value) == "map[string]string" else None)
    if isinstance(value, (str, Sequence)):
        row: Sequence[object] = octets(value) if isinstance(value, str) else value
        position = number_of(key)
        if not 0 <= position < len(row):
            raise TemplateFailure(f"index out of range: {position}")
        return row[position]
    raise TemplateFailure(f"can't index item of type {type_of(value)}")


def slice_value(value: object, *bounds: object) -> object:
    """Return x[1:2] for ``slice x 1 2``."""
    if value is None:
        raise TemplateFailure("slice of untyped nil")
    if not isinstance(value, (str, Sequence)):
        raise TemplateFailure(f"can't slice item of type {type_of(value)}")
    if isinstance(value, str) and len(bounds) > 2:
        raise TemplateFailure("cannot 3-index slice a string")
    if len(bounds) > 3:
        raise TemplateFailure(f"too many slice indexes: {len(bounds)}")
    row: Sequence[object] = octets(value) if isinstance(value, str) else value
    numbers = [number_of(bound) for bound in bounds]
    for number in numbers:
        if not 0 <= number <= len(row):
            raise TemplateFailure(f"index out of range: {number}")
    start, end = (*numbers, *(0, len(row))[len(numbers) :])[:2]
    if start > end:
        raise TemplateFailure(f"invalid slice index: {start} > {end}")
    part = row[start:end]
    return text_from(part) if isinstance(part, bytes) else part


def _comparable_type(value: object) -> str:
    kind = type_of(value)
    if kind not in ("bool", "int", "float64", "string"):
        raise TemplateFailure("invalid type for comparison")
    return kind


def equal(first: object, *others: object) -> bool:
    if not others:
        raise TemplateFailure("missing argument for comparison")
    if first is None or None in others:
        return any(first is other for other in others)
    kind = _comparable_type(first)
    for other in others:
        if _comparable_type(other) != kind:
            raise TemplateFailure("incompatible types for comparison")
        if first == other:
            return True
    return False


def less(first: object, second: object) -> bool:
    kind = _comparable_type(first)
    if kind != _comparable_type(second):
        raise TemplateFailure("incompatible types for comparison")
    if kind == "bool":
        raise TemplateFailure("invalid type for comparison")
    return bool(first < second)  # type: ignore[operator]


def sprint(*values: object) -> str:
    """Implement ``print``, which adds a space between two values if neither is a string."""
    parts: list[str] = []
    for number, value in enumerate(values):
        if number and not isinstance(value, str) and not isinstance(values[number - 1], str):
            parts.append(" ")
        parts.append(show_nested(value))
    return "".join(parts)


def sprintln(*values: object) -> str:
    return " ".join(map(show_nested, values)) + "\n"


def formatted(form: object, *values: object) -> str:
    return sprintf(text_of(form), values)


def join(separator: object, *parts: object) -> str:
    """Implement Swarm's ``join``: the first argument separates the others."""
    return text_of(separator).join(map(text_of, parts))


_HTML = {"\0": "\ufffd", '"': "&#34;", "'": "&#39;", "&": "&amp;", "<": "&lt;", ">": "&gt;"}
_JS = {"\\": "\\\\", "'": "\\'", '"': '\\"', "<": "\\u003C", ">": "\\u003E", "&": "\\u0026"}
_JS |= {"=": "\\u003D"} | {chr(n): f"\\u{n:04X}" for n in range(32)}


def escaper(table: dict[str, str]) -> Function:
    """Create a function that prints its arguments with some characters replaced."""
    codes = str.maketrans(table)
    return lambda *values: sprint(*values).translate(codes)


BUILTINS: Mapping[str, tuple[Function, int, int]] = {
    "not": (lambda value: not value, 1, 1),
    "len": (length, 1, 1),
    "index": (index, 1, MANY),
    "slice": (slice_value, 1, MANY),
    "print": (sprint, 0, MANY),
    "printf": (formatted, 1, MANY),
    "println": (sprintln, 0, MANY),
    "html": (escaper(_HTML), 0, MANY),
    "js": (escaper(_JS), 0, MANY),
    "urlquery": (lambda *values: quote_plus(octets(sprint(*values)), safe=""), 0, MANY),
    "eq": (equal, 1, MANY),
    "ne": (lambda first, second: not equal(first, second), 2, 2),
    "lt": (less, 2, 2),
    "le": (lambda first, second: less(first, second) or equal(first, second), 2, 2),
    "gt": (lambda first, second: not less(first, second) and not equal(first, second), 2, 2),
    "ge": (lambda first, second: not less(first, second), 2, 2),
    "join": (join, 1, MANY),
    "upper": (lambda text: text_of(text).upper(), 1, 1),
    "lower": (lambda text: text_of(text).lower(), 1, 1),
}
"""Maps each name to its function, with its minimum and maximum number of arguments."""

LAZY = ("and", "or")
