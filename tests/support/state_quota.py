"""A swarm with a small state quota, and a function that fills it."""

from __future__ import annotations

from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import count

from pyswarm import ResourceExhausted
from pyswarm.testing import LocalSwarm
from support.swarms import IMAGES


@dataclass
class Report:
    text: str = ""


@asynccontextmanager
async def small_swarm(managers=1):
    async with LocalSwarm(managers, 0, images=IMAGES, virtual_time=True) as swarm:
        await (await swarm.leader()).update(state_quota="1MiB")
        yield swarm, swarm.managers[-1]


async def fill(cluster):
    """Create objects until not even the smallest one fits."""
    numbers = count()
    for size in 100_000, 10_000, 0:
        with suppress(ResourceExhausted):
            while True:
                await cluster.objects(Report).create(f"r{next(numbers)}", Report("x" * size))
