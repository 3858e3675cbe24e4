"""Who gets a place for a log on a node, who waits for one, and who loses one."""

from __future__ import annotations

from collections import Counter
from contextlib import asynccontextmanager

import pytest
import trio

from pyswarm import ResourceExhausted
from pyswarm._io.host import open_files
from pyswarm._runtime import log_places
from pyswarm._runtime.log_places import READS, REMOTE_FOLLOWERS, LogPlaces, Place
from support.limits import lower

pytestmark = pytest.mark.virtual_time


class Readers:
    """Readers that keep their places for ``seconds``, without taking a line."""

    def __init__(self, nursery):
        self.places, self._nursery = LogPlaces(lambda *event: None), nursery
        self.open, self.refused, self.order = Counter(), Counter(), []

    async def start(self, caller, count=1, *, follows=False, seconds=float("inf"), name=""):
        for number in range(count):
            self._nursery.start_soon(
                self._read, caller, follows, seconds, name or f"{caller}{number}"
            )
            await trio.sleep(1e-6)

    async def _read(self, caller, follows, seconds, name):
        try:
            async with self.places.holding(Place(caller), follows=follows, is_remote=True):
                self.open[caller] += 1
                self.order.append(name)
                try:
                    await trio.sleep(seconds)
                finally:
                    self.open[caller] -= 1
        except ResourceExhausted as error:
            self.refused[caller, error.details["limit"]] += 1


@asynccontextmanager
async def started_readers():
    async with trio.open_nursery() as nursery:
        yield Readers(nursery)
        nursery.cancel_scope.cancel()


async def test_callers_that_want_all_places_of_followers_get_equal_shares(monkeypatch):
    lower(monkeypatch, REMOTE_FOLLOWERS, 6)
    async with started_readers() as readers:
        await readers.start("a", 10, follows=True)
        assert readers.open == {"a": 6}
        await readers.start("b", 10, follows=True)
        await readers.start("c", 1, follows=True)
        assert sorted(readers.open.values()) == [1, 2, 3]
        assert readers.refused.total() == 15


async def test_waiting_reads_alternate_between_callers_and_between_the_ends_of_a_queue(monkeypatch):
    lower(monkeypatch, READS, 1)
    async with started_readers() as readers:
        await readers.start("a", 5, seconds=0.1)
        await readers.start("b", 2, seconds=0.1)
        await trio.sleep(1)
        assert readers.order == ["a0", "a4", "b1", "a1", "b0", "a3", "a2"]
        assert not readers.refused


async def test_a_stalled_read_keeps_its_log_but_not_its_place(monkeypatch):
    lower(monkeypatch, READS, 2)
    async with started_readers() as readers:
        await readers.start("a", 6)
        await readers.start("b")
        await trio.sleep(4 * log_places.TURN_S)
        assert readers.open == {"a": 6, "b": 1}


async def test_a_stalled_read_ends_only_if_another_waits_and_no_other_place_is_free(monkeypatch):
    lower(monkeypatch, READS, 1)
    lower(monkeypatch, REMOTE_FOLLOWERS, 1)
    async with started_readers() as readers:
        await readers.start("a", follows=True)
        await readers.start("a")
        await trio.sleep(100)
        assert readers.open == {"a": 2}
        await readers.start("b")
        await trio.sleep(1)
        assert readers.open == {"a": 1, "b": 1}
        assert readers.refused == {("a", READS.quantity): 1}


@pytest.mark.parametrize(("files_per_log", "accepted"), [(1, 100), (0, 300)])
async def test_a_burst_of_followers_takes_only_the_spare_files(
    files_per_log, accepted, monkeypatch
):
    monkeypatch.setattr(log_places, "simulated_clock", lambda: None)
    async with started_readers() as readers:
        monkeypatch.setattr(
            open_files, "count_spare", lambda: 100 - files_per_log * readers.open["a"]
        )
        await readers.start("a", 300, follows=True)
        await trio.sleep(10)
        assert readers.open["a"] == accepted
        assert readers.refused["a", "open files"] == 300 - accepted
