"""Loads that exceed the limits of the routing mesh and of DNS, beside another service's clients.

A load gets two more nodes. The services ``busy`` and ``calm`` run on one, and clients enter at the
other. ``calm`` must still serve after the load has reached its limit.
"""

from __future__ import annotations

import socket
import threading
from contextlib import suppress
from functools import partial

import pytest
import trio
from dnslib import DNSRecord

from e2e._api.sdk.crowding import on
from pyswarm import CallableExecutor
from pyswarm._io.dataplane import hosts_files
from pyswarm._io.dataplane.dns import resolvconf
from pyswarm._io.dataplane.mesh.loop import PollLoop
from pyswarm.model import DNSConfig
from support.published_ports import ask
from support.swarms import IMAGES, free_ports, until

TASKS, ENTRY, UPSTREAM = "127.0.0.77", "127.0.0.78", "127.0.0.79"


async def serve_stream(stream):
    with suppress(trio.BrokenResourceError):
        request = await stream.receive_some()
        await stream.send_all(request)
        while request == b"download":
            await stream.send_all(bytes(100_000))


async def serve_datagrams(sock, answer):
    with sock:
        while True:
            data, client = await sock.recvfrom(65_535)
            if reply := answer(data):
                await sock.sendto(reply, client)


async def bound(host, port=0):
    sock = trio.socket.socket(type=socket.SOCK_DGRAM)
    await sock.bind((host, port))
    return sock


def answer_query(data):
    return b"" if b"silent" in data else bytes(DNSRecord.parse(data).reply().pack())


def query(name):
    return bytes(DNSRecord.question(name).pack())


async def exchange(sock, data, address):
    """Send a datagram until it is answered."""
    while True:
        await sock.sendto(data, address)
        with trio.move_on_after(0.5):
            return await sock.recv(65_535)


class Traffic:
    def __init__(self, swarm, stack, nursery):
        self.swarm, self.stack, self.nursery = swarm, stack, nursery
        self.patch = stack.enter_context(pytest.MonkeyPatch.context())
        self.ports = dict(zip(("busy", "calm", "empty"), free_ports(3), strict=True))
        self.dns, self.loops = {}, []

    async def echo(self, task):
        host, name = task.env["PYSWARM_LISTEN_ADDR"], task.env["NAME"]
        sock = await bound(host, int(task.env["PYSWARM_PORT_80_UDP"]))
        dns_host, dns_port = task.env["PYSWARM_DNS"].split(":")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve_datagrams, sock, bytes)
            port = int(task.env["PYSWARM_PORT_80_TCP"])
            await nursery.start(partial(trio.serve_tcp, serve_stream, port, host=host))
            self.dns[name] = dns_host, int(dns_port)

    async def start(self):
        manager, start_loop = self.swarm.manager, PollLoop.start
        self.patch.setattr(PollLoop, "start", lambda one: (self.loops.append(one), start_loop(one)))
        upstream = await bound(UPSTREAM)
        self.patch.setattr(resolvconf, "PORT", upstream.getsockname()[1])
        self.nursery.start_soon(serve_datagrams, upstream, answer_query)
        await manager.networks.create("back")
        await self.join("tasks", TASKS)
        for name, port in self.ports.items():
            ports, replicas = [f"{port}:80", f"{port}:80/udp"], int(name != "empty")
            await self.create(
                name, image="echo", env={"NAME": name}, ports=ports, replicas=replicas
            )
        await until(lambda: len(self.dns) == 2)
        self.task_loops = self.loops.copy()
        await self.join("entry", ENTRY)
        self.quiet = self.stack.enter_context(await bound(ENTRY))
        for name in ("busy", "calm"):
            await until(partial(self.serves, name))
        await exchange(self.quiet, b"hello", self.at("calm"))

    async def join(self, name, host):
        executor = CallableExecutor({**IMAGES, "echo": self.echo}, own_thread=False)
        token = await self.swarm.manager.join_token()
        joining = self.swarm.join(token, name=name, listen_addr=f"{host}:0", executor=executor)
        await self.stack.enter_async_context(joining)

    async def create(self, name, image="sleeper", **options):
        options |= {"networks": ["back"], "dns": DNSConfig(nameservers=(UPSTREAM,)), **on("tasks")}
        service = await self.swarm.manager.services.create(
            name, image=image, stop_grace_period=0, **options
        )
        await service.wait_converged(check=True)

    def at(self, name, host=ENTRY):
        return host, self.ports[name]

    async def serves(self, name):
        with suppress(OSError, trio.BrokenResourceError):
            return await ask(*self.at(name), b"hello") == b"hello"
        return False

    async def connect(self, address):
        return await self.stack.enter_async_context(await trio.open_tcp_stream(*address))

    async def send_from_new_ports(self, address, datagrams):
        for data in datagrams:
            await self.stack.enter_context(await bound(ENTRY)).sendto(data, address)

    async def check_bystander(self):
        assert await self.serves("calm")
        assert await exchange(self.quiet, b"again", self.at("calm")) == b"again"
        for name in ("busy", "good.example"):
            with await bound(ENTRY) as sock:
                assert not (await exchange(sock, query(name), self.dns["calm"]))[3] & 15
        async with await trio.open_tcp_stream(*self.dns["calm"]) as stream:
            await stream.send_all(len(data := query("busy")).to_bytes(2, "big") + data)
            assert await stream.receive_some()


