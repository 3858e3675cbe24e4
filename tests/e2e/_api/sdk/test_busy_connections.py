"""Connections with more calls than their limit, and streams that are sent ahead of their reader."""

import socket
from contextlib import AsyncExitStack, asynccontextmanager
from math import inf

import pytest
import trio

from pyswarm import Cluster, ResourceExhausted
from pyswarm._api.control import server
from pyswarm._api.control.call_limits import CallLimits
from pyswarm._api.control.client import Connection
from pyswarm._api.control.codec import Wire
from pyswarm._api.control.frames import Op
from pyswarm.model import Resource
from support.calling_styles import daemon
from support.credentials import Report, manager_and_task
from support.replicas import connect, running
from support.swarms import WAIT_S, until

pytestmark = pytest.mark.long


@pytest.fixture(params=["unix", "network"])
def served(request, tmp_path):
    """Run a node, and yield a function that connects to it."""

    @asynccontextmanager
    async def serve():
        with trio.fail_after(WAIT_S):
            if request.param == "unix":
                async with daemon(tmp_path):
                    yield lambda: Cluster.connect(tmp_path / "control.sock")
            else:
                async with running(tmp_path, 1) as swarm:
                    yield lambda: connect(*swarm.addrs)

    return serve


@pytest.fixture
def small_limits(monkeypatch):
    monkeypatch.setattr(server, "CALLS_MAX", 4)
    monkeypatch.setattr(server, "REQUESTS_BYTES_MAX", 25_000)


@pytest.mark.usefixtures("small_limits")
async def test_calls_beyond_the_limits_wait_for_their_turn(served):
    async with served() as client, client() as cluster:
        reports = cluster.objects(Report)
        async with trio.open_nursery() as nursery:
            for number in range(60):
                nursery.start_soon(reports.create, str(number), Report(text="x" * 300 * number))
                nursery.start_soon(reports.list)
        assert len(await reports.list()) == 60


@pytest.mark.usefixtures("small_limits")
async def test_the_waiters_of_a_lock_do_not_hold_up_its_holder():
    async def count():
        async with limited.lock("reports/x", ttl=2):
            report = await reports.get("eu-1")
            await trio.sleep(1)
            await report.update(Report(report.spec.rows + 1))

    async with manager_and_task() as (_, _, limited):
        reports = limited.objects(Report)
        await reports.create("eu-1", Report())
        async with trio.open_nursery() as nursery:
            for _ in range(12):
                nursery.start_soon(count)
        assert (await reports.get("eu-1")).spec.rows == 12


@pytest.mark.usefixtures("small_limits")
async def test_cancelled_calls_make_room_and_a_queued_write_is_never_sent(served):
    async with served() as client, client() as cluster:
        reports = cluster.objects(Report)
        report = await reports.create("first", Report())
        for _ in range(10):
            async with trio.open_nursery() as nursery:
                for _ in range(9):
                    nursery.start_soon(report.wait_for, lambda current: False)
                await reports.list()
                nursery.cancel_scope.cancel()
        await report.wait_for(lambda current: True)

        limits = cluster._backend.connection._limits
        limits.calls_max = 0
        with trio.move_on_after(0.05):
            await reports.create("queued", Report())
        limits.calls_max = 4
        await reports.create("last", Report())
        assert [one.name for one in await reports.list()] == ["first", "last"]


@pytest.mark.usefixtures("small_limits")
async def test_a_server_refuses_a_client_that_does_not_queue():
    async with manager_and_task() as (swarm, _, limited), trio.open_nursery() as nursery:
        report = await limited.objects(Report).create("eu-1", Report())
        limited._backend.connection._limits = CallLimits(inf, inf)  # as in earlier releases
        for _ in range(4):
            nursery.start_soon(report.wait_for, lambda current: False)
        await swarm.advance("1s")
        with trio.fail_after(1), pytest.raises(ResourceExhausted, match="limit of 4 waits"):
            await report.wait_for(lambda current: True)
        nursery.cancel_scope.cancel()


@pytest.mark.usefixtures("small_limits")
async def test_queued_writes_are_applied_once_across_a_failover(tmp_path):
    async with running(tmp_path, 3) as swarm, connect(*swarm.addrs) as client:
        reports, created = client.objects(Report), []

        async def create(name):
            created.append(await reports.create(name, Report()))

        async with trio.open_nursery() as nursery:
            for number in range(300):
                nursery.start_soon(create, str(number))
            await until(lambda: bool(created))
            await swarm.stop(swarm.addrs.index(client.addr))
        assert {*await reports.list()} == {*created} and len(created) == 300


async def test_a_change_is_encoded_once_and_needs_no_request(served, monkeypatch):
    encoded, requests = [], []
    encode, send_call = Wire._encode_stored, Connection.send_call

    def count_encoding(self, value):
        encoded.extend([value] * isinstance(value, Resource))
        return encode(self, value)

    def count_request(self, op, *args, **kwargs):
        requests.append(op)
        return send_call(self, op, *args, **kwargs)

    async with served() as client, AsyncExitStack() as stack:
        clusters = [await stack.enter_async_context(client()) for _ in range(5)]
        report = await clusters.pop().objects(Report).create("one", Report())
        watches = [cluster.objects(Report).watch() for cluster in clusters]
        for rows in range(6):
            assert [(await anext(watch)).spec.rows for watch in watches] == [rows] * 4
            if rows == 2:
                monkeypatch.setattr(Wire, "_encode_stored", count_encoding)
                monkeypatch.setattr(Connection, "send_call", count_request)
            await report.update(Report(rows + 1))
    assert requests == [Op.CALL] * 4
    assert len(encoded) == 2 * 4  # for the writer, and for the watchers


async def test_a_reader_that_pauses_gets_every_change_but_is_sent_only_a_few(served):
    async with served() as client, client() as writer, client() as reader:
        report = await writer.objects(Report).create("one", Report())
        async with reader.objects(Report).watch() as changes:
            assert (await anext(changes)).spec.rows == 0
            with trio.move_on_after(0.01):
                await anext(changes)
            for rows in range(1, 40):
                await report.update(Report(rows, "x" * 20_000))
            await reader.objects(Report).list()
            (request,) = reader._backend.connection._pending.values()
            assert 0 < len(request.items) <= 2 * server.AHEAD_BYTES // 20_000
            assert [(await anext(changes)).spec.rows for _ in range(39)] == [*range(1, 40)]


async def test_items_that_the_socket_does_not_take_at_once_arrive_whole(served, monkeypatch):
    send = socket.socket.send

    async with served() as client, client() as cluster:
        report = await cluster.objects(Report).create("one", Report())
        monkeypatch.setattr(socket.socket, "send", lambda self, data: send(self, data[:700]))
        async with cluster.objects(Report).watch() as changes, client() as writer:
            for rows in range(8):
                assert (await anext(changes)).spec.rows == rows
                await writer.objects(Report).apply(report.name, Report(rows + 1, "x" * 2000))
