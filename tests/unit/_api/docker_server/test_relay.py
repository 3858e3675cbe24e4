"""The answers that the relay merges from the swarm and from a container engine."""

from __future__ import annotations

from contextlib import aclosing, asynccontextmanager

import trio
import trio.testing

from pyswarm._api.docker_server.read_only import read_only
from pyswarm._api.docker_server.relay import EngineRelay
from pyswarm._api.docker_server.server import Engine
from pyswarm._core.docker_api.host_operations import InitSwarm
from support.daemon_host import hosted


class SilentEngine:
    """An engine on which nothing happens."""

    @asynccontextmanager
    async def open(self, method, path, query):
        yield await trio.sleep_forever()


async def test_a_closed_stream_of_events_ends_its_watch_of_the_store(tmp_path):
    async with hosted(tmp_path) as host:
        await host.init(InitSwarm(listen_addr="0.0.0.0:2377"))
        watches = host.member().node.store._history._watches
        before = len(watches)
        relay = EngineRelay(SilentEngine(), Engine(host).respond, combined=None)
        answer = await relay.respond("GET", "/events?since=1", {}, b"")
        async with aclosing(answer.items) as events:
            await anext(events)
            assert len(watches) == before + 1
        await trio.testing.wait_all_tasks_blocked()
        assert len(watches) == before


async def test_events_have_the_format_that_the_client_prefers(tmp_path):
    async with hosted(tmp_path) as host:
        await host.init(InitSwarm(listen_addr="0.0.0.0:2377"))
        respond = read_only(EngineRelay(SilentEngine(), Engine(host).respond, None).respond)
        for version, accept, subtype in (
            ("/v1.52", "application/json-seq", "json-seq"),
            ("", "application/x-ndjson; q=0.5, Application/JSON-seq", "json-seq"),
            ("", "application/json-seq;q=0.1,application/x-ndjson", "x-ndjson"),
            ("", "application/json-seq;q=0, */*", "json"),
            ("/v1.51", "application/json-seq", "json"),
        ):
            answer = await respond("GET", f"{version}/events?since=1", {"accept": accept}, b"")
            assert answer.head.content_type == f"application/{subtype}"
            async with aclosing(answer.items) as events:
                for line in (await anext(events)).splitlines():
                    assert line.startswith(b"\x1e{" if subtype == "json-seq" else b"{")
