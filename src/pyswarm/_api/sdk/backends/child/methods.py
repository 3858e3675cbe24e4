"""The calls by which an application supervises its node's process.

They use the control protocol, on a second socket that the process serves as soon as it starts. The
separate socket has two benefits: errors and log records arrive while the node is still starting,
and clients of the node's main socket, such as the CLI, do not keep the process alive.
"""

from __future__ import annotations

from typing import Any, Protocol

from pyswarm._api.sdk.backends.protocols import Backend
from pyswarm._api.sdk.operations import ApiObject, reads, writes

SOCKET = "process.sock"
OUTPUT = "process.log"
"""The file for output that bypasses Python's logging, such as the report of a crash."""

Report = tuple[str, tuple[Any, ...]]
"""``("log", (attributes,))`` for a log record, or a method of the observer with its arguments."""

Updates = tuple[int, str | None, list[Report]]
"""A number that grows when the node's role changes, its unlock key, and the new reports."""


class SupervisedProcess(Protocol):
    """The process's side of :class:`ProcessMethods`."""

    async def attach(self, client: str, server_pid: int) -> dict[str, Any] | None: ...

    async def release(self, client: str, wait_s: float | None) -> bool: ...

    async def updates(self, known: int, level: int) -> Updates | None: ...


class ProcessMethods(ApiObject, target="process"):
    """The methods of a node's process. ``process`` is given only in that process."""

    def __init__(self, backend: Backend, process: SupervisedProcess | None = None) -> None:
        self._backend = backend
        self._supervised = process

    @property
    def _process(self) -> SupervisedProcess:
        assert self._supervised is not None, "the bodies of the methods run in the node's process"
        return self._supervised

    @reads
    async def _attach(self, client: str, server_pid: int) -> dict[str, Any] | None:
        """Count as a client until the node has stopped, and return its encoded error, if any.

        ``server_pid`` is the process that would replace this client by another worker, or 0.
        """
        return await self._process.attach(client, server_pid)

    @writes
    async def _release(self, client: str, wait_s: float | None) -> bool:
        """Stop counting as a client, and return whether the node stops as a result.

        The last client waits ``wait_s`` seconds for a new client. With None it returns at once, and
        the process waits by itself.
        """
        return await self._process.release(client, wait_s)

    @reads
    async def _updates(self, known: int, level: int) -> Updates | None:
        """Wait for reports, or for a number other than ``known``. Returns None at the end.

        Each report goes to one client. ``level`` is the lowest log level that this client shows.
        """
        return await self._process.updates(known, level)
