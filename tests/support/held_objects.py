"""A kind of object and a node for the tests of objects that are held or expire."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from itertools import pairwise

import trio

from pyswarm import kind
from pyswarm.testing import LocalSwarm


@dataclass
class Member:
    load: int = 0


@kind("Session", case_sensitive=True)
@dataclass(frozen=True)
class Session:
    user: str = ""


@kind("Mailbox", case_sensitive=False)
@dataclass(frozen=True)
class Mailbox:
    size: int = 0


@asynccontextmanager
async def one_node(**options):
    async with LocalSwarm(1, 0, virtual_time=True, **options) as swarm:
        cluster = await swarm.leader()
        yield swarm, cluster, cluster.objects(Member)


async def names(objects):
    return [one.name for one in await objects.list()]


def intercept(monkeypatch, owner, name, *faults):
    """Let the next calls of an async method raise, or go through ``fault(send)``. Return a list
    that gets the time and the arguments of each call."""
    original, calls, left = getattr(owner, name), [], iter(faults)

    async def method(self, *arguments, **options):
        calls.append((trio.current_time(), *arguments))
        send = partial(original, self, *arguments, **options)
        if isinstance(fault := next(left, None), Exception):
            raise fault
        return await (send() if fault is None else fault(send))

    monkeypatch.setattr(owner, name, method)
    return calls


async def hang(*_):
    await trio.sleep_forever()


def pauses(calls):
    return [round(later[0] - earlier[0], 1) for earlier, later in pairwise(calls)]


def expire(lease):
    """Let a lease's time pass unnoticed, as a pause of its process does."""
    lease._renewed_at -= lease.ttl
