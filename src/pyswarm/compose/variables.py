"""Replaces variables in the values of a stack file: ``$A``, ``${A:-else}`` and related forms.

The ``stack`` dialect follows the docker CLI, and adds Compose's ``${A:+then}``, ``${A+then}`` and
braced variables within a default. Any other ``$`` in a default is literal, so that password hashes
survive there. A ``$`` that does not begin a variable is rejected, because the CLI silently drops
the text around such a ``$`` in some cases.

The ``compose`` dialect substitutes within a default as it does elsewhere, and keeps a lone ``$``.
"""

from __future__ import annotations

import re
from collections import ChainMap
from collections.abc import Callable, Mapping
from typing import Any, Literal, cast

from pyswarm.errors import InvalidArgument

NESTING_MAX = 20  # levels of defaults within defaults; real files have at most two
VALUES_MAX = 16 * 1024 * 1024
"""The maximum total length of all substituted values. Without it, a few variables that each repeat
the previous one twice would expand exponentially and fill the memory."""

_name = r"[A-Za-z_][A-Za-z0-9_]*"
_dollar = re.compile(rf"\$(?:(?P<escaped>\$)|(?P<name>{_name})|\{{(?P<braced>{_name}))?")
_operator = re.compile(r":?[-?+]|\}")
_inner = re.compile(rf"\$\{{(?={_name}(?::?[-?+]|\}}))|\}}")
_brace = re.compile(r"[{}]")
_dropped = re.compile(r":?[-?][^}]")

Dialect = Literal["stack", "compose"]
"""Which tool's rules apply where ``docker stack deploy`` and ``docker compose`` read a file
differently."""

USE_COMPOSE = "use the dialect 'compose' to read it as docker compose does"
CHOOSE_DIALECT = (
    "pass --dialect (or dialect=): 'compose' reads .env and interprets quotes and $ in env files, "
    "and 'stack' does not"
)

Warn = Callable[[str, str], None]  # takes the problem, and what to do about it


class Variables:
    """The variables of a stack. Each variable that is not set causes one warning."""

    def __init__(self, env: Mapping[str, str], dialect: Dialect = "stack") -> None:
        self.env = env
        self._is_compose = dialect == "compose"
        self._warned: set[str] = set()
        self._size = 0

    def substitute(self, text: str, warn: Warn, depth: int = 0) -> str:
        """Return ``text`` with its variables replaced, but in a default (``depth`` > 0) only those
        in braces. Errors contain names, never values."""
        parts, done = [], 0
        while (at := text.find("$", done)) >= 0:
            match = _dollar.match(text, at)
            assert match is not None
            parts.append(text[done:at])
            if match["braced"]:
                part, done = self._substitute_braced(text, match, depth, warn)
            elif depth and not self._is_compose:
                part, done = "$", at + 1
            elif match["escaped"]:
                part, done = "$", match.end()
            elif match["name"]:
                part, done = self._substitute_unbraced(text, match, warn), match.end()
            elif self._is_compose and not text.startswith("${", at):
                part, done = "$", at + 1
            else:
                where = "at its end" if at + 1 == len(text) else "in it"
                hint = "write $$ for a literal $"
                raise InvalidArgument(f"the $ {where} does not begin a variable", hint=hint)
            parts.append(part)
            self._size += len(part)
            if self._size > VALUES_MAX:
                raise InvalidArgument(f"the variables become more than {VALUES_MAX} characters")
        return "".join(parts) + text[done:]

    def _substitute_unbraced(self, text: str, match: re.Match[str], warn: Warn) -> str:
        name = match["name"]
        if not self._is_compose and _dropped.match(text, match.end()):
            warn(f"the docker CLI drops what follows ${name} here", f"write ${{{name}}} for it too")
        return self._value(name, warn)

    def _value(self, name: str, warn: Warn) -> str:
        if name not in self.env and name not in self._warned:
            self._warned.add(name)
            instead = f"set it, name a .env file with --env-file, or write ${{{name}:-}}"
            warn(f"variable {name} is not set, so an empty string is used", instead)
        return self.env.get(name, "")

    def _substitute_braced(
        self, text: str, match: re.Match[str], depth: int, warn: Warn
    ) -> tuple[str, int]:
        """Return the value of ``${name…}``, and the position after its closing brace."""
        name, operator = match["braced"], _operator.match(text, match.end())
        if operator is None:
            hint = "known: ${A}, ${A:-else}, ${A-else}, ${A:?why}, ${A?why}, ${A:+then}, ${A+then}"
            raise InvalidArgument(f"${{{name} is followed by an unknown operator", hint=hint)
        if operator[0] == "}":
            return self._value(name, warn), operator.end()
        end = self._closing_brace(text, name, operator.end())
        word, sign = text[operator.end() : end], operator[0][-1]
        has_value = name in self.env and bool(self.env[name] or ":" not in operator[0])
        if sign == "+":
            return self._substitute_default(word, depth, warn) if has_value else "", end + 1
        if has_value:
            return self.env[name], end + 1
        if sign == "?":
            suffix = f": {word}" if word else ""
            hint = "" if self._is_compose else f"if .env sets it, {USE_COMPOSE}"
            raise InvalidArgument(f"required variable {name} is missing a value{suffix}", hint=hint)
        return self._substitute_default(word, depth, warn), end + 1

    def _substitute_default(self, word: str, depth: int, warn: Warn) -> str:
        if depth >= NESTING_MAX:
            raise InvalidArgument(f"defaults are nested more than {NESTING_MAX} deep")
        return self.substitute(word, warn, depth + 1)

    def _closing_brace(self, text: str, name: str, start: int) -> int:
        """Return the position of the brace that closes ``${name``. Compose also counts the braces
        that belong to no variable, such as those of JSON, if they are balanced."""
        for braces in (_brace, _inner) if self._is_compose else (_inner,):
            depth = 1
            for match in braces.finditer(text, start):
                depth += 1 if match[0] != "}" else -1
                if not depth:
                    return match.start()
        raise InvalidArgument(f"${{{name} has no }} at its end")


def layered(*layers: Mapping[str, str]) -> Mapping[str, str]:
    """Return a view in which earlier layers win. Unlike a merged dict, it reads no value yet."""
    return ChainMap(*cast("Any", layers))
