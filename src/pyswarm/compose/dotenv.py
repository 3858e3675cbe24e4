"""Reads files with variables for stack files (``.env``), as compose and shells do.

The ``compose`` dialect reads the files under ``env_file`` this way too. In the ``stack`` dialect,
quotes in those files are part of the value (:mod:`pyswarm.compose.envfiles`).
"""

from __future__ import annotations

import re
from collections import ChainMap
from collections.abc import Mapping

from pyswarm.compose.variables import Dialect, Variables
from pyswarm.document import Place
from pyswarm.document.reader import decode
from pyswarm.errors import InvalidArgument

_entry = re.compile(
    r"""[ \t]*(?:
        (?:export[ \t]+)?(?P<name>[A-Za-z_][A-Za-z0-9_.-]*)[ \t]*
        (?:=[ \t]*(?:
            '(?P<single>(?:[^'\\]|\\.)*)'
            | "(?P<double>(?:[^"\\]|\\.)*)"
            | (?P<plain>[^'"\s#][^\n]*|)
        ))?
    )?[ \t]*(?:\#[^\n]*)?(?:\n|\Z)""",
    re.DOTALL | re.VERBOSE,
)
_comment = re.compile(r"[ \t]+#.*")
_escape = re.compile(r"\\(.)", re.DOTALL)
_escaped = {"n": "\n", "r": "\r", "t": "\t", "$": "$$"}


def read_dotenv(data: str | bytes, file: str, env: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of a file's ``NAME=VALUE`` lines; a name alone has its value in ``env``.

    Values may be in quotes. ``$OTHER`` is replaced by ``env`` or a line above, except in single
    quotes. Raises :class:`~pyswarm.errors.InvalidArgument` with file and line.
    """
    return parse_dotenv(data, file, env, "stack")


def parse_dotenv(
    data: str | bytes, file: str, env: Mapping[str, str], dialect: Dialect
) -> dict[str, str]:
    """Do what :func:`read_dotenv` does, and substitute variables by the rules of ``dialect``."""
    text = decode(data, file).replace("\r\n", "\n")
    found: dict[str, str] = {}
    variables = Variables(ChainMap(dict(env), found), dialect)
    place, number = 0, 1
    while place < len(text):
        entry = _entry.match(text, place)
        if entry is None:
            hint = "write NAME=VALUE, or NAME='any text'"
            raise Place(None, file).refuse("this is not a variable", hint, line=number)
        try:
            value = _value(entry, variables)
        except InvalidArgument as error:
            hint = "use single quotes for a literal $"
            problem = f"{entry['name']}: {error.message}"
            raise Place(None, file).refuse(problem, hint, line=number) from None
        if value is not None:
            found[entry["name"]] = value
        elif entry["name"] in env:
            found[entry["name"]] = env[entry["name"]]
        number += text.count("\n", place, entry.end())
        place = entry.end()
    return found


def _value(entry: re.Match[str], variables: Variables) -> str | None:
    """Return the value after the ``=``; None without one."""
    single, double, plain = entry["single"], entry["double"], entry["plain"]
    if single is not None:
        return single.replace("\\'", "'")
    if double is not None:
        double = _escape.sub(lambda one: _escaped.get(one[1], one[1]), double)
        return variables.substitute(double, lambda *_: None)
    if plain is None:
        return None
    return variables.substitute(_comment.sub("", plain).rstrip(), lambda *_: None)
