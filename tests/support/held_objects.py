"""A kind of object and a node for the tests of objects that are held or expire."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass

from pyswarm import kind
from pyswarm.testing import LocalSwarm


@dataclass
class Member:
    load: int = 0


@kind("Session", case_sensitive=True)
@dataclass(frozen=True)
class Session:
    user: str = ""


@asynccontextmanager
async def one_node(**options):
    async with LocalSwarm(1, 0, virtual_time=True, **options) as swarm:
        cluster = await swarm.leader()
        yield swarm, cluster, cluster.objects(Member)


async def names(objects):
    return [one.name for one in await objects.list()]
