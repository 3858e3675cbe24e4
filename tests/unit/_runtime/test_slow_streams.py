"""Logs, commands and the connections of tasks, with slow links, slow readers and lost messages."""

from __future__ import annotations

from contextlib import asynccontextmanager
from math import inf
from types import SimpleNamespace

import pytest
import trio

from pyswarm import Unavailable
from pyswarm._core.agent import LogLine
from pyswarm._runtime.log_broker import CommandQuery, LogBroker, LogQuery
from pyswarm._runtime.relay import Relay
from pyswarm._runtime.tls import wire
from pyswarm.model.session import ManagerAddress

pytestmark = pytest.mark.virtual_time

LINES = [LogLine("stdout", float(number // 100), b"%1000d" % number) for number in range(600)]
LOG_BYTES = 600_000
LOG, COMMAND = LogQuery("task"), CommandQuery("task", "", ("cat", "log"))


class Node:
    """A node whose task has logged ``LINES``. Only the bulk lane of its link takes time."""

    def __init__(self, name, nursery, bytes_per_s):
        self.identity = SimpleNamespace(swarm_id="swarm", is_manager=True, node_id=name)
        self.machine = SimpleNamespace(identity=self.identity, node_id=name, manager=self)
        self.bridge = SimpleNamespace(executor=self)
        self.message_handlers, self.halted = {}, None
        self.store, self.observe = SimpleNamespace(node=lambda id: None), lambda *event: None
        self.sent_bytes = self.sent_messages = 0
        self.lost = ()  # the numbers of the messages that do not arrive
        self._nursery = nursery
        self._bulk, queued = trio.open_memory_channel(inf)
        nursery.start_soon(self._carry, queued, bytes_per_s)
        self.restart()

    def restart(self):
        self.broker, self.relay = LogBroker(self, self._nursery), Relay(self, self._nursery)
        self.broker._command_output = self.logs

    async def logs(self, task_id, *, since=0.0, follow=False, tail=None):
        for line in LINES[-tail:] if tail else LINES:
            if line.time >= since:
                yield line

    def send(self, addr, message, node_id):
        data = wire.encode(message)
        self.sent_bytes += len(data)
        self.sent_messages += 1
        if self.sent_messages not in self.lost:
            is_bulk = wire.kind_of(type(message)).lane(message) is wire.Lane.BULK
            (self._bulk.send_nowait if is_bulk else self._deliver)(data)
        return True

    async def _carry(self, queued, bytes_per_s):
        async for data in queued:
            await trio.sleep(len(data) / bytes_per_s)
            self._deliver(data)

    def _deliver(self, data):
        kind, message = wire.decode(data)
        self.peer.message_handlers[kind.cls](self.identity, "", message)


@asynccontextmanager
async def two_nodes(bytes_per_s=inf):
    async with trio.open_nursery() as nursery:
        manager, worker = (Node(name, nursery, bytes_per_s) for name in ("manager", "worker"))
        manager.peer, worker.peer = worker, manager
        yield manager, worker
        nursery.cancel_scope.cancel()


async def read(manager, query, *, pause_s=0, after_batch=lambda: None):
    received = []

    async def put(lines):
        received.extend(lines)
        after_batch()
        await trio.sleep(pause_s if len(received) == len(lines) else 0)

    await manager.broker.fetch("worker", "", query, put)
    return received


@pytest.mark.parametrize("query", [LOG, COMMAND])
async def test_a_reader_that_pauses_gets_each_line_once(query):
    async with two_nodes() as (manager, worker):
        assert await read(manager, query, pause_s=200) == LINES
        assert worker.sent_bytes < 1.05 * LOG_BYTES


@pytest.mark.parametrize("query", [LOG, COMMAND])
async def test_output_that_takes_minutes_is_sent_once(query):
    async with two_nodes(bytes_per_s=2000) as (manager, worker):
        assert await read(manager, query) == LINES
        assert worker.sent_bytes < 1.05 * LOG_BYTES


@pytest.mark.parametrize("number", [1, 2, 4])
@pytest.mark.parametrize("sender", [0, 1], ids=["request", "response"])
async def test_a_lost_message_loses_no_line(sender, number):
    async with two_nodes() as nodes:
        nodes[sender].lost = [number]
        assert await read(nodes[0], LOG) == LINES


async def test_a_silent_node_is_given_up_after_thirty_seconds():
    async with two_nodes() as (manager, worker):
        worker.lost = range(2, 100)
        with trio.fail_after(31), pytest.raises(Unavailable, match="does not answer"):
            await read(manager, LOG)


@pytest.mark.parametrize("tail", [None, 10, 450])
async def test_a_log_continues_after_its_last_line_when_its_node_restarts(tail):
    async with two_nodes() as (manager, worker):
        lines = await read(manager, LogQuery("task", tail=tail), after_batch=worker.restart)
        assert lines == (LINES[-tail:] if tail else LINES)


async def test_a_command_is_not_repeated_when_its_node_restarts():
    async with two_nodes() as (manager, worker):
        with pytest.raises(Unavailable, match="has restarted"):
            await read(manager, COMMAND, after_batch=worker.restart)


async def relayed(manager, worker, data):
    """Send data as a task of the worker, and return what the manager receives."""

    async def send():
        stream = await worker.relay.open(ManagerAddress(node_id="manager", addr=""), "task")
        await stream.send_all(data)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        stream = await manager.relay.accept()
        assert await stream.receive_some() == b"task"
        return await stream.receive_some()


async def test_a_tasks_slow_chunk_is_sent_once():
    async with two_nodes(bytes_per_s=10_000) as (manager, worker):
        assert await relayed(manager, worker, bytes(60_000)) == bytes(60_000)
        assert worker.sent_bytes < 61_000


@pytest.mark.parametrize("size", [100, 60_000])
async def test_a_tasks_lost_chunk_is_sent_again(size):
    async with two_nodes() as (manager, worker):
        worker.lost = [2]
        assert await relayed(manager, worker, bytes(size)) == bytes(size)


async def test_a_tasks_small_call_does_not_wait_behind_logs():
    async with two_nodes(bytes_per_s=10_000) as (manager, worker), trio.open_nursery() as nursery:
        nursery.start_soon(read, manager, LOG)
        await trio.sleep(1)
        with trio.fail_after(1):
            assert await relayed(manager, worker, b"renewal") == b"renewal"
