"""Clients and tasks whose credentials have limited rights, and the objects that they use."""

from __future__ import annotations

from contextlib import asynccontextmanager
from dataclasses import dataclass

import pytest
import trio

from pyswarm import Cluster, Grants, PermissionDenied
from pyswarm.testing import LocalSwarm
from support.replicas import connect
from support.swarms import executor


@dataclass
class Flag:
    is_on: bool = True


@dataclass
class Report:
    rows: int = 0
    text: str = ""


REPORTS = Grants(read=[Flag], write={Report: "eu-*"}, locks=["reports/*"])


def manager(*, executor=executor, **options):
    return Cluster.init(listen_addr="127.0.0.1:0", executor=executor(), **options)


@asynccontextmanager
async def limited_to(cluster, grants, name="reports"):
    secret = await cluster.credentials.create(name, grants)
    async with connect(cluster.addr, secret=secret) as limited:
        yield limited


async def refusal(call):
    with pytest.raises(PermissionDenied) as caught:
        await call
    return str(caught.value)


async def enter(block):
    async with block:
        pass


async def send(limited, op, target, method, *args):
    backend = limited._backend
    fields = (target, method, None, backend.wire.encode([*args]), ["d", []])
    return await backend.connection.answer(backend.connection.send_call(op, *fields))


TASK = """
import os
from dataclasses import dataclass
from pyswarm.blocking import Cluster
Report = dataclass(type("Report", (), {"__annotations__": {"rows": int, "text": str}}))
with Cluster.connect() as cluster:
    with cluster.objects(Report).watch(name="question") as questions:
        for question in questions:
            cluster.objects(Report).apply("answer", Report(question.spec.rows, str(os.getpid())))
"""


@asynccontextmanager
async def manager_and_task():
    """Yield a swarm in virtual time, its manager, and a task's connection with `REPORTS`."""
    send, receive = trio.open_memory_channel(1)

    async def connect(task):
        async with Cluster.connect() as cluster:
            await send.send(cluster)
            await trio.sleep_forever()

    async with LocalSwarm(1, 0, images={"connect": connect}, virtual_time=True) as swarm:
        await swarm.managers[0].services.create("s", image="connect", grants=REPORTS)
        yield swarm, swarm.managers[0], await receive.receive()
