"""Placement constraints: their syntax, and which nodes satisfy them.

Swarm's own forms are ``key == value`` and ``key != value``. A constraint is split at the first
``==`` or, without one, at the first ``!=``. Keys of the node itself (``node.id``, ``node.role``, …)
and all values ignore case; the name of a label after ``node.labels.`` or ``engine.labels.`` is
case-sensitive. A missing label compares as the empty string, so it satisfies every ``!=``. An
unknown key is accepted and matches no node, with either operator.

pyswarm adds further forms. ``in (a, b)`` accepts ``*`` as a wildcard, and both it and ``exists``
can be negated with ``not``. The operators ``<``, ``<=``, ``>`` and ``>=`` compare numbers and
versions. ``or`` joins whole comparisons. The key ``services`` stands for the other services with
tasks on the node. A :class:`Constraint` in one of these forms has a ``test`` or ``others``. A
constraint that Swarm accepts keeps Swarm's meaning: after ``==``, a ``*`` is a literal star.

If Swarm rejects a constraint too, the error has Swarm's message. Its hint marks the position and
gives the nearest valid form.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.model.caching import string_cache
from pyswarm.model.objects import Node
from pyswarm.scheduler.matching.values import (
    PARSED_MAX,
    ExistsTest,
    InNetworks,
    IPAddress as IPAddress,
    OneOf,
    OrderTest,
    ValueTest,
    covers,
    fold as fold,
    parse_ip as parse_ip,
    parse_version,
)
from pyswarm.scheduler.nearest import nearest

OPERATORS = ("==", "!=")
# Go's `\s` is ASCII only, and its `$` never matches before a newline: hence the set and fullmatch.
KEY_PATTERN = re.compile(r"[a-z_][a-z0-9\-_.]+", re.IGNORECASE)
VALUE_PATTERN = re.compile(r"[a-z0-9:\-_\t\n\f\r .*()?+\[\]\\^$|/]+", re.IGNORECASE)
NODE_LABELS = "node.labels."
ENGINE_LABELS = "engine.labels."
NODE_KEYS = ("node.id", "node.hostname", "node.ip")
"""Keys that identify single nodes: looked up in an index, not part of a node's class."""

CLASS_KEYS = ("node.role", "node.platform.os", "node.platform.arch")
NEIGHBOURS = "services"  # the key that stands for the other services with tasks on the node
EXISTS = ExistsTest()

PROPERTIES: dict[str, Callable[[Node], str]] = {
    "node.id": lambda node: node.id,
    "node.hostname": lambda node: node.hostname,
    "node.role": lambda node: str(node.role),
    "node.platform.os": lambda node: node.description.platform.os if node.description else "",
    "node.platform.arch": lambda node: (
        node.description.platform.architecture if node.description else ""
    ),
}


@attrs.frozen
class Neighbours:
    """The names of the other services with tasks on a node, as one service refers to them.

    ``active`` excludes tasks that are being shut down; ``present`` includes them until they end.
    """

    active: Sequence[str]
    present: Sequence[str]


@attrs.frozen
class Constraint:
    """One constraint. ``key`` is as written; ``label`` is the name of the label in it, if any.

    ``test`` replaces the comparison with ``value``; ``equal`` is False if the test must fail.
    ``others`` are the alternatives after ``or``.
    """

    key: str
    equal: bool
    value: str
    label: str = ""
    folded_key: str = ""
    folded_value: str = ""
    test: ValueTest | None = None
    others: tuple[Constraint, ...] = ()
    text: str = ""
    """The text of the whole constraint, if it uses a form that Swarm does not support."""

    @staticmethod
    def parse(text: str) -> Constraint:
        """Parse one constraint.

        Raises:
            InvalidArgument: the text is malformed; the hint has the position and the nearest valid
                form.
        """
        return _parse(text)

    @property
    def is_swarms(self) -> bool:
        """Whether Docker Swarm supports this form, with the same meaning."""
        return self.test is None and not self.others

    @property
    def advice(self) -> str:
        """A suggestion for a value with a ``*``, which ``==`` and ``!=`` compare literally: the
        form that treats it as a wildcard. It is empty for other constraints."""
        if not self.is_swarms or "*" not in self.value:
            return ""
        word = "in" if self.equal else "not in"
        return f" (as a pattern: {self.key} {word} ({self.value}))"

    @property
    def names_nodes(self) -> bool:
        """Whether it refers to the id, host name or address of single nodes."""
        return self.folded_key in NODE_KEYS or any(other.names_nodes for other in self.others)

    @property
    def names_neighbours(self) -> bool:
        """Whether it refers to services with tasks on the node."""
        return self.folded_key == NEIGHBOURS or any(other.names_neighbours for other in self.others)

    def matches(self, node: Node, neighbours: Neighbours | None = None) -> bool:
        """Return whether ``node`` satisfies the constraint.

        Without ``neighbours``, a constraint on neighbours counts as satisfied.
        """
        if self._holds(node, neighbours):
            return True
        return any(other.matches(node, neighbours) for other in self.others)

    def _holds(self, node: Node, neighbours: Neighbours | None) -> bool:
        """Return whether ``node`` satisfies the constraint without its alternatives."""
        test = self.test
        if test is None:
            if self.folded_key == "node.ip":
                return self.matches_address(parse_ip(node.addr))
            actual = self.actual(node)
            return actual is not None and (fold(actual) == self.folded_value) == self.equal
        if test is EXISTS:
            return self._is_present(node) == self.equal
        if self.folded_key == NEIGHBOURS:
            if neighbours is None:
                return True
            names = neighbours.active if self.equal else neighbours.present
            return any(map(test.holds, names)) == self.equal
        actual = self.actual(node)
        return actual is not None and test.holds(actual) == self.equal

    def _is_present(self, node: Node) -> bool:
        if self.folded_key == NODE_LABELS:
            return self.label in node.spec.labels
        if self.folded_key == ENGINE_LABELS:
            return node.description is not None and self.label in node.description.engine_labels
        return bool(self.actual(node))

    def matches_address(self, address: IPAddress | None) -> bool:
        """Return whether a node with this address satisfies this constraint on ``node.ip``."""
        # An invalid value gives None, so no node matches it, with either operator.
        return covers(self.value, address) == self.equal

    def actual(self, node: Node) -> str | None:
        """Return the value of ``node`` that the constraint compares; None if the key is unknown."""
        key, description = self.folded_key, node.description
        if key == NODE_LABELS:
            return node.spec.labels.get(self.label, "")
        if key == ENGINE_LABELS:
            return description.engine_labels.get(self.label, "") if description else ""
        if key == "node.role":
            return node.role.name  # in upper case, as Swarm compares it
        if key == "node.ip":
            return node.addr
        return PROPERTIES[key](node) if key in PROPERTIES else None

    def __str__(self) -> str:
        return self.text or f"{self.key}{'==' if self.equal else '!='}{self.value}"


