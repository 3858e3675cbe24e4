"""Converts a program's command line and environment from the forms in which callers write them.

Both may hold secrets, so no message repeats them.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from os import PathLike
from typing import Any, TypeAlias, cast

from pyswarm._base.arguments import check_type
from pyswarm.errors import InvalidArgument
from pyswarm.model.strings import with_slashes

CommandLine: TypeAlias = str | Sequence[str | PathLike[str]]

_QUOTED = re.compile(r"""\\.|'[^']*'|"((?:[^"\\]|\\.)*)\"""", re.DOTALL)
_EXPANSION = re.compile(r"`|\$(?=[\w{(@*#?$!])")
_SHELL_SYNTAX = re.compile(rf"[|&;<>]+|\n|(?<!\S)[#~]|{_EXPANSION.pattern}")


def command_words(command: CommandLine) -> tuple[str, ...]:
    """Split a string into words by the quoting rules of a POSIX shell. The caller checks any other
    value. Raises ``InvalidArgument`` for syntax that needs a shell, such as a pipe."""
    if not isinstance(command, str):
        return cast("tuple[str, ...]", command)
    command = _QUOTED.sub(lambda part: "" if part[0] == "\\\n" else part[0], command)
    try:
        words = shlex.split(command)
    except ValueError:
        raise InvalidArgument(
            "the command has an unclosed quote, or ends with a backslash",
            hint="a list of a program and its arguments needs no quotes",
        ) from None
    if syntax := _SHELL_SYNTAX.search(_QUOTED.sub(_mask_quoted, command).strip()):
        raise InvalidArgument(
            f"the command contains {syntax[0]!r}, but it is not run by a shell",
            hint='to use a shell, pass ["sh", "-c", command]; to pass those characters to the '
            "program, put them in single quotes or use a list",
        )
    if any(re.fullmatch(r"\\\w", part[0]) for part in _QUOTED.finditer(command)):
        raise InvalidArgument(
            "the command has a backslash outside quotes, which splitting it would remove",
            hint="put a Windows path or a regular expression in single quotes, or use a list",
        )
    if command.lstrip().startswith(('["', "['")):
        raise InvalidArgument(
            "the command is a string that contains a list",
            hint="pass the list itself, or put the text in single quotes if it is one argument",
        )
    return tuple(words)


def program_words(command: CommandLine) -> tuple[str, ...]:
    """Like :func:`command_words`, for a command whose first word is a program."""
    if isinstance(command, str) and re.match(r"\s*\w+=", command):
        raise InvalidArgument(
            "the command begins by setting a variable, but it is not run by a shell",
            hint='pass the variable in env=, or write "env NAME=value program"',
        )
    return command_words(command)


def _mask_quoted(part: re.Match[str]) -> str:
    """Replace quoted text by a plain character, but keep what a shell expands in double quotes."""
    expansion = _EXPANSION.search(part[1] or "")
    return f"{expansion[0]}_" if expansion else "_"


def text_variables(env: Mapping[Any, object]) -> dict[str, str | None]:
    """Return variables with their names and values as text. A value of None stays None."""
    check_type("env", env, Mapping, "a dict")
    named = {_text("a name in env", name): value for name, value in env.items()}
    return {
        name: None if value is None else _text(f"env[{name!r}]", value)
        for name, value in named.items()
    }


def defined_variables(env: Mapping[str, object]) -> Mapping[str, str]:
    """Like :func:`text_variables`, but a variable whose value is None is left out."""
    return {name: text for name, text in text_variables(env).items() if text is not None}


class LazyVariables(Mapping[str, str]):
    """Like :func:`defined_variables`, but a value is converted only when it is read. Programs pass
    all their settings for interpolation, including those that have no text form."""

    def __init__(self, env: Mapping[str, object]) -> None:
        check_type("env", env, Mapping, "a dict")
        self._values = {
            _text("a name in env", name): value for name, value in env.items() if value is not None
        }

    def __getitem__(self, name: str) -> str:
        return _text(f"env[{name!r}]", self._values[name])

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)


def _text(where: str, value: object) -> str:
    if isinstance(value, Enum) and re.match(rf"{re.escape(type(value).__name__)}[.(]", f"{value}"):
        value = value.value  # an enum that defines its own text keeps it
    if isinstance(value, PathLike):
        path = value.__fspath__()
        value = with_slashes(path) if isinstance(path, str) else path
    if isinstance(value, (bytes, bytearray, memoryview)):
        with suppress(UnicodeDecodeError):  # that error holds the value
            return bytes(value).decode()
        raise InvalidArgument(
            f"{where} has bytes that are not valid UTF-8", hint="encode them, as with base64"
        )
    cls: Any = type(value)
    if hasattr(cls, "get_secret_value") and f"{value}" != cls.get_secret_value(value):
        raise InvalidArgument(
            f"{where} is a {cls.__name__}, whose text hides its value",
            hint="store it as a secret and use env_secrets, or pass its get_secret_value(), which "
            "everyone who can inspect the service can read",
        )
    if cls.__str__ is object.__str__ and cls.__format__ is object.__format__:
        raise InvalidArgument(
            f"{where} is a {cls.__name__}, so the program would receive its Python repr",
            hint="pass a string, such as the result of json.dumps()",
        )
    return f"{value}"
