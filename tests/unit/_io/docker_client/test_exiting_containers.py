"""Podman 4.3 fails to inspect a container whose process exits at that moment.

The race is too rare to provoke in a real engine, so a server replays Podman's answer.
"""

from __future__ import annotations

import json

import pytest
import trio

from pyswarm._io.docker_client import EngineClient, find_engine
from pyswarm._io.docker_client.engine import EngineRefusal

RACE = 500, {"message": "read /proc/4808/cgroup: no such process"}
LOCKED = 500, {"message": "database is locked"}
EXITED = 200, {"State": {"Status": "exited", "ExitCode": 0}}


async def client_that_gets(nursery, *answers):
    remaining = iter(answers)

    async def serve(stream):
        is_ping = b"/_ping" in await stream.receive_some()
        status, value = (200, "OK") if is_ping else next(remaining)
        body = json.dumps(value)
        head = f"HTTP/1.1 {status} -\r\nApi-Version: 1.41\r\nContent-Length: {len(body)}"
        await stream.send_all(f"{head}\r\nConnection: close\r\n\r\n{body}".encode())

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    await nursery.start(trio.serve_listeners, serve, listeners)
    return EngineClient(find_engine(f"tcp://127.0.0.1:{listeners[0].socket.getsockname()[1]}"))


async def test_inspection_is_repeated_if_the_process_has_just_exited():
    async with trio.open_nursery() as nursery:
        client = await client_that_gets(nursery, RACE, EXITED)
        assert await client.ask("GET", "/containers/job/json") == EXITED[1]
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("refusals", [[LOCKED], [RACE, RACE]])
async def test_other_and_lasting_refusals_are_raised(refusals):
    async with trio.open_nursery() as nursery:
        client = await client_that_gets(nursery, *refusals, EXITED)
        with pytest.raises(EngineRefusal, match=refusals[-1][1]["message"]):
            await client.ask("GET", "/containers/job/json")
        nursery.cancel_scope.cancel()
