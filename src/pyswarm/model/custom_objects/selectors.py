"""Label selectors in the syntax of Kubernetes, such as ``team in (shop,mail),stage!=test``."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from pyswarm.errors import InvalidArgument, shown

_KEY, _VALUE = r"(?P<key>[^\s=!<>(),]++)", r"[^\s=!<>(),]*+"
_FORMS = (
    re.compile(rf"(?P<operator>!?)\s*+{_KEY}(?P<values>)"),
    re.compile(rf"{_KEY}\s*+(?P<operator>[=!]?=)\s*+(?P<values>{_VALUE})"),
    re.compile(rf"{_KEY}\s*+(?P<operator>[<>])\s*+(?P<values>[0-9]{{1,19}})"),
    re.compile(rf"{_KEY}\s++(?P<operator>in|notin)\s*+\((?P<values>[^()'\"]++)\)"),
)
_PLAIN = re.compile(rf"{_KEY}(={_VALUE})?")
_TERM = re.compile(r"(?:\([^()]*+\)|[^,])++")
_OPERATOR = re.compile(r"[^=]*?(\s(not)?in\s*+[(\[]|[!<>]=)", re.IGNORECASE)
_INTEGER = re.compile(r"-?[0-9]{1,19}")


class Requirement(NamedTuple):
    """One of the conditions of a selector, which must all hold."""

    key: str
    operator: str
    values: tuple[str, ...]

    def is_met_by(self, labels: Mapping[str, str]) -> bool:
        """Return whether the condition holds. A missing label meets only the negations."""
        if (value := labels.get(self.key)) is None:
            return self.operator in ("!", "!=", "notin")
        if self.operator in ("", "!"):
            return not self.operator
        if self.operator in ("<", ">"):
            excess = int(value) - int(self.values[0]) if _INTEGER.fullmatch(value) else 0
            return excess < 0 if self.operator == "<" else excess > 0
        return (value in self.values) != (self.operator in ("!=", "notin"))


def parse_selector(text: str) -> tuple[Requirement, ...]:
    """Return the conditions of a selector, or none if ``text`` is only ``KEY`` or ``KEY=VALUE``.
    Raises ``InvalidArgument`` for a selector with a mistake."""
    if _PLAIN.fullmatch(text):
        return ()
    requirements = []
    for term in map(str.strip, _TERM.findall(text)):
        if match := next(filter(None, (form.fullmatch(term) for form in _FORMS)), None):
            values = tuple(map(str.strip, match["values"].split(",")))
            requirements.append(Requirement(match["key"], match["operator"], values))
        elif _OPERATOR.match(term):
            raise InvalidArgument(
                f"the label selector {shown(text)} has an invalid condition: {shown(term)}",
                hint='write it like "team in (shop,mail),stage!=test", or pass a mapping of labels',
            )
        else:
            return ()  # labels may have any text here, unlike in Kubernetes
    return tuple(requirements)
