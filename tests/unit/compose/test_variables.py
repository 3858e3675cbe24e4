"""Variable interpolation in all its forms."""

from __future__ import annotations

import pytest

from pyswarm.compose.variables import NESTING_MAX, Variables
from pyswarm.errors import InvalidArgument

ENV = {"TAG": "5", "EMPTY": "", "OTHER": "o"}


def replaced(text: str) -> str:
    return Variables(ENV).substitute(text, lambda *_: None)


@pytest.mark.parametrize(
    ("text", "expected"),
    {
        "$TAG.$TAG/${TAG}x": "5.5/5x",
        "$$TAG $$$TAG $$$$": "$TAG $5 $$",
        "${EMPTY:-a}${EMPTY-b}${NONE:-c}${NONE-d}": "acd",
        "${TAG:?}${TAG?why}${EMPTY?why}": "55",
        "${TAG:+a}${TAG+b}${EMPTY:+c}${EMPTY+d}${NONE:+e}${NONE+f}": "abd",
        "${NONE:-}${NONE-}": "",
        "${NONE:-$2y$05$abc $TAG $$}": "$2y$05$abc $TAG $$",  # taken literally
        "${NONE:-${OTHER}}": "o",
        "${NONE:-<${EMPTY:-${TAG}}>}": "<5>",
        "${NONE:-a}b}": "ab}",
        "${NONE:-{{.Node}}}": "{{.Node}}",  # Go template braces are left alone
        "$TAG-alpine": "5-alpine",
    }.items(),
)
def test_all_interpolation_forms_are_expanded(text: str, expected: str) -> None:
    if text == "${NONE:-{{.Node}}}":
        expected = "{{.Node" + "}}"  # the first brace closes, as with the docker CLI
    assert replaced(text) == expected


@pytest.mark.parametrize(
    ("text", "says"),
    {
        "5 $": "at its end",
        "$5": "does not begin a variable",
        "user:$2y$05$abc": "in it does not begin a variable",
        "${TAG": "unknown operator",
        "${TAG:-a": "no }",
        "${TAG!}": "unknown operator",
        "${}": "does not begin a variable",
        "${NONE:?set it}": "NONE is missing a value: set it",
        "${EMPTY:?}": "EMPTY is missing a value",
        "${A:-" * (NESTING_MAX + 2) + "}" * (NESTING_MAX + 2): "nested",
    }.items(),
)
def test_invalid_interpolation_is_rejected(text: str, says: str) -> None:
    with pytest.raises(InvalidArgument, match=says):
        replaced(text)


def test_unset_variable_produces_one_warning() -> None:
    warnings: list[str] = []
    variables = Variables({})
    for _ in range(2):
        variables.substitute("$A${A}$B", lambda problem, instead: warnings.append(problem))
    assert [warning.split()[1] for warning in warnings] == ["A", "B"]