def with_traffic(load):
    async def run(swarm, limit, stack, nursery):
        traffic = Traffic(swarm, stack, nursery)
        await traffic.start()
        await load(traffic, limit)
        stack.push_async_callback(traffic.check_bystander)

    return run


@with_traffic
async def pause_downloads(traffic, limit):
    for host in (ENTRY, TASKS):
        await (await traffic.connect(traffic.at("busy", host))).send_all(b"download")


@with_traffic
async def connect_without_a_task(traffic, limit):
    for _ in range(limit.maximum + 2):
        await traffic.connect(traffic.at("empty"))


@with_traffic
async def use_many_source_ports(traffic, limit):
    """Clients of both nodes, so that the task's node also displaces flows of its tunnel."""
    for host in (ENTRY, TASKS) * 2 * limit.maximum:
        sock = traffic.stack.enter_context(await bound(ENTRY))
        assert await exchange(sock, b"query", traffic.at("busy", host)) == b"query"


@with_traffic
async def send_without_a_task(traffic, limit):
    await traffic.send_from_new_ports(traffic.at("empty"), [bytes(1000)] * 10)


@with_traffic
async def outrun_the_link(traffic, limit):
    """The task's node stops reading for a moment, while a client floods it."""
    sock, may_continue = traffic.stack.enter_context(await bound(ENTRY)), threading.Event()
    await exchange(sock, b"hello", traffic.at("busy"))
    for loop in traffic.task_loops:
        loop.post(may_continue.wait)
    try:
        while not any(limit.quantity in loop._reported_at for loop in traffic.loops):
            await sock.sendto(bytes(60_000), traffic.at("busy"))
    finally:
        may_continue.set()


@with_traffic
async def query_a_silent_domain(traffic, limit):
    await traffic.send_from_new_ports(traffic.dns["busy"], [query("a.silent.example")] * 10)


@with_traffic
async def query_in_a_loop(traffic, limit):
    await traffic.send_from_new_ports(traffic.dns["busy"], [query("calm")] * 3 * limit.maximum)


@with_traffic
async def idle_at_the_dns_server(traffic, limit):
    for _ in range(limit.maximum + 2):
        await traffic.connect(traffic.dns["busy"])


@with_traffic
async def name_many_tasks(traffic, limit):
    await traffic.create("named", hostname="named-{{.Task.Slot}}", replicas=limit.maximum + 1)


@with_traffic
async def block_many_hosts(traffic, limit):
    path = traffic.swarm.folder / "hosts"
    path.write_text("".join(f"0.0.0.0 ads{number}.example\n" for number in range(10)))
    traffic.patch.setattr(hosts_files, "HOST_FILE", path)
    await traffic.create("late", hosts=["192.0.2.1 other"])
