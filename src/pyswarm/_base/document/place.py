"""Reads documents: converts each value to the expected type, and reports errors with their
location.

A :class:`Place` is a value with its path. The value is a node of a file, or plain data, which has
no line numbers. A string is taken as it is in the file: ``01`` stays ``01``. ``fields`` reads a
mapping with a table that maps keys to the functions that read their values.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar, cast

from pyswarm._base.document.composer import refusal
from pyswarm._base.document.nodes import OLD_OCTAL, ScalarNode
from pyswarm._base.exports import exported_by
from pyswarm._base.hints import keyword_hint
from pyswarm._base.spelling import closest_match
from pyswarm.errors import InvalidArgument, shown

T = TypeVar("T")

INTEGER_DIGITS_MAX = 19
FLAGS = {
    **dict.fromkeys(("true", "yes", "on", "y"), True),
    **dict.fromkeys(("false", "no", "off", "n"), False),
}


@exported_by("pyswarm.compose")
class Place:
    """A value of a document, with its file and path."""

    __slots__ = ("file", "path", "value")

    def __init__(self, value: object, file: str, path: str = "") -> None:
        self.value: object = value
        self.file: str = file
        self.path: str = path

    @property
    def plain(self) -> object:
        """The value as plain data; for a node of a file, its text."""
        return str(self.value) if isinstance(self.value, ScalarNode) else self.value

    @property
    def is_null(self) -> bool:
        """Whether there is no value: ``key:``, ``~`` or ``null``."""
        value = self.value
        return value is None or (isinstance(value, ScalarNode) and value.is_null)

    def refuse(self, problem: str, hint: str = "", *, line: int = 0) -> InvalidArgument:
        """Return the error for this value, or for another ``line`` of the file."""
        line = line or getattr(self.value, "line", 0)
        file = getattr(self.value, "file", self.file)
        return refusal(file, line, problem, hint, self.path)

    def wrong(self, expected: str) -> InvalidArgument:
        """Return the error for a value of the wrong type."""
        if self.value is None:
            return self.refuse(f"the value is missing, expected {expected}")
        return self.refuse(f"{shown(self.value)} is not {expected}")

    def at(self, key: str) -> Place:
        """Return the value under a key of this mapping."""
        return self._child(f".{key}", cast("Mapping[str, object]", self.value)[key])

    def _child(self, step: str, value: object) -> Place:
        return Place(value, self.file, f"{self.path}{step}" if self.path else step.lstrip("."))

    def fields(self, readers: Mapping[str, Callable[[Place], T]]) -> dict[str, T]:
        """Read each value of this mapping with the function for its key in ``readers``. A key that
        is not in ``readers`` is an error."""
        if not isinstance(self.value, Mapping):
            raise self.wrong("a mapping")
        for key in self.value:
            if key not in readers:
                raise self._unknown(key, readers)
        places = {str(key): self.at(key) for key in self.value}
        # A null, such as "key:" without a value, counts as a missing field.
        return {key: readers[key](place) for key, place in places.items() if not place.is_null}

    def _unknown(self, key: object, known: Mapping[str, object]) -> InvalidArgument:
        near = closest_match(str(key).lower(), known) if isinstance(key, str) else []
        problem = f"unknown field {shown(key)}" + "".join(f", did you mean {n!r}?" for n in near)
        if counterpart := keyword_hint("", str(key), known):
            problem = f"unknown field {shown(key)}. {counterpart}"
        return self.refuse(problem, f"known: {', '.join(known)}", line=getattr(key, "line", 0))

    def items(self) -> list[Place]:
        """Return the elements of this list."""
        if not isinstance(self.value, Sequence) or isinstance(self.value, str | bytes):
            raise self.wrong("a list")
        return [self._child(f"[{index}]", value) for index, value in enumerate(self.value)]

    def pairs(self) -> dict[str, Place]:
        """Return the values of this mapping by key. Any non-empty string is accepted as a key."""
        if not isinstance(self.value, Mapping):
            raise self.wrong("a mapping")
        for key in self.value:
            if not isinstance(key, str) or not key:
                raise self.refuse(f"key {shown(key)} is not a string", line=getattr(key, "line", 0))
        return {str(key): self.at(key) for key in self.value}

    def text(self) -> str:
        """Return the text of this value, even if it looks like a number; it must not be empty."""
        value = self.value
        if isinstance(value, str) and not value:
            raise self.refuse("the value must not be empty")
        if isinstance(value, bool):
            return str(value).lower()
        is_text = isinstance(value, str) or (isinstance(value, int) and abs(value) < 1 << 64)
        if not is_text or self.is_null:
            raise self.wrong("a string")
        return str(value)

    def texts(self) -> tuple[str, ...]:
        """Return a list of strings."""
        return tuple(place.text() for place in self.items())

    def labels(self) -> dict[str, str]:
        """Read a mapping of strings. The values may be empty."""
        pairs = self.pairs().items()
        return {key: "" if at.is_null or at.value == "" else at.text() for key, at in pairs}

    def word(self, *words: str) -> str:
        """Return one of these words, ignoring case."""
        lowered = self.text().strip().lower()
        if lowered not in words:
            raise self.wrong(f"one of {', '.join(words)}")
        return lowered

    def flag(self) -> bool:
        """Return a boolean; YAML 1.1's words such as ``yes`` and ``off`` are accepted, as in
        Docker."""
        word = str(self.value).lower()
        if word not in FLAGS:
            raise self.wrong("true or false")
        return FLAGS[word]

    def number(self, most: int) -> int:
        """Return an integer from 0 to ``most``."""
        value = self.value.value if isinstance(self.value, ScalarNode) else self.value
        if isinstance(value, str) and value.isdecimal() and len(value) <= INTEGER_DIGITS_MAX:
            value = int(value)
        if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= most:
            raise self.wrong(f"a whole number from 0 to {most}")
        check_not_octal(self)
        if value != int(value):
            raise self.wrong("a whole number")
        return int(value)

    def parse(self, parse: Callable[[object], T]) -> T:
        """Convert :attr:`plain` by ``parse``, and add this value's location to the errors that it
        raises."""
        try:
            return parse(self.plain)
        except InvalidArgument as error:
            raise self.refuse(error.message, error.hint) from None


def check_not_octal(place: Place) -> None:
    """Refuse a number such as ``010``, which YAML 1.1 and 1.2 read differently."""
    text = str(place.value)
    if OLD_OCTAL.fullmatch(text) and int(text, 8) != int(text):
        raise place.refuse(
            f"{text} is ambiguous: {int(text)} in decimal, or {int(text, 8)} in octal",
            "remove the leading zero",
        )
