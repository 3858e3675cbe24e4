"""The clients of a deployment, in a container on its network. They write until the file ``stop``
exists in the directory that is the only argument, and append what they see to ``history.jsonl``.
"""

import asyncio
import itertools
import json
import os
import random
import socket
import sys
import time
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

from pyswarm import Cluster

DIRECTORY = Path(sys.argv[1])
HISTORY = os.open(DIRECTORY / "history.jsonl", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
PAUSE_S = 0.2


@dataclass
class Setting:
    value: str


def record(**fields):
    os.write(HISTORY, json.dumps({"at": time.time(), **fields}).encode() + b"\n")


def put(name):
    """Send one request. Like a load balancer, skip only replicas that accept no connection."""
    hosts = socket.gethostbyname_ex("app")[2]
    for host in random.sample(hosts, len(hosts)):
        with closing(HTTPConnection(host, 8000, timeout=60)) as connection:
            try:
                connection.connect()
            except OSError:
                continue
            headers = {"Content-Type": "application/json"}
            connection.request("PUT", f"/settings/{name}", json.dumps({"value": name}), headers)
            status = connection.getresponse().status
            assert status == 200, f"{host} answered with status {status}"
            return
    raise ConnectionError(f"none of {hosts} accepts a connection")


async def keep_writing(via, write):
    for number in itertools.count():
        if (DIRECTORY / "stop").exists():
            return
        try:
            await write(name := f"{via}-{number}")
        except Exception as error:
            record(via=via, error=repr(error))
        else:
            record(via=via, written=name)
        await asyncio.sleep(PAUSE_S)


async def main():
    async with Cluster.connect("pyswarm://app", secret=os.environ["SECRET"]) as cluster:
        settings = cluster.objects(Setting)

        async def create(name):
            await settings.create(name, Setting(name))  # it would fail if it were applied twice
            managers = [one for one in await cluster.nodes.list() if one.manager]
            record(voters=[one.hostname for one in managers if one.manager.is_voter])

        async with cluster.lock("migrate", ttl=60):
            await asyncio.gather(
                keep_writing("client", create),
                keep_writing("http", lambda name: asyncio.to_thread(put, name)),
            )
        record(stored=[one.name for one in await settings.list()])


try:
    asyncio.run(main())
except Exception as problem:
    record(error=repr(problem))
