"""Autolock: nobody can read a manager's disk without an unlock key, which the user keeps.

While autolock is on, the swarm object holds the unlock key, so every manager can show it, and it
wraps the data keys on every manager's disk. A manager that restarts needs it:
``Cluster.open(state_dir, unlock_key=...)``. Key material is drawn here and travels in the request,
because transactions have no access to secure randomness.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs
import trio

from pyswarm.model import Swarm
from pyswarm.model.requests import UpdateSwarm
from pyswarm.sdk.handles import retry_on_conflict
from pyswarm.sdk.member import Member
from pyswarm.secretstore import UnlockKey

WRAP_S = 5.0
"""How long a change of the unlock key waits until it wraps this node's own keys. A full disk takes
longer; the node continues trying."""


async def change_swarm(member: Member, make: Callable[[Swarm], UpdateSwarm]) -> Swarm:
    """Update the swarm object; try again if another request changed it meanwhile."""

    async def once() -> Any:
        return await member.request(make(await member.read(lambda store: store.swarm)))

    written: Swarm = await retry_on_conflict(once)
    return written


def with_fresh_key(request: UpdateSwarm, swarm: Swarm) -> UpdateSwarm:
    """Return the request, with a new unlock key if it switches autolock on."""
    if request.spec.autolock and not swarm.unlock_key:
        return attrs.evolve(request, rotate_unlock_key=UnlockKey.generate().key)
    return request


async def unlock_key(member: Member) -> str:
    """Return the unlock key as users keep it; "" while autolock is off."""
    return _text(await member.read(lambda store: store.swarm))


async def rotate_unlock_key(member: Member) -> str:
    """Create a new unlock key for all running managers. Returns "" while autolock is off."""

    def make(swarm: Swarm) -> UpdateSwarm:
        fresh = UnlockKey.generate().key if swarm.spec.autolock else None
        return UpdateSwarm(swarm.version, swarm.spec, rotate_unlock_key=fresh)

    written = await change_swarm(member, make)
    await wrapped_here(member, written)
    return _text(written)


async def wrapped_here(member: Member, written: Swarm) -> None:
    """Wait until this node's data keys are wrapped with the unlock key of the swarm object
    ``written``. A user who sees a new key may stop the node at once, and must then need that key.
    """

    if not member.tells_all:
        return  # no manager in this process

    async def wait() -> None:
        with trio.move_on_after(WRAP_S):
            while member.node.halted is None and member.node.store.version < written.version:
                await member.node.wait_changed()
            await member.node.keys.settled()

    await member.loop.run(wait)


def _text(swarm: Swarm) -> str:
    return UnlockKey(swarm.unlock_key).text if swarm.unlock_key else ""
