"""Functions that tests run in processes of their own. The imports are few, for a quick start."""

from __future__ import annotations

import os
import time
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal


@dataclass
class Order:
    prices: dict[int, Decimal]
    placed: datetime
    tags: frozenset[str] = frozenset()


def double(order: Order, *, note: bytes) -> tuple[Order, bytes, int]:
    print("output does not disturb the result", end="")
    order.prices = {key: price * 2 for key, price in order.prices.items()}
    return order, note * 100_000, 2**100


async def with_asyncio(value):
    import asyncio

    return await asyncio.sleep(0, value)


async def with_trio(value):
    import trio

    await trio.lowlevel.checkpoint()
    return value


def fail(key: str) -> None:
    raise KeyError(key)


class Mute(Exception):
    def __str__(self) -> str:
        raise ValueError("no text")


def fail_oddly() -> None:
    raise Mute from OSError(os.fsdecode(b"caf\xe9"))


def crash() -> None:
    os.write(2, b"last words\n")
    os._exit(7)


def zeros(size: int) -> bytes:
    return bytes(size)


def opaque():
    return time


def plain_service(task) -> None:
    task.log(f"{task.slot} {task.args} {task.secrets} {task.configs} {os.getpid()}")
    task.wait_stop(None)
    task.log("stopped")


def busy_service(task) -> None:
    try:
        task.log("started")
        time.sleep(1000)
    finally:
        task.log("stopped")


async def asyncio_service(task) -> None:
    import asyncio

    try:
        task.log("started")
        await asyncio.Event().wait()
    finally:
        task.log("stopped")


async def trio_service(task) -> None:
    import trio

    try:
        task.log("started")
        await trio.sleep_forever()
    finally:
        task.log("stopped")


def fork_twice() -> list[int]:
    """Return the exit codes of a child that raises ``SystemExit`` and of one that returns."""
    if os.fork() == 0:
        raise SystemExit(3)
    first = os.wait()[1]
    if os.fork() == 0:
        return []
    return [os.waitstatus_to_exitcode(status) for status in (first, os.wait()[1])]


def invert(n: int) -> Decimal:
    return Decimal(1 / n)


def slot_of(task) -> int:
    return task.slot
