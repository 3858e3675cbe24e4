"""Reads files with variables for stack files (``.env``), as ``docker compose`` does.

The ``compose`` dialect reads the files under ``env_file`` this way too. In the ``stack`` dialect,
quotes in those files are part of the value (:mod:`pyswarm.compose.envfiles`).
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from types import MappingProxyType

from pyswarm._base.document import Place
from pyswarm._base.document.reader import decode
from pyswarm.compose.variables import Dialect, Variables, layered
from pyswarm.errors import InvalidArgument
from pyswarm.model.keywords.commands import LazyVariables

# The next entry may follow a closing quote on the same line.
_entry = re.compile(
    r"""\s+ | \#[^\n]* | (?:export[^\S\n]+(?=[\w.\[\]-]))?(?P<name>[\w.\[\]-]++)[^\S\n]*+(?:
        [=:](?:
            [^\S\n]*+'(?P<single>(?:[^'\\]|\\.)*+)'
            | [^\S\n]*+"(?P<double>(?:[^"\\]|\\.)*+)"
            | (?![^\S\n]*+['"])(?P<plain>[^\n]*)
        )
        | (?=[\n\#]|\Z)
    )""",
    re.DOTALL | re.VERBOSE,
)
_comment = re.compile(r"[ \t]#.*")
_malformed = re.compile(r"^\$\{\w+")
_escape = re.compile(r"\\(0[0-9]{0,3}|.)", re.DOTALL)
_octal = re.compile(r"[0-3][0-7]{2}")
_escaped = dict(zip('abfnrtv"\\', '\a\b\f\n\r\t\v"\\', strict=True)) | {"$": "$$"}


def read_dotenv(data: str | bytes, file: str, env: Mapping[str, str]) -> dict[str, str]:
    """Return the variables of a file's ``NAME=VALUE`` lines. A line with only a name takes its
    value from ``env``.

    Values may be in quotes. ``$OTHER`` is replaced by that variable's value from ``env`` or from an
    earlier line, except in single quotes. Raises :class:`~pyswarm.errors.InvalidArgument` with file
    and line.
    """
    return parse_dotenv(data, file, LazyVariables(env), "stack")


def parse_dotenv(
    data: str | bytes,
    file: str,
    env: Mapping[str, str],
    dialect: Dialect,
    earlier: Mapping[str, str] = MappingProxyType({}),
) -> dict[str, str]:
    """Like :func:`read_dotenv`, but with the rules of ``dialect``. Values can also refer to the
    variables in ``earlier``, which come from earlier files, unless ``env`` or this file sets
    them."""
    text = decode_lines(data, file)
    found: dict[str, str] = {}
    variables = Variables(layered(env, found, dict(earlier)), dialect)
    position, number = 0, 1
    while position < len(text):
        entry = _entry.match(text, position)
        if entry is None:
            hint = "write NAME=VALUE, or NAME='any text'"
            raise Place(None, file).refuse("this is not a variable", hint, line=number)
        try:
            value = _value(entry, variables, dialect)
        except InvalidArgument as error:
            hint = "use single quotes for a literal $"
            # What follows a malformed ${ is probably not a name, but the rest of a password.
            problem = f"{entry['name']}: {_malformed.sub('${…', error.message)}"
            raise Place(None, file).refuse(problem, hint, line=number) from None
        if value is not None:
            found[entry["name"]] = value
        elif entry["name"] and entry["name"] in env:
            found[entry["name"]] = env[entry["name"]]
        elif entry["name"] and text[position - 1 : position] in ("'", '"'):
            hint = "put the whole value in quotes"  # Compose silently drops the rest
            raise Place(None, file).refuse("text follows a closing quote", hint, line=number)
        number += text.count("\n", position, entry.end())
        position = entry.end()
    return found


def decode_lines(data: str | bytes, file: str) -> str:
    """Decode a file whose lines end with LF, CR LF or CR alone, and convert all line endings to
    LF."""
    text = decode(data, file)
    return text.replace("\r\n", "\n") if "\n" in text else text.replace("\r", "\n")


def _value(entry: re.Match[str], variables: Variables, dialect: Dialect) -> str | None:
    """Return the value after the ``=``; None if there is no ``=``."""
    single, double, plain = entry["single"], entry["double"], entry["plain"]
    if single is not None:
        return re.sub(r"\\(.)", lambda x: "'" if x[1] == "'" else x[0], single, flags=re.DOTALL)
    if double is not None:
        return variables.substitute(_escape.sub(_unescape, double), lambda *_: None)
    if plain is None:
        return None
    # For Compose, a comment begins only at a space, and never at the start of a value.
    plain = plain.lstrip().partition(" #")[0] if dialect == "compose" else _comment.sub("", plain)
    return variables.substitute(plain.strip(), lambda *_: None)


def _unescape(escape: re.Match[str]) -> str:
    """Return the meaning of an escape sequence in double quotes. An unknown sequence keeps its
    backslash."""
    if not escape[1].startswith("0"):
        return _escaped.get(escape[1], escape[0])
    digits = escape[1][1:]
    return chr(int(digits, 8)) if _octal.fullmatch(digits) else f"\\{digits}"
