"""The driver: the order in which it processes inputs, and its timers."""

from __future__ import annotations

from collections import deque
from typing import Any

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from pyswarm._core.node import Call
from pyswarm._core.node.base.calls import Barrier, HandOver
from pyswarm._core.node.base.inputs import CALL_BATCH_MAX, CallBatch, take_next_input
from pyswarm._runtime.driver import BATCH_MAX_S, INPUTS_PER_BATCH, Driver
from pyswarm.model.requests import RemoveService, Request

WAKE = "wake"


class Clock:
    """trio's clock, which a test may replace with a mock."""

    def monotonic(self) -> float:
        return trio.current_time()

    def realtime(self) -> float:
        return trio.current_time()


class Recorder:
    """A state machine that records each input and returns it as an effect."""

    def __init__(self) -> None:
        self.taken: list[Any] = []
        self.at: float | None = None

    def step(self, now: float, input: Any) -> list[Any]:
        self.taken.append(input)
        return [input]

    def wake_at(self) -> float | None:
        return self.at


class DriverHarness:
    def __init__(self) -> None:
        self.machine = Recorder()
        self.driver = Driver(self.machine, Clock(), wake=self._wake, perform=self.perform)

    def _wake(self) -> str:
        self.machine.at = None
        return WAKE

    def perform(self, effect: Any) -> None:
        if effect == "stop":
            self.driver.stop()
        elif effect == "again":
            self.driver.post("more")


async def test_inputs_are_processed_in_order_including_those_from_effects() -> None:
    harness = DriverHarness()
    for input in ("again", "x", "stop", "never"):
        harness.driver.post(input)
    await harness.driver.run()
    assert harness.machine.taken == [WAKE, "again", "x", "stop"]
    assert harness.driver.waiting == 2


async def test_inputs_may_come_from_any_thread() -> None:
    harness = DriverHarness()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.driver.run)
        await trio.to_thread.run_sync(harness.driver.post, "stop")
    assert harness.machine.taken == [WAKE, "stop"]


async def test_driver_yields_to_other_tasks_between_many_inputs() -> None:
    harness, seen = DriverHarness(), []

    async def look() -> None:
        while len(harness.machine.taken) < 3 * INPUTS_PER_BATCH:
            seen.append(len(harness.machine.taken))
            await trio.lowlevel.checkpoint()
        harness.driver.stop()

    for number in range(3 * INPUTS_PER_BATCH):
        harness.driver.post(number)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.driver.run)
        nursery.start_soon(look)
    assert any(1 < count <= 2 * INPUTS_PER_BATCH + 1 for count in seen)


def test_driver_wakes_at_the_machines_deadline() -> None:
    trio.run(ride_for_eight_seconds, clock=MockClock(autojump_threshold=0))


async def ride_for_eight_seconds() -> None:
    harness = DriverHarness()
    taken = harness.machine.taken
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.driver.run)
        await wait_all_tasks_blocked()
        assert taken == [WAKE]
        harness.machine.at = trio.current_time() + 7.0
        harness.driver.post("x")
        await trio.sleep(6.9)
        assert taken == [WAKE, "x"]
        await trio.sleep(0.2)
        assert taken == [WAKE, "x", WAKE]
        harness.driver.post("stop")
    assert taken[-1] == "stop"


async def test_input_to_an_idle_driver_is_processed_inline() -> None:
    harness = DriverHarness()
    taken = harness.machine.taken
    async with trio.open_nursery() as nursery:
        nursery.start_soon(harness.driver.run)
        harness.driver.act("early")
        assert taken == []  # it has not begun
        await wait_all_tasks_blocked()
        assert taken == [WAKE, "early"]
        harness.driver.act("again")
        assert taken[2:] == ["again", "more"]
        harness.driver.post("x")
        harness.driver.act("y")
        assert taken[4:] == []  # nobody overtakes
        await wait_all_tasks_blocked()
        assert taken[4:] == ["x", "y"]
        harness.driver.act("stop")
    assert taken[-1] == "stop"


