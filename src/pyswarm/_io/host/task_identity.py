"""How a task with grants finds its credential and its node.

The credential is a secret file of the task, with a random secret and the directories in which the
task may find its own socket to the node. A task that is a function has no such files and needs no
socket: its executor puts the file's contents into :data:`current_file`.
"""

from __future__ import annotations

import json
import os
from contextvars import ContextVar
from pathlib import Path
from typing import Protocol

import attrs

from pyswarm._io.host.paths import exists
from pyswarm.errors import FailedPrecondition
from pyswarm.model.settings.references import SECRETS_ROOT

FILE_NAME = ".pyswarm-credential"
FILE_PATH = f"{SECRETS_ROOT}/{FILE_NAME}"
SOCKET_TARGET = "/run/pyswarm/node"  # where the directory with the socket is mounted

current_file: ContextVar[bytes | None] = ContextVar("pyswarm task credential", default=None)
"""In a function task, the contents of its credential, which are empty if it has no grants."""


class ByteStream(Protocol):
    """A connection that carries bytes."""

    async def receive_some(self, max_bytes: int, /) -> bytes | bytearray: ...

    async def send_all(self, data: bytes, /) -> None: ...

    async def aclose(self) -> None: ...


class NodeLink(Protocol):
    """A task's way to its node. Its methods raise ``OSError`` and ``trio.BrokenResourceError``."""

    async def managers(self) -> list[str]:
        """Return the ids of the managers, in the order in which to try them."""
        ...

    async def open(self, manager: str) -> ByteStream:
        """Open a connection to a manager, which knows that it comes from this task."""
        ...


in_process: dict[str, NodeLink] = {}
"""The links of the function tasks in this process, by their secrets."""


@attrs.frozen
class TaskCredential:
    """The contents of the file."""

    secret: str = attrs.field(repr=False)
    directories: list[str]

    def encode(self) -> bytes:
        return json.dumps(attrs.asdict(self)).encode()


def own_credential() -> TaskCredential:
    """Return the credential of the task that calls this. Raises ``FailedPrecondition``."""
    data, directory = current_file.get(), os.environ.get("PYSWARM_SECRETS_DIR")
    is_task = data is not None or "PYSWARM_TASK_ID" in os.environ
    if data is None and directory and exists(path := Path(directory, FILE_NAME)):
        data = path.read_bytes()
    if not data:
        reason = "this task's service has no grants" if is_task else "this program is not a task"
        raise FailedPrecondition(
            f"Cluster.connect() without a URL is for tasks with grants, but {reason}",
            hint="create the service with grants=Grants(…), or pass the swarm's address",
        )
    fields = json.loads(data)
    return TaskCredential(fields["secret"], fields["directories"])
