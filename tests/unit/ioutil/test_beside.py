"""What goes on beside a block, when it fails and when it is cancelled."""

from __future__ import annotations

import pytest
import trio

from pyswarm.ioutil.errorgroups import beside


async def test_an_error_comes_out_as_itself() -> None:
    with pytest.raises(KeyError):
        async with beside(trio.sleep_forever):
            raise KeyError


async def test_a_cancellation_takes_an_error_along() -> None:
    """Who runs this in a task of the system catches errors by class, and no group."""

    async def fail() -> None:
        try:
            await trio.sleep_forever()
        finally:
            raise KeyError

    with trio.move_on_after(0) as scope:
        async with beside(fail):
            await trio.sleep_forever()
    assert scope.cancelled_caught