# -- parsing

_COMPARISON = re.compile(
    r"\s*+([a-z_][a-z0-9\-_.]+)\s*+"
    r"(?:(==|!=|<=|>=|<|>)|(?<=\s)(not\s+)?(in|exists)\b)\s*+(|.*\S)\s*+",
    re.IGNORECASE | re.DOTALL,
)
"""A comparison: the key; a sign, or a word with or without "not" before it; and the rest."""

_OR = re.compile(r"\([^()]*\)|(?<!\s)(\s+or\s+)", re.IGNORECASE)
"""Group 1 is an "or" outside of lists."""

_AND = re.compile(r"(?<!\s)\s+and\s+|(?<!\s)\s*&&\s*", re.IGNORECASE)
_NO_OPERATOR = f"constraint expected one operator from {', '.join(OPERATORS)}"
_EXTENDED_SYNTAX = re.compile(r"[<>|&(]|\b(in|or|and|not|exists?)\b", re.IGNORECASE)
"""Characters and words that suggest a form that Swarm does not know."""

_ADVICE_CHARS_MAX = 500
"""Longer constraints are rejected without advice, which takes time quadratic in their length."""

_FORMS = "a constraint is KEY==VALUE, KEY!=VALUE, KEY in (A, B), KEY>=NUMBER or KEY exists"


@attrs.define
class _MalformedError(Exception):
    """A syntax error with its position. ``is_swarms`` is True if Swarm gives the same message."""

    message: str
    at: int
    is_swarms: bool = False


@string_cache(PARSED_MAX)
def _parse(text: str) -> Constraint:
    try:
        return _read(text)
    except _MalformedError as error:
        message, at, advice = error.message, error.at, _FORMS
        is_swarms = error.is_swarms
        is_long = len(text) > _ADVICE_CHARS_MAX
        conjuncts = [] if is_long else [part.strip() for part in _AND.split(text)]
        if len(conjuncts) > 1 and all(map(_is_valid_constraint, conjuncts)):
            advice = f"pass each constraint separately: {', '.join(map(repr, conjuncts))}"
            is_swarms = False
        elif not is_long and (form := nearest(text, _is_valid_constraint)):
            advice = f"did you mean {form}"
            is_swarms = is_swarms and (
                _EXTENDED_SYNTAX.search(text) is None or _read(form).is_swarms
            )
        if not is_swarms:  # Docker's clients show only the message
            message += f", at character {at + 1} of {text!r}: {advice}"
        raise InvalidArgument(
            message,
            hint=f"at the mark:\n  {text}\n  {' ' * at}^\n{advice}",
            details={"constraint": text, "at": at},
        ) from None


def _is_valid_constraint(text: str) -> bool:
    try:
        return _read(text).folded_key != ""
    except _MalformedError:
        return False


def _read(text: str) -> Constraint:
    """Parse a constraint. Raises ``_MalformedError``, to which :func:`_parse` adds advice."""
    separators = [match.span() for match in _OR.finditer(text) if match[1]]
    if not separators:
        return _read_one(text, 0)
    starts = [0, *(end for _, end in separators)]
    ends = [*(start for start, _ in separators), len(text)]
    parts = [text[start:end] for start, end in zip(starts, ends, strict=True)]
    if not all(_COMPARISON.fullmatch(part) for part in parts) and _is_swarm_syntax(text):
        return _read_one(text, 0)  # "or" is a word of the value
    alternatives = [_read_one(part, start) for part, start in zip(parts, starts, strict=True)]
    return attrs.evolve(alternatives[0], others=tuple(alternatives[1:]), text=text.strip())


