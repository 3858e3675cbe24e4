"""Creates and removes containers, idempotently.

The node or the engine may crash between a request and its response. So :func:`create` looks, by
label, for a container that was created although the response was lost.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

import trio

from pyswarm._core.agent import TemporaryFailure
from pyswarm._io.docker_client.engine import (
    EngineClient,
    EngineRefusal,
    NoSuchObject,
    RequestTimeout,
    items,
)
from pyswarm.executors.container.volumes import borrows_volume

# how long an engine may refuse to remove a container before the agent gets the error
REFUSAL_TIMEOUT_S = 10.0
RETRY_S = 0.1

SHIELD_S = 60.0  # how long to wait for the response to a mutating request, even after cancellation


@contextmanager
def shield_request() -> Iterator[None]:
    """Shield the block from cancellation for up to :data:`SHIELD_S`. The engine would continue with
    a cancelled request, and could start a container after its task was stopped."""
    with trio.move_on_after(SHIELD_S, shield=True) as scope:
        yield
    if scope.cancelled_caught:
        message = f"the engine did not answer within {SHIELD_S:g} s"
        raise TemporaryFailure(message) from RequestTimeout()


async def find(client: EngineClient, label: str, value: str) -> Mapping[str, Any] | None:
    """Return the container with this label, as the engine lists it."""
    query = {"all": True, "filters": {"label": [f"{label}={value}"]}}
    rows = items(await client.ask("GET", "/containers/json", query))
    return rows[0] if rows else None


async def create(
    client: EngineClient, name: str, body: Mapping[str, Any], label: str
) -> Mapping[str, Any]:
    """Create a container and return the engine's answer. ``label`` names the label in ``body`` that
    identifies the container. An existing container with the same value is replaced."""
    deadline = trio.current_time() + REFUSAL_TIMEOUT_S
    while True:
        try:
            created = await client.ask("POST", "/containers/create", {"name": name}, body)
            assert isinstance(created, dict)
            return created
        except EngineRefusal as refusal:
            if refusal.status not in (409, 500) or trio.current_time() > deadline:
                raise
            existing = await find(client, label, body["Labels"][label])
            if existing is not None:
                await delete(client, existing["Id"])
            elif "already in use" in refusal.message:  # an earlier request is still in progress
                await trio.sleep(RETRY_S)
            else:
                raise


async def delete(client: EngineClient, container_id: str) -> None:
    """Remove the container with its anonymous volumes. Return when it is gone.

    An engine may refuse for a moment: another client is removing it (409), or it is just ending
    (Podman's 500). If the engine still refuses after :data:`REFUSAL_TIMEOUT_S`, the agent retries
    the operation later.
    """
    path = f"/containers/{container_id}"
    deadline = trio.current_time() + REFUSAL_TIMEOUT_S
    while True:
        try:
            keeps_volumes = client.is_podman and await borrows_volume(client, container_id)
            await client.ask("DELETE", path, {"force": True, "v": not keeps_volumes})
        except NoSuchObject:
            return
        except EngineRefusal as refusal:
            if trio.current_time() > deadline:
                raise TemporaryFailure(refusal.message) from refusal
            await trio.sleep(RETRY_S)
