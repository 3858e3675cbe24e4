"""A client on a slow link is slow, and nothing worse."""

from __future__ import annotations

import random
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
import trio.testing

from pyswarm import Cluster, LeaseLost
from pyswarm._api.control import client as client_module, server as server_module
from pyswarm._api.control.client import Connection
from pyswarm._api.control.frames import (
    ANSWER_BYTES_MAX,
    FRAME_S,
    HEAD,
    IN_PIECES,
    PIECE_BYTES,
    REQUEST_BYTES_MAX,
    BadFrame,
    Frames,
)
from pyswarm._api.control.send_window import SendWindow
from pyswarm._api.sdk.backends.local.clients import ClientServer
from pyswarm._api.sdk.backends.remote import RemoteBackend
from pyswarm.testing import LocalSwarm

pytestmark = pytest.mark.virtual_time

BYTES_PER_S = 15_000
LARGE = random.Random(0).randbytes(500_000)  # it takes longer than a lease and every timeout


class SlowStream:
    """One end of a link, which counts the bytes that it sends."""

    def __init__(self, stream):
        self._stream = stream
        self.receive_some, self.aclose = stream.receive_some, stream.aclose
        self.sent_bytes = 0
        self.is_cut = False

    async def send_all(self, data):
        await trio.sleep(len(data) / BYTES_PER_S)
        self.sent_bytes += len(data)
        if not self.is_cut:
            await self._stream.send_all(data)


class ProxiedStream(SlowStream):
    """A link of 1 Mbit/s behind a proxy that accepts any amount of data."""

    def __init__(self, stream, nursery):
        super().__init__(stream)
        accepted, queued = trio.open_memory_channel(float("inf"))
        self.send_all = accepted.send
        nursery.start_soon(self._forward, queued)

    async def _forward(self, queued):
        async for data in queued:
            await trio.sleep(len(data) / 125_000)
            await self._stream.send_all(data)


@asynccontextmanager
async def slow_client(*, has_proxy=False, seed=0):
    """Yield a client of a swarm with one large config, its uplink and its downlink."""
    async with (
        LocalSwarm(managers=1, workers=0, virtual_time=True, seed=seed) as swarm,
        trio.open_nursery() as nursery,
    ):
        manager = await swarm.leader()
        await manager.configs.create("large", LARGE)
        link = partial(ProxiedStream, nursery=nursery) if has_proxy else SlowStream
        up, down = map(link, trio.testing.memory_stream_pair())
        server = ClientServer(manager._backend)
        nursery.start_soon(server._serve, Frames(down, bytes_max=REQUEST_BYTES_MAX), None, list)
        connection = Connection()
        frames = Frames(up, bytes_max=ANSWER_BYTES_MAX)
        async with connection.kept_by(partial(connection.run_on, frames)):
            yield Cluster(RemoteBackend(connection)), up, down
        nursery.cancel_scope.cancel()


async def download(client):
    assert [config.name for config in await client.configs.list()] == ["large"]


async def upload(client, name="upload"):
    assert (await client.secrets.create(name, LARGE)).name == name


async def many_small_transfers(client):
    async with trio.open_nursery() as nursery:
        for number in range(25):
            nursery.start_soon(client.configs.create, f"small-{number}", LARGE[:20_000])


@pytest.mark.parametrize("transfer", [download, upload, many_small_transfers])
async def test_a_lock_stays_held_during_a_transfer(transfer):
    async with slow_client() as (client, _, _), client.lock("deploy") as lease:
        began = trio.current_time()
        await transfer(client)
        assert trio.current_time() - began > max(lease.ttl, FRAME_S)
        assert lease.is_held


@pytest.mark.parametrize("transfer", [download, upload])
async def test_health_answers_during_a_transfer(transfer):
    async with slow_client() as (client, _, _), trio.open_nursery() as nursery:
        nursery.start_soon(transfer, client)
        await trio.sleep(1)
        assert (await client.health()).is_ready


