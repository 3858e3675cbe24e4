"""The clock delivers every tick, but wakes up only for those that can have an effect."""

from unittest.mock import Mock

import pytest
import trio

from pyswarm.raftnode.clock import TickClock

pytestmark = pytest.mark.virtual_time


async def started(quiet=4, leader=2):
    """Return a clock with ticks of 2 s that starts at 100 s, and its replica."""
    await trio.sleep_until(100)
    replica = Mock(id=1, leader=leader, quiet_ticks=lambda: quiet)
    clock = TickClock(replica, 2)
    clock.start()
    return clock, replica


@pytest.mark.parametrize(
    ("quiet", "leader", "every_tick", "ticks"),
    [(4, 2, False, 4), (4, 1, False, 5), (0, 2, False, 1), (4, 1, True, 1)],
)
async def test_quiet_ticks_are_delivered_together(quiet, leader, every_tick, ticks):
    clock, replica = await started(quiet, leader)
    for total in (ticks, 2 * ticks):
        await clock.sleep(every_tick=every_tick)
        clock.check_lease()
        assert (clock.now, replica.tick.call_count) == (100 + 2 * total, total)
    assert not replica.forget_lease.called


@pytest.mark.parametrize(("quiet", "woken_at"), [(1, 106), (3, 108)])
async def test_an_input_gets_the_due_ticks_and_can_only_shorten_the_sleep(quiet, woken_at):
    clock, replica = await started()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: clock.sleep(every_tick=False))
        await trio.sleep(3.999)
        clock.refresh()
        assert replica.tick.call_count == 2
        replica.quiet_ticks = lambda: quiet
        clock.reschedule(every_tick=False)
    assert clock.now == woken_at == 100 + 2 * replica.tick.call_count


@pytest.mark.parametrize(("stall", "next_tick", "ended"), [(3, 104, 0), (5, 107, 1)])
async def test_a_stall_skips_its_ticks_and_ends_the_lease(stall, next_tick, ended):
    clock, replica = await started()
    await trio.sleep(stall)
    for _ in range(2):
        await clock.sleep(every_tick=True)
        clock.check_lease()
    assert (clock.now, replica.tick.call_count) == (next_tick, 2)
    assert replica.forget_lease.call_count == ended


async def test_late_ticks_do_not_extend_a_later_lease():
    clock, replica = await started()
    for ended in (1, 2):
        await trio.sleep(2.01)
        clock.check_lease()
        assert replica.forget_lease.call_count == ended - 1
        await trio.sleep(0.02)
        clock.check_lease()
        assert replica.forget_lease.call_count == ended
        await clock.sleep(every_tick=True)
