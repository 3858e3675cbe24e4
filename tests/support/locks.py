"""Waits for the queue of a lock."""

from __future__ import annotations

from pyswarm import Cluster
from support.swarms import until


async def queued(cluster: Cluster, count: int) -> None:
    async def is_there() -> bool:
        return len(await cluster.locks.list()) == count

    await until(is_there)
