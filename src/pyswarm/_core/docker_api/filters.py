"""The query parameter ``filters`` of a list: a JSON object from a filter's name to its values.

The form is ``{"name": ["a", "b"]}``, or ``{"name": {"a": true}}`` from older clients. An object
must match at least one value of every filter, and all values of the ``label`` filter.
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, TypeAlias, TypeVar

from pyswarm._core.docker_api import gojson
from pyswarm._core.docker_api.bodies import BOOL, STRING, List, Map, WrongType
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.messages import HttpRequest
from pyswarm._core.docker_api.versions import is_legacy_version

T = TypeVar("T")
Filters: TypeAlias = Mapping[str, tuple[str, ...]]

_AS_LISTS = Map(List(STRING))
_AS_FLAGS = Map(Map(BOOL))


def filters_of(
    request: HttpRequest, accepted: Collection[str] | None, *, malformed: int = 500
) -> Filters:
    """Parse the filters of a request. Raises ``Refused`` (400) for a filter that is not in
    ``accepted``. If ``accepted`` is None, any filter is allowed.

    ``malformed`` is the status that API 1.41 has for a malformed parameter: 500 except for
    services.
    """
    text = request.param("filters")
    if not text:
        return {}
    is_legacy = is_legacy_version(request.version)
    try:
        parsed = _parse_filters(gojson.parse_whole(text.encode("utf-8", "replace")))
    except (gojson.BadJson, WrongType) as problem:
        raise (
            Refused(malformed, str(problem)) if is_legacy else Refused(400, "invalid filter")
        ) from None
    for name in parsed:
        if accepted is not None and name not in accepted:
            raise Refused(400, f"{'Invalid' if is_legacy else 'invalid'} filter '{name}'")
    return parsed


def _parse_filters(value: Any) -> dict[str, tuple[str, ...]]:
    """Parse the filters in either form. One request cannot mix the two."""
    if value is None:
        return {}
    try:
        parsed = _AS_LISTS.convert(value, "")
    except WrongType:
        parsed = _AS_FLAGS.convert(value, "")
    return {name: tuple(word or "" for word in words) for name, words in parsed.items()}


def matches_all(
    obj: T, filters: Filters, predicates: Mapping[str, Callable[[T, str], bool]]
) -> bool:
    """Whether an object matches a value of each filter that has a predicate and any values."""
    return all(
        any(predicates[name](obj, value) for value in values)
        for name, values in filters.items()
        if values and name in predicates
    )


def has_labels(labels: Mapping[str, str], wanted: Sequence[str]) -> bool:
    """Whether the labels match every ``key`` or ``key=value``."""
    for label in wanted:
        key, equals, value = label.partition("=")
        if key not in labels or (equals and labels[key] != value):
            return False
    return True


# -- regular expressions

# A client must not be able to block the node with a pattern. Docker uses Go's expressions, which
# take linear time. Python's may take exponential time, so only a few repetitions are allowed, and
# none of a group.
PATTERN_LENGTH_MAX = 256
REPETITIONS_MAX = 3  # names are shorter than 200 characters, so this allows some million steps
_REPETITION = re.compile(r"(?<!\\)[*+?{]")


def matches_pattern(pattern: str, text: str) -> bool:
    """Whether the pattern equals the text or is found in it. Raises ``Refused`` for a pattern that
    is malformed or too complex."""
    return pattern in text or _compile_pattern(pattern).search(text) is not None


def _compile_pattern(pattern: str) -> re.Pattern[str]:
    repetitions = len(_REPETITION.findall(pattern))
    is_complex = repetitions > REPETITIONS_MAX or (repetitions and "(" in pattern)
    if len(pattern) > PATTERN_LENGTH_MAX or is_complex:
        raise Refused(400, f"the pattern is too complex: {pattern[:PATTERN_LENGTH_MAX]}")
    try:
        return re.compile(pattern)
    except re.error as problem:
        raise Refused(400, f"error parsing regexp: {problem.msg}: `{pattern}`") from None


# -- other query parameters


def is_true(text: str) -> bool:
    """Parse a flag as leniently as Docker."""
    return text.strip().lower() not in ("", "0", "no", "false", "none")


_BOOLS = {
    **dict.fromkeys(("1", "t", "T", "TRUE", "true", "True"), True),
    **dict.fromkeys(("0", "f", "F", "FALSE", "false", "False"), False),
}


def strict_bool(text: str) -> bool | None:
    """Parse a flag as strictly as Go; None if it is malformed."""
    return _BOOLS.get(text)


UINT64_MAX = 2**64 - 1


def version_of(request: HttpRequest, kind: str) -> int:
    """Parse the ``version`` of an update. Raises ``Refused`` (400) unless it is an unsigned
    integer.

    ``kind`` appears in the message: ``invalid service version 'x': …``.
    """
    text = request.param("version")
    problem = ""
    if not (text.isascii() and text.isdigit()):
        problem = "invalid syntax"
    elif len(text) > 20 or int(text) > UINT64_MAX:
        problem = "value out of range"
    if not problem:
        return int(text)
    if kind in ("secret", "config"):
        raise Refused(400, f"invalid {kind} version")
    reason = f'strconv.ParseUint: parsing "{text}": {problem}'
    raise Refused(400, f"invalid {kind} version '{text}': {reason}")
