"""A daemon with a worker and three callers, and a load that exceeds each shared limit."""

from __future__ import annotations

import json
import sys
import threading
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
import trio

from pyswarm import CallableExecutor, Cluster, Daemon, Grants, ResourceExhausted, SwarmError
from pyswarm._api.daemon import HostConfig, control, open_host
from pyswarm._api.docker_server.server import serve
from pyswarm._api.sdk.backends.local.task_credentials import SOCKET, SOCKET_TARGET
from pyswarm._core.agent.executor import Usage
from pyswarm.executors import ProcessExecutor
from support.credentials import Report
from support.replicas import connect
from support.swarms import IMAGES, until

GRANTS = Grants(write=[Report], locks=["*"], monitor=True)
LINES = 3000  # more than all buffers between a task and its reader hold
ROLES = ("manager", "worker")


async def talker(task):
    for number in range(LINES):
        task.log(str(number))
    await trio.sleep_forever()


class EndlessCommand:
    pid, exit_code = 0, None

    async def read(self):
        await trio.sleep_forever()

    def close(self):
        pass


class Executor(CallableExecutor):
    def __init__(self):
        super().__init__({**IMAGES, "talker": talker}, own_thread=False)

    async def execute(self, task_id, command):
        return EndlessCommand()

    async def stats(self, task_id):
        await trio.sleep(0.01)
        return Usage(cpu_seconds=1.0)


def on(role):
    return {"constraints": [f"node.hostname=={role}"]}


@asynccontextmanager
async def crowded_swarm(folder):
    """Yield the swarm's parts. ``heavy`` and ``same`` share a credential, unlike ``other``."""
    config = HostConfig(state_dir=folder, executor=Executor, name="manager")
    socket, engine = folder / "control.sock", folder / "engine.sock"
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        host = await enter(open_host(config))
        await enter(control.serving(host, socket, Cluster))
        async with Daemon.connect(socket) as daemon:
            await daemon.init(listen_addr="127.0.0.1:0")
        manager, operator = Cluster(host.member()), await enter(Cluster.connect(socket))
        join = partial(Cluster.join, [manager.addr], listen_addr="127.0.0.1:0")
        worker = await enter(join(await manager.join_token(), name="worker", executor=Executor()))
        secrets = [await manager.credentials.create(name, GRANTS) for name in ("heavy", "other")]
        heavy, same, other = [
            await enter(connect(manager.addr, secret=secrets[number])) for number in (0, 0, 1)
        ]
        for role in ROLES:
            service = await manager.services.create(role, image="talker", **on(role))
            await service.wait_converged(check=True)
        reports = manager.objects(Report)
        for number in range(8):
            await reports.create(f"large-{number}", Report(text="x" * 30_000))
        released = threading.Event()
        stack.callback(released.set)

        def vault(request):
            if request.name == "stuck":
                released.wait()
            return b"payload"

        host.member().drivers.register("vault", vault)
        for name in ("stuck", "good"):
            await manager.secrets.create(name, driver="vault")
        dashboard = await enter(manager.web("127.0.0.1:0"))
        nursery = await enter(trio.open_nursery())
        await nursery.start(serve, host, [f"unix://{engine}"])
        stack.callback(nursery.cancel_scope.cancel)
        yield SimpleNamespace(
            folder=folder,
            manager=manager,
            worker=worker,
            operator=operator,
            heavy=heavy,
            same=same,
            other=other,
            heavy_secret=secrets[0],
            join=join,
            socket=socket,
            open_engine=partial(trio.open_unix_socket, engine),
            open_dashboard=partial(trio.open_tcp_stream, "127.0.0.1", urlsplit(dashboard.url).port),
            dashboard_path=urlsplit(dashboard.url).path,
        )


async def request(stream, method, path, body=None):
    """Send an HTTP request, and return the first part of its answer."""
    data = b"" if body is None else json.dumps(body).encode()
    head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    await stream.send_all(f"{head}Content-Length: {len(data)}\r\n\r\n".encode() + data)
    return (await stream.receive_some()).decode()


# Each load gets the swarm, the limit, a stack for what it keeps open, and a nursery.


async def follow_until_refused(swarm, limit, stack, nursery, role="worker"):
    service = await swarm.heavy.services.get(role)
    with pytest.raises(ResourceExhausted) as refusal:
        for _ in range(10):
            await anext(await stack.enter_async_context(service.logs(follow=True)))
    assert refusal.value.details["limit"] == limit.quantity


async def stall_reads(swarm, limit, stack, nursery):
    async def read_one_line(lines):
        await anext(lines, None)

    for role in ROLES:
        service = await swarm.heavy.services.get(role)
        for _ in range(3 * limit.maximum):
            nursery.start_soon(read_one_line, await stack.enter_async_context(service.logs()))


async def stall_reads_and_followers(swarm, limit, stack, nursery):
    for role in ROLES:
        service = await swarm.heavy.services.get(role)
        with suppress(ResourceExhausted):
            while True:
                await anext(await stack.enter_async_context(service.logs(follow=True)))
    await stall_reads(swarm, limit, stack, nursery)