@pytest.mark.seeds("seed", range(6))
async def test_a_lock_stays_held_during_transfers_through_a_proxy(seed):
    async with (
        slow_client(has_proxy=True, seed=seed) as (client, _, _),
        client.lock("deploy") as lease,
    ):
        async with trio.open_nursery() as nursery:
            for number in range(4):
                nursery.start_soon(download, client)
                nursery.start_soon(upload, client, f"upload-{number}")
        assert lease.is_held


async def test_the_window_grows_on_a_fast_link_with_a_long_round_trip():
    window = SendWindow()

    async def round_trip():
        await trio.sleep(0.1)
        window.on_receipt()

    with trio.fail_after(1):
        async with trio.open_nursery() as nursery:
            for _ in range(1000):
                assert window.count(PIECE_BYTES)
                nursery.start_soon(round_trip)
                await window.wait()


async def test_arriving_bytes_do_not_extend_a_lease():
    async with slow_client() as (client, up, _), trio.open_nursery() as nursery:
        with pytest.raises(LeaseLost):
            async with client.lock("deploy", ttl=10):
                nursery.start_soon(download, client)
                await trio.sleep(1)
                up.is_cut = True
                await trio.sleep(9)


async def test_queued_calls_are_not_refused_while_an_upload_advances(monkeypatch):
    monkeypatch.setattr(server_module, "REQUESTS_BYTES_MAX", 600_000)
    monkeypatch.setattr(client_module, "STALLED_S", 10)
    async with slow_client() as (client, _, _), trio.open_nursery() as nursery:
        nursery.start_soon(upload, client, "first")
        nursery.start_soon(upload, client, "second")


async def test_an_upload_that_is_given_up_before_its_turn_is_not_sent():
    async with slow_client() as (client, up, _):
        for _ in range(3):
            with pytest.raises(trio.TooSlowError), trio.fail_after(2):
                await upload(client)
        await client.secrets.list()
        assert up.sent_bytes < 1.1 * len(LARGE)


async def test_a_long_download_does_not_set_back_the_swarms_time():
    async with slow_client() as (client, _, _):
        lead = client._backend.cluster_time() - trio.current_time()
        await trio.sleep(server_module.DESCRIBE_EVERY_S)
        await download(client)
        assert client._backend.cluster_time() - trio.current_time() == pytest.approx(lead, abs=3)


async def test_uploaded_code_is_not_downloaded_again(tmp_path):
    (tmp_path / "weights.bin").write_bytes(LARGE)
    async with slow_client() as (client, up, down):
        await client.services.create("web", command="true", replicas=0, code=[tmp_path])
        assert up.sent_bytes > len(LARGE) > 20 * down.sent_bytes


async def test_frames_before_the_handshake_are_sent_whole_however_long_they_take():
    near, far = trio.testing.memory_stream_pair()
    frames = Frames(SlowStream(near), bytes_max=0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(frames.write_packed, LARGE)
        await trio.sleep(1)
        await frames.write_packed(b"urgent")
    assert await far.receive_some() == HEAD.pack(len(LARGE)) + LARGE + HEAD.pack(6) + b"urgent"


FIRST_PIECE = HEAD.pack(IN_PIECES | 100_000) + bytes(PIECE_BYTES)


@pytest.mark.parametrize(
    ("data", "message"),
    [
        pytest.param(FIRST_PIECE, "no progress", id="stalled"),
        pytest.param(HEAD.pack(IN_PIECES), "out of order", id="no beginning"),
        pytest.param(FIRST_PIECE + HEAD.pack(IN_PIECES | 9), "out of order", id="two beginnings"),
        pytest.param(FIRST_PIECE + HEAD.pack(100_000), "at most 65536", id="large frame between"),
        pytest.param(HEAD.pack(IN_PIECES | 200_001), "at most 200000", id="too large"),
    ],
)
async def test_bad_pieces_end_the_connection(data, message):
    near, far = trio.testing.memory_stream_pair()
    await far.send_all(data)
    with pytest.raises(BadFrame, match=message):
        await Frames(near, bytes_max=200_000).read()
