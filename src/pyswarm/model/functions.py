"""Encodes a Python function in a spec, as a command that starts :mod:`pyswarm.runner`.

Stored specs contain this command, so it must keep its meaning in every later release.
"""

from __future__ import annotations

from pyswarm.errors import InvalidArgument, shown

RUNNER = ("python3", "-m", "pyswarm.runner")
"""A process executor replaces ``python3`` with the node's own interpreter."""

SERVE = "serve"
"""The runner passes the function its task's context, and exits with the code that it returns."""

CONTEXT_FILE = ".pyswarm-task"
"""The name of the secret file from which the runner rebuilds that context."""

FIRST_NAMES_FILE = ".pyswarm-first-names"
"""An optional addition to it. It is separate because a task may run an earlier release's runner."""


def service_command(function: object) -> tuple[str, ...]:
    """Return the command of a service whose tasks run ``function``."""
    return (*RUNNER, SERVE, function_name(function))


def function_name(function: object) -> str:
    """Return ``module:name`` for a function or such a string. Raises ``InvalidArgument``."""
    if isinstance(function, str):
        name = function.strip()
    elif callable(function) and hasattr(function, "__qualname__"):
        name = f"{function.__module__}:{function.__qualname__}"
    else:
        raise InvalidArgument(f'expected a function or "module:name", not {shown(function)}')
    module, _, path = name.partition(":")
    reason = ""
    if "<lambda>" in path:
        reason = "it is a lambda"
    elif "<locals>" in path:
        reason = "it is defined inside another function, or its decorator lacks functools.wraps"
    elif module == "__main__":
        reason = "it is defined in __main__, which is a different program there"
    if reason:
        raise InvalidArgument(
            f"a node cannot import {name}, because {reason}",
            hint="define the function at the top level of another module, and send that module "
            "with code= unless the nodes can already import it",
        )
    if not all(part.isidentifier() for part in (*module.split("."), *path.split("."))):
        raise InvalidArgument(f'invalid function {shown(name)}: expected "module:name"')
    return name
