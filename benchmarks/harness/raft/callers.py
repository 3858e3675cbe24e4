"""The load that the trio members of the Raft benchmark generate."""

from __future__ import annotations

import os
from collections.abc import Awaitable
from time import perf_counter
from typing import Any, Protocol

import trio

from harness.pauses import Collections
from harness.raft.members import summary


class Member(Protocol):
    def propose(self, command: bytes, /) -> Awaitable[Any]: ...


async def load(member: Member, job: dict[str, Any]) -> dict[str, Any]:
    """Run concurrent callers, each of which proposes again when its last proposal completes."""
    latencies: list[float] = []
    data = os.urandom(job["size"])
    began = perf_counter()
    end, most = began + job["seconds"], job["requests"] - job["inflight"]

    async def caller() -> None:
        propose, done = member.propose, latencies.append
        now, is_first = perf_counter(), True  # each proposes once, however late it is
        while is_first or (now < end and len(latencies) < most):
            is_first = False
            await propose(data)
            then, now = now, perf_counter()
            done(now - then)

    with Collections() as pauses:
        async with trio.open_nursery() as nursery:
            for _ in range(job["inflight"]):
                nursery.start_soon(caller)
    return {**summary(latencies, perf_counter() - began), "gc_ms": pauses.longest_s * 1e3}
