"""Copies files into a container, and out of it, as tar archives."""

from __future__ import annotations

import posixpath
from collections.abc import AsyncGenerator, AsyncIterable, Iterator
from contextlib import contextmanager

from pyswarm._io.docker_client.engine import (
    ANSWER_BYTES_MAX,
    EngineClient,
    EngineRefusal,
    NoSuchObject,
)
from pyswarm._io.failures.errorgroups import run_alongside
from pyswarm.errors import FailedPrecondition, NotFound


async def copy_out(client: EngineClient, container_id: str, path: str) -> AsyncGenerator[bytes]:
    """Yield an archive of what is at ``path``. Raises ``NotFound`` and ``FailedPrecondition``."""
    query = {"path": posixpath.join("/", path)}
    with _translate_errors(path):
        async with client.open("GET", f"/containers/{container_id}/archive", query) as reply:
            while part := await reply.receive():
                yield part


async def copy_in(
    client: EngineClient,
    container_id: str,
    directory: str,
    archive: bytes | AsyncIterable[bytes],
) -> None:
    """Unpack an archive into a directory. Raises as :func:`copy_out` does."""
    query, target = {"path": posixpath.join("/", directory)}, f"/containers/{container_id}/archive"
    with _translate_errors(directory):
        if client.is_podman:  # Podman would create a missing directory
            await client.ask("HEAD", target, query)
        async with (
            run_alongside(client.watch),
            client.open("PUT", target, query, archive) as reply,
        ):
            await reply.read(ANSWER_BYTES_MAX)


@contextmanager
def _translate_errors(path: str) -> Iterator[None]:
    try:
        yield
    except NoSuchObject:
        raise NotFound(f"the task has no file or directory {path}") from None
    except EngineRefusal as refusal:
        raise FailedPrecondition(refusal.message) from refusal
