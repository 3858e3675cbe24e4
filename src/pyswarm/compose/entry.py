"""A value of a stack file, with variable substitution and error collection.

An :class:`Entry` is a :class:`~pyswarm._base.document.Place` (a value with its file, line and path)
that lets parsing continue after an error, so that all errors are reported at once.
:class:`Diagnostics` collects the warnings and the errors in the files, which are called *mistakes*.
The attributes and parameters named ``notes`` refer to a ``Diagnostics``.
"""

from __future__ import annotations

import copy
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from enum import IntEnum
from functools import partial
from itertools import count, islice
from typing import Any, TypeVar

from pyswarm._base.document import MappingNode, Place, ScalarNode, SequenceNode
from pyswarm._base.spelling import closest_match
from pyswarm.compose.variables import Dialect, Variables
from pyswarm.errors import InvalidArgument
from pyswarm.model.strings import printable_lines

T = TypeVar("T")

MISTAKES_MAX = 100  # the most mistakes that are reported; more usually have one cause
COMPARED_MAX = 500  # the most known names that are searched for a spelling suggestion
FILES_MAX = 2000  # the most files that ``include`` and ``extends`` may read for one stack
HINTED_KEYS_MAX = 12  # the most known keys that a hint lists
OWN_PREFIX = "x-pyswarm-"
"""pyswarm treats a key with this prefix like the key without the prefix, whereas the docker CLI
skips it."""
RESET = "!reset"
REPLACING = ("!override", RESET)
"""Compose's tags for a value that discards the value from an earlier file. A value with the tag
``RESET`` is not read either."""


class Severity(IntEnum):
    """How much a warning matters. Warnings are listed in this order."""

    SERIOUS = 0
    """The stack is less secure than the file says, or its tasks get different data than the file
    says."""
    NORMAL = 1
    HARMLESS = 2
    """An ignored key that changes nothing. All warnings of this severity are reported in one
    line."""


class Diagnostics:
    """The mistakes and warnings of a stack's files, and the variables that their values may use."""

    def __init__(self, env: Mapping[str, str], dialect: Dialect = "stack") -> None:
        self.dialect: Dialect = dialect
        self.variables: Variables = Variables(env, dialect)
        self.mistakes: dict[tuple[Any, ...], InvalidArgument] = {}  # the first error per location
        self.refusals: int = 0  # the number of errors, including repeats through YAML anchors
        self.substituted: dict[tuple[Any, ...], Entry] = {}  # values with variables, by location
        self._files = count(1)
        self._warnings: dict[tuple[Any, ...], tuple[Severity, InvalidArgument]] = {}

    @property
    def warnings(self) -> tuple[str, ...]:
        """The warnings, one line each, starting with the serious warnings."""
        lines, harmless = [], Counter[str]()
        for severity, error in sorted(self._warnings.values(), key=lambda warning: warning[0]):
            if severity is Severity.HARMLESS:
                harmless[_place(error)[2]] += 1
            else:
                lines.append(f"{error.message}; {error.hint}" if error.hint else error.message)
        if harmless:
            keys = ", ".join(f"{key} ({times})" for key, times in harmless.items())
            lines.append(f"these keys have no effect in a swarm, and are ignored: {keys}")
        return tuple(lines)

    @property
    def env(self) -> Mapping[str, str]:
        """The variables that the files can use."""
        return self.variables.env

    def with_variables(self, variables: Variables) -> Diagnostics:
        """Return a copy that shares these mistakes and warnings, but uses ``variables``."""
        other = copy.copy(self)
        other.variables = variables
        return other

    def count_file(self, entry: Entry) -> None:
        """Count a file that another file refers to, and raise an error above ``FILES_MAX``. The
        limit is needed because each level of ``include`` can double the number of files."""
        if next(self._files) > FILES_MAX:
            raise entry.refuse(f"'include' and 'extends' name more than {FILES_MAX} files")

    def mistake(self, error: InvalidArgument) -> None:
        """Collect an error that already has its location (file, line and path)."""
        self.refusals += 1
        self.mistakes.setdefault(_place(error), error)

    def warn(self, error: InvalidArgument, problem: str, severity: Severity) -> None:
        """Collect a warning."""
        self._warnings.setdefault((*_place(error), problem), (severity, error))

    def check(self, files: Sequence[str]) -> None:
        """Raise all mistakes as one :class:`~pyswarm.errors.InvalidArgument`, with one line for
        each mistake."""
        if not self.mistakes:
            return
        order = {file: number for number, file in enumerate(files)}
        errors = sorted(
            self.mistakes.values(),
            key=lambda e: (order.get(e.details["file"], len(order)), e.details.get("line", 0)),
        )
        lines = [f"{e.message} ({e.hint})" if e.hint else e.message for e in errors[:MISTAKES_MAX]]
        if len(errors) > MISTAKES_MAX:
            lines.append(f"… and {len(errors) - MISTAKES_MAX} more")
        mistakes = [{**e.details, "message": e.message, "hint": e.hint} for e in errors]
        details = {"mistakes": mistakes[:MISTAKES_MAX], "warnings": list(self.warnings)}
        raise InvalidArgument(printable_lines(lines), details=details)


