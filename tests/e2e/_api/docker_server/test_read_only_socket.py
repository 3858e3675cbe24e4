"""The read-only socket serves lists, inspection and events, and nothing else."""

from __future__ import annotations

import json
import re
from base64 import b64encode
from pathlib import Path

import pytest
import trio

from pyswarm._api.docker_server.read_only import ALLOWED, REFUSAL, read_only
from pyswarm._api.docker_server.server import serve
from pyswarm._core.docker_api.host_operations import InitSwarm
from pyswarm._core.docker_api.messages import Streamed
from pyswarm._core.docker_api.routes import TABLES
from pyswarm._io.docker_client import EngineAddress, EngineClient
from pyswarm._io.docker_client.engine import EngineRefusal
from pyswarm._io.net.httpserver import Streaming
from support.engine_api_server import hosted

DISGUISED = (
    "/services/web%2Flogs?stdout=1",
    "/services/web/logs?stdout=1&x=/json",
    "/swarm/",
    "//swarm",
    "/%73warm",
    "/swarm#",
    "/configs/site/",
    "/nodes/../swarm/unlockkey",
    "/images/../swarm/json",
    "/containers/x/archive?path=/",
    "/containers/x/export",
    "/containers/x/attach/ws",
    "/images/x/get",
    "/libpod/secrets/x/json?showsecret=true",
)
CONTENT = b64encode(b"tulip").decode()


async def test_events_lack_the_arguments_of_a_command() -> None:
    async def respond(*_):
        return Streaming(Streamed(None, json_bytes), None)

    def json_bytes(event):
        return json.dumps(event).encode()

    action = 'exec_start: login --password "tulip" \\'
    events = await read_only(respond)("GET", "/events", {}, b"")
    shown = json.loads(events.head.encode({"status": action, "Action": action, "id": "a"}))
    assert shown == {"status": "exec_start: login", "Action": "exec_start: login", "id": "a"}


async def test_only_the_allow_list_is_served(tmp_path: Path) -> None:
    full, limited = (
        EngineClient(EngineAddress(f"unix://{tmp_path}/{name}"), newest=(1, 24)) for name in "ab"
    )
    async with hosted(tmp_path / "state") as host, trio.open_nursery() as nursery:
        await nursery.start(
            lambda task_status: serve(
                host,
                [str(full.address)],
                read_only_addresses=[str(limited.address)],
                task_status=task_status,
            )
        )
        await host.init(InitSwarm(listen_addr="0.0.0.0:2377"))
        await full.ask("POST", "/configs/create", None, {"Name": "site", "Data": CONTENT})
        spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "app"}}}
        await full.ask("POST", "/services/create", None, spec)

        for path in ("/services/web", "/networks", "/secrets", "/version"):
            assert await limited.ask("GET", path) == await full.ask("GET", path)
        async with limited.open("GET", "/events", {"since": 1}) as reply:
            assert (await anext(reply.values()))["scope"] == "swarm"
        for path, secret in {
            "/swarm": "SWMTKN",
            "/configs": CONTENT,
            "/configs/site": CONTENT,
        }.items():
            assert secret in json.dumps(await full.ask("GET", path))
            shown = json.dumps(await limited.ask("GET", path))
            assert '"Spec"' in shown and secret not in shown

        routes = [(one.method, one.pattern) for table in TABLES for one in table]
        allowed = {re.sub(r"\{.*\}", "web", path) for path in ALLOWED}
        requests = [(method, re.sub(r"\{.*\}", "web", path)) for method, path in routes]
        closed = [one for one in requests if one[0] != "GET" or one[1] not in allowed]
        closed.remove(("HEAD", "/_ping"))
        assert {("GET", "/swarm/unlockkey"), ("GET", "/tasks/web/logs")} < set(closed)
        for method, path in (*closed, *(("GET", path) for path in DISGUISED)):
            with pytest.raises(EngineRefusal) as refusal:
                await limited.ask(method, path)
            assert refusal.value.status == 403, path
        assert refusal.value.message == REFUSAL
        nursery.cancel_scope.cancel()
