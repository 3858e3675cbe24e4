"""Reads the variables of tasks from a service's ``environment`` and ``env_file``.

A variable without a value takes its value from the shell's environment. In the ``stack`` dialect,
quotes and comments in a file are part of the value, as with the docker CLI.

Env files are read only after all stack files are merged, because a later file can discard them.
``label_file`` and ``labels`` are related in the same way.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import attrs

from pyswarm._base.document import Place, ScalarNode
from pyswarm.compose.dotenv import decode_lines, parse_dotenv
from pyswarm.compose.entry import Entry
from pyswarm.compose.mounts import BaseDirectories
from pyswarm.compose.values import flag, name, one_of, pairs
from pyswarm.compose.variables import USE_COMPOSE, Dialect, layered

FILE_KEYS = {"env_file": "environment", "label_file": "labels"}
"""The keys of a service that name files, with the keys that receive their variables."""


@attrs.frozen
class EnvFile:
    """A file with variables, named by a service."""

    path: str
    entry: Entry = attrs.field(eq=False)
    required: bool = True
    is_raw: bool = False
    """Whether values are literal in both dialects (``format: raw``)."""
    base: BaseDirectories = BaseDirectories("", "")
    """What ``path`` is relative to."""
    overridden: frozenset[str] = frozenset()
    """The variables that the service sets itself, in the same stack file or in a later one. In the
    ``stack`` dialect, the env file takes precedence for all others."""


def env_files(entry: Entry) -> tuple[EnvFile, ...]:
    """Parse a path, or a list of paths and of mappings with ``path`` and ``required``."""
    files = []
    for item in [entry] if entry.value.__class__ is ScalarNode else entry.entries():
        if item.value.__class__ is ScalarNode:
            files.append(EnvFile(name(item), item))
            continue
        raw = item.fields(
            {"path": name, "required": flag, "format": one_of("raw")}, required="path"
        )
        files.append(EnvFile(raw["path"], item, raw.get("required", True), "format" in raw))
    return tuple(files)


def merge_env_files(
    old: tuple[EnvFile, ...], new: tuple[EnvFile, ...], dialect: Dialect
) -> tuple[EnvFile, ...]:
    """Return both lists, joined. For Compose, a path that is repeated keeps its first position."""
    if dialect == "stack":
        return (*old, *new)
    return tuple({(file.base, file.path): file for file in (*old, *new)}.values())


def anchor_env_files(service: dict[str, Any], base: BaseDirectories) -> None:
    """Record in a service's env files what they depend on in their own stack file."""
    for key, values in FILE_KEYS.items():
        if key in service:
            own = frozenset(service.get(values, ()))
            service[key] = tuple(
                attrs.evolve(file, base=base, overridden=own) for file in service[key]
            )


def overridden_by(later: Mapping[str, Any], service: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``service``, with env files that yield to the values which a ``later`` file sets."""
    result = dict(service)
    for key, values in FILE_KEYS.items():
        if key in service:
            names = {name for name, value in later.get(values, {}).items() if value is not None}
            result[key] = tuple(
                attrs.evolve(file, overridden=file.overridden | names) for file in service[key]
            )
    return result


def environment(entry: Entry) -> dict[str, str | None]:
    """Return the variables that a service sets itself."""
    env = entry.notes.env
    return {key: env.get(key) if value is None else value for key, value in pairs(entry).items()}


def read_variables(
    data: bytes,
    path: str,
    file: EnvFile,
    service_values: Mapping[str, str | None],
    earlier: Mapping[str, str],
) -> dict[str, str]:
    """Return the variables of an env file, without the variables that have no value anywhere.

    In the ``compose`` dialect, the file's values can refer to the variables in ``service_values``
    and in ``earlier``, which come from earlier files.

    Raises :class:`~pyswarm.errors.InvalidArgument` with file and line.
    """
    notes = file.entry.notes
    if notes.dialect == "compose" and not file.is_raw:
        own = {key: value for key, value in service_values.items() if value is not None}
        return parse_dotenv(data, path, layered(notes.env, own), "compose", earlier)
    written = literal_variables(data, path, f"write KEY=VALUE, or {USE_COMPOSE}")
    variables = {key: notes.env.get(key) if text is None else text for key, text in written.items()}
    return {key: value for key, value in variables.items() if value is not None}


def literal_variables(data: bytes, path: str, hint: str) -> dict[str, str | None]:
    """Return each variable's literal value, as the docker CLI reads an env file.

    Raises :class:`~pyswarm.errors.InvalidArgument` with file, line and ``hint``.
    """
    variables = {}
    for number, line in enumerate(decode_lines(data, path).split("\n"), 1):
        line = line.removesuffix("\r").lstrip()
        if not line or line.startswith("#"):
            continue
        key, sign, value = line.partition("=")
        if not key or key.split() != [key]:
            problem = (
                "a variable name contains white space" if key else "a name is missing before '='"
            )
            raise Place(None, path).refuse(problem, hint, line=number)
        variables[key] = value if sign else None
    return variables
