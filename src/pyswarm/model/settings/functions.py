"""Encodes a Python function in a spec, as a command that starts :mod:`pyswarm.runner`.

Stored specs contain this command, so it must keep its meaning in every later release.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyswarm.errors import InvalidArgument, shown

if TYPE_CHECKING:
    from pyswarm.model.container import ContainerSpec, SecretReference

RUNNER = ("python3", "-m", "pyswarm.runner")
"""A process executor replaces ``python3`` with the node's own interpreter."""

SERVE = "serve"
"""The runner passes the function its task's context, and exits with the code that it returns."""

CONTEXT_FILE = ".pyswarm-task"
"""The name of the secret file from which the runner rebuilds that context."""

FIRST_NAMES_FILE = ".pyswarm-first-names"
"""An optional addition to it. It is separate because a task may run an earlier release's runner."""

ITEMS_FILE = ".pyswarm-items"
"""The name of the secret file with the items of ``cluster.map``."""

TAKES_ITEM = "(item)"
"""Follows the name of a mapped function. A runner that knows no maps thus fails to import it,
instead of calling it with the wrong argument."""


def map_command(name: str) -> tuple[str, ...]:
    """Return the command of a job that calls the function ``name`` with each of its items."""
    return (*RUNNER, SERVE, name + TAKES_ITEM)


def items_of(container: ContainerSpec | None) -> SecretReference | None:
    """Return the secret with the items, if this is the container of a map."""
    if container is None or not container.command or not container.command[-1].endswith(TAKES_ITEM):
        return None
    return next((one for one in container.secrets if one.target == ITEMS_FILE), None)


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
