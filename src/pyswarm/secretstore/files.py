"""The files that a task gets for its secrets and configs.

A relative target lies under ``/run/secrets`` for a secret and under ``/`` for a config. An absolute
target is used as it is. All paths are as the task sees them; the executor maps them to paths on the
host.
"""

from __future__ import annotations

from pyswarm.errors import InvalidArgument
from pyswarm.model import engine
from pyswarm.model.settings.references import (
    CONFIGS_ROOT,
    SECRETS_ROOT,
    is_file_target,
    target_path,
)
from pyswarm.secretstore.rules import Kind


class TaskFile(engine.TaskFile):
    """A :class:`~pyswarm.model.engine.TaskFile` whose second argument is its ``id``."""

    def __init__(
        self,
        kind: Kind,
        id: str,
        name: str,
        path: str,
        data: bytes,
        uid: str = "0",
        gid: str = "0",
        mode: int = 0o444,
        first_name: str = "",
    ) -> None:
        super().__init__(kind, name, path, data, uid, gid, mode, id, first_name)


def secret_path(target: str) -> str:
    """Return the path of a secret in its task: ``db`` → ``/run/secrets/db``."""
    return resolve_target(SECRETS_ROOT, target)


def config_path(target: str) -> str:
    """Return the path of a config in its task: ``nginx.conf`` → ``/nginx.conf``."""
    return resolve_target(CONFIGS_ROOT, target)


def resolve_target(root: str, target: str) -> str:
    """Return the path of ``target`` below ``root``; raises InvalidArgument if it names no file."""
    if not is_file_target(target):
        raise InvalidArgument("invalid target file name provided", details={"target": target})
    return target_path(root, target)
