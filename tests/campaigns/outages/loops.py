"""The few things that the workloads need from an event loop, in each library's own terms.

Cancellation works differently in the two, and that difference is part of what is tested.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import asynccontextmanager

import trio


class Asyncio:
    now = staticmethod(time.monotonic)  # one clock for all processes of the host
    sleep = staticmethod(asyncio.sleep)
    timeout = staticmethod(asyncio.timeout)

    @staticmethod
    @asynccontextmanager
    async def background(*functions):
        """Run the functions until the block ends."""
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(function()) for function in functions]
            yield
            for task in tasks:
                task.cancel()


class Trio:
    now = staticmethod(trio.current_time)
    sleep = staticmethod(trio.sleep)

    @staticmethod
    @asynccontextmanager
    async def timeout(seconds):
        with trio.move_on_after(seconds) as scope:
            yield
        if scope.cancelled_caught:
            raise TimeoutError

    @staticmethod
    @asynccontextmanager
    async def background(*functions):
        """Run the functions until the block ends."""
        async with trio.open_nursery() as nursery:
            for function in functions:
                nursery.start_soon(function)
            yield
            nursery.cancel_scope.cancel()
