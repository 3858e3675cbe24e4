"""A background task that runs alongside a block: failure and cancellation."""

from __future__ import annotations

import pytest
import trio

from pyswarm._io.failures.errorgroups import run_alongside


async def test_background_error_is_raised_without_a_group() -> None:
    with pytest.raises(KeyError):
        async with run_alongside(trio.sleep_forever):
            raise KeyError


async def test_cancellation_suppresses_a_concurrent_error() -> None:
    """A caller in a system task catches errors by class, so it must not get an exception group."""

    async def fail() -> None:
        try:
            await trio.sleep_forever()
        finally:
            raise KeyError

    with trio.move_on_after(0) as scope:
        async with run_alongside(fail):
            await trio.sleep_forever()
    assert scope.cancelled_caught
