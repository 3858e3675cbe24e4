"""A kind of object and swarms in virtual time for the tests of caches and watches."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass

from pyswarm.testing import LocalSwarm


@dataclass(frozen=True)
class Flag:
    value: int = 0


@asynccontextmanager
async def virtual(managers=1):
    async with LocalSwarm(managers, 0, virtual_time=True) as swarm:
        leader = await swarm.leader()
        yield swarm, leader, leader.objects(Flag)


def follower_of(swarm):
    return next(one for one in swarm.managers if not one.is_leader)