async def run_commands(swarm, limit, stack, nursery):
    [task] = await (await swarm.operator.services.get("worker")).running()

    async def run():
        with pytest.raises(ResourceExhausted, match=limit.quantity):
            await task.run("sleep")

    for _ in range(limit.maximum + 1):
        nursery.start_soon(run)


async def measure_many_tasks(swarm, limit, stack, nursery):
    service = await swarm.manager.services.create(
        "many", image="sleeper", replicas=6, **on("worker")
    )
    await service.wait_converged()
    assert len(await (await swarm.operator.services.get("many")).usage()) == 6


async def flood(cluster, limit, nursery):
    async def write(name):
        for rows in range(20):
            await cluster.objects(Report).apply(name, Report(rows))

    for number in range(5 * limit.maximum):
        nursery.start_soon(write, f"flood-{number}")


async def flood_the_leader(swarm, limit, stack, nursery):
    await flood(swarm.manager, limit, nursery)


async def flood_a_follower(swarm, limit, stack, nursery):
    async def has_joined():
        return len((await swarm.worker.status()).managers) == 2

    await (await swarm.manager.nodes.get("worker")).promote()
    await until(has_joined)
    await flood(swarm.worker, limit, nursery)


async def stop_reading_answers(swarm, limit, stack, nursery):
    """Connect through a proxy, which then passes on only the client's data."""
    downloads = trio.CancelScope()

    async def copy(source, sink):
        with suppress(trio.BrokenResourceError):
            async for data in source:
                await sink.send_all(data)

    async def proxy(client):
        host, port = swarm.manager.addr.split(":")
        async with (
            await trio.open_tcp_stream(host, int(port)) as server,
            trio.open_nursery() as both,
        ):
            both.start_soon(copy, client, server)
            with downloads:
                await copy(server, client)

    async def list_for_ever(cluster):
        with suppress(SwarmError):
            await cluster.objects(Report).list()

    async def stalling_client(port):
        async with connect(f"127.0.0.1:{port}", secret=swarm.heavy_secret) as cluster:
            downloads.cancel()
            async with trio.open_nursery() as lists:
                for _ in range(3 * limit.maximum):
                    lists.start_soon(list_for_ever, cluster)

    [listener] = await nursery.start(partial(trio.serve_tcp, proxy, 0, host="127.0.0.1"))
    nursery.start_soon(stalling_client, listener.socket.getsockname()[1])


async def fill_the_control_socket(swarm, limit, stack, nursery):
    with pytest.raises(ResourceExhausted, match=limit.quantity):
        for _ in range(limit.maximum + 1):
            await stack.enter_async_context(Cluster.connect(swarm.socket))


CONNECTING_TASK = """
import socket, sys, time
sockets = [socket.socket(socket.AF_UNIX) for _ in range(5)]
for one in sockets:
    one.connect(sys.argv[1])
time.sleep(600)
"""


async def connect_from_a_task(swarm, limit, stack, nursery):
    joining = swarm.join(await swarm.manager.join_token(), name="third", executor=ProcessExecutor())
    await stack.enter_async_context(joining)
    command = [sys.executable, "-c", CONNECTING_TASK, f"{SOCKET_TARGET}/{SOCKET}"]
    await swarm.manager.services.create(
        "connecting", command=command, grants=GRANTS, stop_grace_period=0.1, **on("third")
    )


async def idle_at_the_engine_api(swarm, limit, stack, nursery):
    for _ in range(limit.maximum + 1):
        await stack.enter_async_context(await swarm.open_engine())


async def idle_at_the_dashboard(swarm, limit, stack, nursery):
    for _ in range(limit.maximum + 1):
        await stack.enter_async_context(await swarm.open_dashboard())


async def open_log_views(swarm, limit, stack, nursery):
    for _ in range(limit.maximum + 1):
        view = await stack.enter_async_context(await swarm.open_dashboard())
        answer = await request(view, "GET", f"{swarm.dashboard_path}service-log/worker")
        while "event:" not in answer:
            answer += (await view.receive_some()).decode()
    assert limit.quantity in answer
    async with await swarm.open_dashboard() as scrape:
        assert f'pyswarm_limit_reached_total{{limit="{limit.quantity}"}} 1' in await request(
            scrape, "GET", "/metrics"
        )


async def docker_exec(swarm, limit, stack, nursery, starts):
    [task] = await (await swarm.manager.services.get("manager")).running()
    async with await swarm.open_engine() as engine:
        create = partial(request, engine, "POST", f"/containers/{task.name}/exec", {"Cmd": ["sh"]})
        for _ in range(limit.maximum):
            id = json.loads((await create()).partition("\r\n\r\n")[2])["Id"]
            if starts:
                await request(engine, "POST", f"/exec/{id}/start", {"Detach": True})
        assert limit.quantity in await create()


async def hang_for_one_secret(swarm, limit, stack, nursery):
    await swarm.manager.services.create(
        "stuck", image="sleeper", secrets=["stuck"], replicas=3, restart_delay=0.01
    )


async def fail_many_singletons(swarm, limit, stack, nursery):
    async def fail(lease):
        raise RuntimeError("it always fails")

    for number in range(2 * limit.maximum):
        await stack.enter_async_context(swarm.heavy.singleton(f"failing-{number}", fail))
