"""A stream that reads ahead for other threads behaves like one that is asked for each batch."""

import asyncio
import math
import threading

import pytest
import trio
import trio.testing

from pyswarm import blocking
from pyswarm._api.sdk.streams import Stream
from pyswarm._io.loops import LoopThread
from pyswarm._io.loops.read_ahead import UNREAD_MAX
from pyswarm.testing import LocalSwarm
from support.object_caches import Flag


class Numbers:
    def __init__(self, loop):
        self.loop, self.closed = loop, threading.Event()
        self.sender, self.receiver = trio.open_memory_channel(math.inf)

    def stream(self):
        stream = Stream(self.loop, self)
        stream._reads_ahead = True
        self.send([-1])
        assert stream._next_blocking() == -1
        return stream

    def send(self, *batches):
        """Offer batches, and return how many the stream has left."""
        self.loop.ask(lambda: [self.sender.send_nowait(batch) for batch in batches])
        self.loop.call(trio.testing.wait_all_tasks_blocked)
        return self.sender.statistics().current_buffer_used

    async def open(self):
        pass

    async def take(self):
        if isinstance(batch := await self.receiver.receive(), Exception):
            raise batch
        return batch

    def close(self):
        self.closed.set()


@pytest.fixture
def numbers():
    loop = LoopThread()
    loop.start()
    yield Numbers(loop)
    loop.stop()


async def read_all(stream):
    return [item async for item in stream]


def test_the_buffer_is_limited_and_nothing_is_lost(numbers):
    stream, items = numbers.stream(), [*range(UNREAD_MAX + 5)]
    assert numbers.send(*([item] for item in items), None) == 6
    assert asyncio.run(read_all(stream)) == items


def test_an_error_follows_the_items_and_reading_can_continue(numbers):
    stream = numbers.stream()
    numbers.send([1], OSError("broken"), [2], None)
    assert stream._next_blocking() == 1
    with pytest.raises(OSError, match="broken"):
        stream._next_blocking()
    assert asyncio.run(read_all(stream)) == [2]


def test_a_cancelled_read_loses_nothing(numbers):
    async def main(stream):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(stream), 0.01)
        numbers.send([1], None)
        return await read_all(stream)

    assert asyncio.run(main(numbers.stream())) == [1]


@pytest.mark.parametrize("end", ["exhausted", "closed", "stopped"])
def test_readers_of_all_kinds_share_the_items_and_the_end(numbers, end):
    def read_blocking():
        with pytest.raises(StopAsyncIteration):
            for item in iter(stream._next_blocking, None):
                items.append(item)

    async def read():
        async for item in stream:
            items.append(item)

    async def main():
        readers = asyncio.gather(
            read(),
            numbers.loop.run(read),
            asyncio.to_thread(read_blocking),
            return_exceptions=end == "stopped",
        )
        for item in range(20):
            numbers.send([item])
            while item not in items:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
        {
            "exhausted": lambda: numbers.send(None),
            "closed": stream.close,
            "stopped": numbers.loop.stop,
        }[end]()
        assert (await readers)[::2] == [None, None]

    stream, items = numbers.stream(), []
    asyncio.run(main())
    assert items == [*range(20)]


def test_a_dropped_stream_releases_its_source(numbers):
    numbers.stream()
    assert numbers.closed.wait(30)
    assert numbers.send([1]) == 1


def test_virtual_time_passes_while_blocking_code_waits_for_a_watch():
    with blocking.Block(LocalSwarm(1, 0, virtual_time=True)) as swarm:
        flags = swarm.managers[0].objects(Flag)
        flags.create("flag", Flag(), ttl=5)
        with flags.watch() as changes:
            assert [next(changes).action for _ in range(2)] == ["create", "remove"]