def test_inline_input_can_bring_the_wake_time_forward() -> None:
    async def main() -> None:
        harness = DriverHarness()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(harness.driver.run)
            for seconds in (7.0, 3.0):
                await wait_all_tasks_blocked()
                harness.machine.at = trio.current_time() + seconds
                harness.driver.act("x")
            await trio.sleep(2.9)
            assert harness.machine.taken == [WAKE, "x", "x"]
            await trio.sleep(0.2)
            assert harness.machine.taken == [WAKE, "x", "x", WAKE]
            harness.driver.act("stop")

    trio.run(main, clock=MockClock(autojump_threshold=0))


async def test_machine_exception_is_raised_in_the_driver() -> None:
    harness = DriverHarness()

    def fail(now: float, input: Any) -> list[Any]:
        raise LookupError(input)

    async def ask() -> None:
        await wait_all_tasks_blocked()
        harness.machine.step = fail  # type: ignore[method-assign]
        harness.driver.act("x")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask)
        with pytest.raises(LookupError):
            await harness.driver.run()


def call(body: Any) -> Call:
    return Call(1, body)


def request() -> Call:
    return call(Request("id", RemoveService("id")))


@pytest.mark.parametrize(
    ("waiting", "sizes"),
    [
        (["x"], [0]),
        ([request()], [0]),
        ([request(), request()], [2]),
        ([request(), "x", request(), request(), call(Barrier())], [0, 0, 3]),
        ([request(), call(HandOver()), request()], [0, 0, 0]),
        ([request()] * (CALL_BATCH_MAX + 1), [CALL_BATCH_MAX, 0]),
    ],
)
def test_queued_requests_are_batched_into_one_input(waiting: list[Any], sizes: list[int]) -> None:
    inbox, found = deque(waiting), []
    while inbox:
        found.append(take_next_input(inbox))
    assert [len(one.calls) if isinstance(one, CallBatch) else 0 for one in found] == sizes
    unpacked = [
        part for one in found for part in (one.calls if isinstance(one, CallBatch) else [one])
    ]
    assert unpacked == waiting


def test_slow_steps_let_other_tasks_run_between_them() -> None:
    clock, harness, seen = MockClock(), DriverHarness(), set()
    harness.driver = Driver(
        harness.machine, Clock(), wake=harness._wake, perform=lambda _: clock.jump(2 * BATCH_MAX_S)
    )

    async def main() -> None:
        for number in range(10):
            harness.driver.post(number)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(harness.driver.run)
            while harness.driver.waiting:
                seen.add(harness.driver.waiting)
                await trio.lowlevel.checkpoint()
            harness.driver.stop()

    trio.run(main, clock=clock)
    assert len(seen) >= 5


async def test_the_effects_of_a_long_step_are_performed_in_slices_and_in_order() -> None:
    class Slow(Recorder):
        now = 0.0

        def step(self, now: float, input: Any) -> list[Any]:
            log.append(input)
            return [] if input == WAKE else [(input, number) for number in range(50)]

        def monotonic(self) -> float:
            return self.now

    def perform(effect: Any) -> None:
        log.append(effect)
        machine.now += BATCH_MAX_S / 10
        if effect == ("second", 0):
            driver.stop()

    async def other_task() -> None:
        while True:
            log.append("other")
            await trio.lowlevel.checkpoint()

    log, machine = [], Slow()
    driver = Driver(machine, machine, wake=lambda: WAKE, perform=perform)
    driver.post("first")
    driver.post("second")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(other_task)
        await driver.run()
        nursery.cancel_scope.cancel()
    effects = {name: [(name, number) for number in range(50)] for name in ("first", "second")}
    expected = [WAKE, "first", *effects["first"], "second", *effects["second"]]
    assert [one for one in log if one != "other"] == expected, "stopping loses no effect"
    assert "other" in log[log.index(("first", 0)) : log.index(("first", 49))]


async def test_urgent_inputs_overtake_the_others_and_keep_their_own_order() -> None:
    harness = DriverHarness()
    for input in "a", "stop":
        harness.driver.post(input)
    for input in "B", "C":
        harness.driver.overtake(input, str.isupper)
    await harness.driver.run()
    assert harness.machine.taken == [WAKE, "B", "C", "a", "stop"]