def _place(error: InvalidArgument) -> tuple[Any, ...]:
    """Return the file, line and last key of an error. Errors are deduplicated by this key, so that
    a value under a YAML anchor is reported only once."""
    details = error.details
    return details["file"], details.get("line"), details["at"].rpartition(".")[2]


class Entry(Place):
    """A value with its file, line and path, and the :class:`Diagnostics` of its stack
    (``notes``)."""

    __slots__ = ("notes",)

    value: Any

    def __init__(self, value: Any, file: str, path: str, notes: Diagnostics) -> None:
        super().__init__(value, file, path)
        self.notes: Diagnostics = notes
        if value.__class__ is ScalarNode and "$" in value:
            self._substitute()

    def _substitute(self) -> None:
        node = self.value
        try:
            text = self.notes.variables.substitute(
                node, partial(self.warn, severity=Severity.SERIOUS)
            )
        except InvalidArgument as error:
            self.notes.mistake(self.refuse(error.message, error.hint))
            return
        self.notes.substituted[node.file, node.line, node.column] = self
        if text != node:
            self.value = ScalarNode(text)
            self.value.file, self.value.line, self.value.column = node.file, node.line, node.column
            self.value.plain = False  # a string, even if it looks like a number

    def _child(self, step: str, value: Any) -> Entry:
        path = f"{self.path}{step}" if self.path else step.lstrip(".")
        return Entry(value, self.file, path, self.notes)

    def at(self, key: str) -> Entry:
        """Return the value under a key of this entry's mapping."""
        return self._child(f".{key}", self.value[key])

    def warn(self, problem: str, instead: str = "", severity: Severity = Severity.NORMAL) -> None:
        """Warn about this entry's value; ``instead`` says what to do."""
        self.notes.warn(self.refuse(problem, instead), problem, severity)

    def attempt(self, read: Callable[[Entry], T]) -> T | None:
        """Return the value as ``read`` parses it, or None after a mistake."""
        try:
            return read(self)
        except InvalidArgument as error:
            self.note(error)
            return None

    @contextmanager
    def collecting_errors(self) -> Iterator[None]:
        """Collect an error that is raised within the block. An error without a location gets this
        entry's location."""
        try:
            yield
        except InvalidArgument as error:
            self.note(error)

    def note(self, error: InvalidArgument) -> None:
        """Collect an error. An error without a location gets this entry's location."""
        has_place = "file" in error.details and "at" in error.details
        self.notes.mistake(error if has_place else self.refuse(error.message, error.hint))

    def fields(
        self, readers: Mapping[str, Callable[[Any], Any]], required: str = ""
    ) -> dict[str, Any]:
        """Parse each value of this mapping with the reader for its key, and return the results by
        key. Unknown keys are collected as mistakes, except for users' extension keys, which begin
        with ``x-``. If the key ``required`` has no value, an error is raised."""
        if self.value.__class__ is not MappingNode:
            raise self.wrong("a mapping")
        values = {}
        for key, value in self.value.items():
            name = key.removeprefix(OWN_PREFIX)
            read = readers.get(name)
            if read is None:
                if not key.startswith("x-"):
                    self._note_unknown(key, readers)
                continue
            if _is_reset(value):
                continue
            entry = self._child(f".{key}", value)
            if not entry.is_null:
                raw = entry.attempt(read)
                if raw is not None:
                    values[str(name)] = raw
        if required and required not in values:
            raise self.refuse(f"{required!r} is missing")
        return values

    def nearest(self, name: str, known: Iterable[str]) -> str:
        """Return the known name that is most similar to ``name``, or "". The search is slow, so it
        is only done for the first ``MISTAKES_MAX`` mistakes."""
        if self.notes.refusals >= MISTAKES_MAX:
            return ""
        near = closest_match(name.lower(), islice(known, COMPARED_MAX))
        return near[0] if near else ""

    def _note_unknown(self, key: ScalarNode, known: Mapping[str, Any]) -> None:
        near = self.nearest(key, known)
        problem = "unknown key" + (f", did you mean {near!r}?" if near else "")
        hint = "" if near or len(known) > HINTED_KEYS_MAX else f"known: {', '.join(known)}"
        inner = self.value[key]
        if inner.__class__ is MappingNode and "image" in inner:
            hint = "is this a service? Indent it under 'services:' like the others"
            problem = "unknown key"
        location = Place(key, self.file, f"{self.path}.{key}" if self.path else str(key))
        self.notes.mistake(location.refuse(problem, hint))

    def entries(self) -> list[Entry]:
        """Return the elements of this entry's list."""
        if self.value.__class__ is not SequenceNode:
            raise self.wrong("a list")
        return [self._child(f"[{index}]", value) for index, value in enumerate(self.value)]

    def each(self, read: Callable[[Entry], T]) -> tuple[T, ...]:
        """Parse the elements of this entry's list, and leave out those with a mistake."""
        results = (item.attempt(read) for item in self.entries())
        return tuple(result for result in results if result is not None)

    def named(self) -> dict[str, Entry]:
        """Return the values of this entry's mapping, whose keys are names that the user chose."""
        if self.value.__class__ is not MappingNode:
            raise self.wrong("a mapping")
        return {
            str(key): self._child(f".{key}", value)
            for key, value in self.value.items()
            if not _is_reset(value)
        }


def _is_reset(node: Any) -> bool:
    return getattr(node, "tag", "") == RESET
