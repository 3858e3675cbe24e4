"""Encodes a service's ``env_secrets`` in its spec, as references to secrets.

A secret whose target is ``/run/pyswarm/env/NAME`` becomes the variable ``NAME`` instead of a file.
So delivery, rotation, stack files and Docker's clients treat it like any other secret. Stored specs
contain these targets, which must keep their meaning in every later release.
"""

from __future__ import annotations

import re
from typing import Any

from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.specs import ContainerSpec, SecretReference

TARGET_PREFIX = "/run/pyswarm/env/"

NAMES_VARIABLE = "PYSWARM_SECRET_VARIABLES"
"""Lists a task's secret variables, so that they can be removed from what an engine reports."""

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]*")


def variable_of(reference: SecretReference) -> str | None:
    """Return the variable that a reference sets, or None if the secret is a file."""
    name = reference.target.removeprefix(TARGET_PREFIX)
    return None if name == reference.target else name


def env_secrets_of(container: ContainerSpec | None) -> dict[str, SecretReference]:
    """Return the secrets that a task receives as variables, by variable."""
    secrets = container.secrets if container is not None else ()
    return {name: secret for secret in secrets if (name := variable_of(secret)) is not None}


def secret_variables(container: Any) -> list[str]:
    """Return the secret variables of a container, as an engine's inspection returns it."""
    entries = (entry.partition("=") for entry in (container.get("Config") or {}).get("Env") or ())
    return [name for key, _, names in entries if key == NAMES_VARIABLE for name in names.split(",")]


def remove_secret_variables(container: Any) -> None:
    """Remove the :func:`secret_variables` from a container."""
    if names := secret_variables(container):
        config = container["Config"]
        config["Env"] = [entry for entry in config["Env"] if entry.partition("=")[0] not in names]


def check_env_secrets(container: ContainerSpec) -> None:
    """Raise ``InvalidArgument`` for a variable with an invalid name, or one that is set twice."""
    for name in env_secrets_of(container):
        if not _NAME.fullmatch(name) or name == NAMES_VARIABLE:
            raise InvalidArgument(
                f"env_secrets: {shown(name)} is not a valid name for a variable",
                hint='use letters, digits, "_", "." and "-", and begin with a letter or "_"',
            )
        if any(entry.partition("=")[0] == name for entry in container.env):
            raise InvalidArgument(
                f"the variable {name} is set by both env and env_secrets",
                hint="remove it from one of them",
            )
