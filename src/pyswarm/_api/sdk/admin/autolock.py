"""Autolock: nobody can read a manager's disk without an unlock key, which the user keeps.

While autolock is on, the unlock key encrypts the data keys on every manager's disk. It is stored in
the swarm object, so every running manager can show it. A manager that restarts must be given the
key: ``Cluster.open(state_dir, unlock_key=...)``. Key material is generated here and travels in the
request, because transactions have no access to secure randomness.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import StoreBackend
from pyswarm._api.sdk.handles import retry_on_conflict
from pyswarm.model import Swarm
from pyswarm.model.requests import UpdateSwarm


async def change_swarm(backend: StoreBackend, make: Callable[[Swarm], UpdateSwarm]) -> Swarm:
    """Update the swarm object; try again if another request changed it meanwhile."""

    async def attempt() -> Any:
        return await backend.request(make(await backend.read(lambda store: store.swarm)))

    written: Swarm = await retry_on_conflict(attempt)
    return written


def with_fresh_key(request: UpdateSwarm, swarm: Swarm) -> UpdateSwarm:
    """Return the request, with a new unlock key if it switches autolock on."""
    if request.spec.autolock and not swarm.unlock_key:
        return attrs.evolve(request, rotate_unlock_key=core.UnlockKey.generate().key)
    return request


async def unlock_key(backend: StoreBackend) -> str:
    """Return the unlock key as a string, or "" while autolock is off."""
    return await backend.unlock_key_of(await backend.read(lambda store: store.swarm))


async def rotate_unlock_key(backend: StoreBackend) -> str:
    """Create a new unlock key for all running managers. Returns "" while autolock is off."""

    def make_request(swarm: Swarm) -> UpdateSwarm:
        fresh = core.UnlockKey.generate().key if swarm.spec.autolock else None
        return UpdateSwarm(swarm.version, swarm.spec, rotate_unlock_key=fresh)

    written = await change_swarm(backend, make_request)
    await backend.wait_unlock_key_in_use(written)
    return await backend.unlock_key_of(written)
