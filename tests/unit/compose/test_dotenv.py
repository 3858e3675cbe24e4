"""Parsing ``.env`` files that provide variables for stack files."""

from __future__ import annotations

import pytest

from pyswarm.compose import read_dotenv
from pyswarm.errors import InvalidArgument


@pytest.mark.parametrize(
    ("line", "value"),
    {
        "A=b": "b",
        "  export A = b c ": "b c",
        "A=": "",
        "A= # nothing": "",
        "A=b # comment": "b",
        "A=b#c": "b#c",
        "A=#fff": "#fff",
        "A: b": "b",
        r'A="C:\Users\x ^\d+"': r"C:\Users\x ^\d+",
        "A='b # $X' # comment": "b # $X",
        r"A='it\'s \n'": r"it's \n",
        r'A="a\tb \"c\" \$X \\"': 'a\tb "c" $X \\',
        "A='two\nlines'": "two\nlines",
        "A=$SHELL-${BEFORE}${NONE:-x}": "sh-1x",
        'A="$SHELL $$"': "sh $",
        "A=https://a.b/?c=d&e": "https://a.b/?c=d&e",
        "A": "from shell",
    }.items(),
)
def test_dotenv_values_are_parsed(line: str, value: str) -> None:
    text = f"\ufeff# first\r\n\r\nBEFORE=1\r\n{line}\r\nAFTER=2"
    env = {"SHELL": "sh", "A": "from shell"}
    assert read_dotenv(text.encode(), ".env", env) == {"BEFORE": "1", "A": value, "AFTER": "2"}


@pytest.mark.parametrize("line", ["A B=c", "=c", "A='b", 'A="b', "A='b'c", "A=$5", "A b"])
def test_invalid_line_is_reported_by_number_without_its_content(line: str) -> None:
    with pytest.raises(InvalidArgument, match=r"^\.env:3: ") as refused:
        read_dotenv(f"A='1\n2'\n{line}\nC=d", ".env", {})
    assert line not in str(refused.value)


def test_lines_may_end_with_a_carriage_return_alone() -> None:
    assert read_dotenv("A=1\rB=2\r", ".env", {}) == {"A": "1", "B": "2"}