def _is_swarm_syntax(text: str) -> bool:
    try:
        _read_comparison(text, 0)
    except _MalformedError:
        return False
    return True


def _read_one(part: str, start: int) -> Constraint:
    """Parse one comparison, which begins at ``start`` of the whole text."""
    match = _COMPARISON.fullmatch(part)
    if match is None or match[2] in OPERATORS:
        plain = _read_comparison(part, start)
        if plain.folded_key != NEIGHBOURS:
            return plain
        return attrs.evolve(plain, test=_one_of(plain, (plain.value,)), text=part.strip())
    key, sign, negated, word, rest = match.groups()
    at = start + match.start(5)
    constraint = attrs.evolve(_resolve(key, not negated, rest), text=part.strip())
    is_number = parse_version(rest) is not None
    if sign and not is_number and constraint.folded_key not in (NODE_LABELS, ENGINE_LABELS):
        raise _MalformedError(_NO_OPERATOR, at, is_swarms=True)
    if not constraint.folded_key:
        raise _MalformedError(f"unknown key {key!r}", start + match.start(1))
    if sign and not is_number:
        raise _MalformedError(f"{rest!r} is neither a number nor a version", at)
    if constraint.folded_key == NEIGHBOURS and (sign or word.lower() == "exists"):
        raise _MalformedError("services can be compared with ==, != and in", at)
    if sign:
        return attrs.evolve(constraint, test=OrderTest(sign, rest))
    if word.lower() == "exists":
        if rest:
            raise _MalformedError(f"nothing can follow 'exists', not {rest!r}", at)
        return attrs.evolve(constraint, test=EXISTS)
    return attrs.evolve(constraint, test=_one_of(constraint, tuple(_listed(rest, at))))


def _one_of(constraint: Constraint, values: tuple[str, ...]) -> ValueTest:
    return InNetworks(values) if constraint.folded_key == "node.ip" else OneOf(values)


def _listed(rest: str, at: int) -> Iterator[str]:
    """Yield the values of the list ``(a, b)``."""
    if not (rest.startswith("(") and rest.endswith(")")):
        raise _MalformedError("'in' takes a list in parentheses", at)
    at += 1
    for item in rest[1:-1].split(","):
        value = item.strip()
        if not VALUE_PATTERN.fullmatch(value) or "(" in value or ")" in value:
            bad = (
                at + len(item) - len(item.lstrip()) + _first_invalid_position(value, VALUE_PATTERN)
            )
            raise _MalformedError(f"value '{value}' is invalid", bad)
        yield value
        at += len(item) + 1


def _first_invalid_position(text: str, pattern: re.Pattern[str]) -> int:
    """Return the position of the first character that ``pattern`` does not allow."""
    match = pattern.match(text)
    return match.end() if match else 0


def _read_comparison(part: str, start: int) -> Constraint:
    """Parse a comparison of Swarm's language, or reject it with Swarm's message."""
    for operator in OPERATORS:
        at = part.find(operator)
        if at < 0:
            continue
        left, right = part[:at], part[at + len(operator) :]
        key, value = left.strip(), right.strip()
        if not KEY_PATTERN.fullmatch(key):
            bad = start + len(left) - len(left.lstrip()) + _first_invalid_position(key, KEY_PATTERN)
            raise _MalformedError(f"key '{key}' is invalid", bad, is_swarms=True)
        if not VALUE_PATTERN.fullmatch(value):
            begin = start + at + len(operator) + len(right) - len(right.lstrip())
            bad = begin + _first_invalid_position(value, VALUE_PATTERN)
            raise _MalformedError(f"value '{value}' is invalid", bad, is_swarms=True)
        return _resolve(key, operator == "==", value)
    single = part.find("=")
    at = start + (len(part) if single < 0 else single)
    raise _MalformedError(_NO_OPERATOR, at, is_swarms=True)


def _resolve(key: str, equal: bool, value: str) -> Constraint:
    """Determine which property of a node the key names."""
    for prefix in (NODE_LABELS, ENGINE_LABELS):
        if len(key) > len(prefix) and fold(key[: len(prefix)]) == prefix:
            return Constraint(key, equal, value, key[len(prefix) :], prefix, fold(value))
    folded = fold(key)
    known = folded if folded in (*NODE_KEYS, *CLASS_KEYS, NEIGHBOURS) else ""
    return Constraint(key, equal, value, "", known, fold(value))


def parse_all(texts: Sequence[str]) -> tuple[Constraint, ...] | None:
    """Parse several constraints. Returns None if any is malformed, which turns the constraint
    filter off, as in Swarm.

    A new service with a malformed constraint is rejected, so this happens only with specs that did
    not pass that validation.
    """
    try:
        return tuple(_parse(text) for text in texts)
    except InvalidArgument:
        return None
