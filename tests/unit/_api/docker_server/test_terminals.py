"""The size of a terminal reaches an engine that ignores ``ConsoleSize``."""

from __future__ import annotations

import json
import time
from functools import partial

import pytest
import trio

from pyswarm._api.docker_server.server import serve
from pyswarm._core.docker_api.messages import Response
from pyswarm._io.docker_client import find_engine
from pyswarm._io.net.httpserver import HttpServer
from pyswarm._io.net.listener import ConnectionPlaces, ListenAddress, accept_all, listening
from pyswarm.model.rules.limits import Limit
from support.daemon_host import hosted
from support.swarms import free_ports


async def post(url, target, body):
    head = f"POST {target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(body)}\r\n\r\n"
    async with await find_engine(url).dial() as stream:
        await stream.send_all((head + body).encode())
        assert (await stream.receive_some()).startswith(b"HTTP/1.1 20")


@pytest.mark.parametrize("scheme", ["unix", "tcp"])
async def test_an_exec_starts_with_the_size_that_it_was_created_with(scheme, tmp_path):
    targets = []

    async def old_engine(method, target, headers, body):
        targets.append(target)
        if "/events" in target:
            await trio.sleep_forever()
        answer = [] if "/containers/json" in target else {"ApiVersion": "1.41", "Id": "e1"}
        return Response(201 if target.endswith("/exec") else 200, json.dumps(answer).encode())

    engine = HttpServer(old_engine, [("Api-Version", "1.41")], clock=time.time)
    path = f"{tmp_path}/engine.sock"
    place = f"{tmp_path}/api.sock" if scheme == "unix" else f"127.0.0.1:{free_ports(1)[0]}"
    url = f"{scheme}://{place}"
    async with (
        hosted(tmp_path / "node") as host,
        listening([ListenAddress(path=path)]) as (sock,),
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(
            accept_all, sock, engine.serve, ConnectionPlaces(Limit("connections", 16), print)
        )
        await nursery.start(partial(serve, host, [url], beside=f"unix://{path}"))
        options = {"Cmd": ["sh"], "Tty": True, "ConsoleSize": [32, 98]}
        await post(url, "/v1.52/containers/web/exec", json.dumps(options))
        await post(url, "/v1.52/exec/e1/start", "{}")
        nursery.cancel_scope.cancel()
    assert "/v1.41/exec/e1/resize?h=32&w=98" in targets
