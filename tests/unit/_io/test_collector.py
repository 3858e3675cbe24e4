"""Garbage collector tuning: objects are frozen periodically, and a leader never unfreezes."""

from __future__ import annotations

import gc

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from pyswarm import CallableExecutor, Cluster
from pyswarm._io.host.collector import THAW_EVERY_S, keep_frozen


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """What is asked of the collector, in order."""
    asked: list[str] = []

    def collect() -> None:
        asked.append("collect")
        for callback in gc.callbacks:
            callback("stop", {"generation": 2})

    monkeypatch.setattr(gc, "callbacks", [])
    monkeypatch.setattr(gc, "collect", collect)
    for name in ("freeze", "unfreeze"):
        monkeypatch.setattr(gc, name, lambda name=name: asked.append(name))
    return asked


@pytest.mark.parametrize("leads", [False, True])
def test_collector_freezes_periodically_and_unfreezes_only_on_non_leaders(
    calls: list[str], leads: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pyswarm._io.host.collector.FREEZE_EVERY_S", 600.0)

    async def main() -> None:
        with trio.move_on_after(2.5 * THAW_EVERY_S):
            await keep_frozen(lambda: leads)

    trio.run(main, clock=MockClock(autojump_threshold=0))
    assert calls[:4] == ["collect", "freeze"] * 2
    assert calls.count("freeze") == 15
    assert calls.count("unfreeze") == (1 if leads else 3), "the last one when it ends"
    assert calls[-1] == "unfreeze"


@pytest.mark.long
@pytest.mark.parametrize("tuned", [False, True])
def test_a_cluster_freezes_where_it_was_asked_to(tuned: bool) -> None:
    async def main() -> int:
        async with Cluster.init(executor=CallableExecutor({}), tune_gc=tuned):
            await trio.testing.wait_all_tasks_blocked(0.01)
            return gc.get_freeze_count()

    gc.unfreeze()  # what the tests' own set-up has frozen
    before = gc.get_freeze_count()
    assert (trio.run(main) > before) is tuned
    assert gc.get_freeze_count() == before


async def test_the_survivors_of_any_full_collection_are_frozen() -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keep_frozen, lambda: True)
        await trio.testing.wait_all_tasks_blocked()
        survivor: list[object] = []
        assert any(one is survivor for one in gc.get_objects())
        gc.collect()
        assert not any(one is survivor for one in gc.get_objects())
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("own", "tuned"), [(700, 3000), (0, 0), (50_000, 50_000)])
async def test_low_gc_threshold_is_raised_and_restored(
    calls: list[str], own: int, tuned: int
) -> None:
    before = gc.get_threshold()
    gc.set_threshold(own)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_frozen, lambda: False)
            await wait_all_tasks_blocked()
            assert gc.get_threshold()[0] == tuned
            nursery.cancel_scope.cancel()
        assert gc.get_threshold() == (own, *before[1:])
    finally:
        gc.set_threshold(*before)
