"""Clients of ``pyswarm://``, with replicas in one process that talk over loopback."""

import asyncio
import os
import socket
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import cycle

import pytest
import trio
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

import pyswarm
from pyswarm import Cluster, FailedPrecondition, InvalidArgument, PeerUnreachable, WrongSecret
from pyswarm._api.control import failover
from pyswarm._api.control.frames import MAGIC, VERSION, Frames
from pyswarm._io.net.addresses import split
from pyswarm._io.net.channel import Channel
from pyswarm._io.net.shared_secret import derive_keys
from pyswarm._io.net.tls_server import TlsStream
from pyswarm._runtime.tls.credentials import Credentials
from pyswarm._runtime.tls.endpoint import HANDSHAKES_MAX
from pyswarm.ca import RootCA
from pyswarm.model import Identity, Role
from support.lazy_imports import MACHINERY
from support.replicas import SECRET, connect, dial, running, until_voters
from support.swarms import WAIT_S, executor, free_ports, until

pytestmark = pytest.mark.long


@dataclass
class Counter:
    value: int


@asynccontextmanager
async def server(handle):
    """Serve connections on loopback, and yield the address."""

    async def serve(stream):
        with suppress(OSError, trio.BrokenResourceError, ExceptionGroup), stream.socket:
            await handle(stream)

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
        yield f"127.0.0.1:{listener.socket.getsockname()[1]}"
        nursery.cancel_scope.cancel()


async def relay(caller, peer, passes_answers=lambda: True):
    async def copy(source, sink, passes):
        while data := await source.receive_some(65536):
            if passes():
                await sink.send_all(data)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(copy, caller, peer, lambda: True)
        nursery.start_soon(copy, peer, caller, passes_answers)


async def accept_tls(stream):
    """Accept a client with the certificate of an unrelated swarm."""
    root, identity = RootCA.create(0.0), Identity("other", Role.MANAGER, "other")
    context = Credentials.signed_by(root, identity, 0.0, 3600.0).server_context()
    channel = Channel(stream, context, server=True)
    await channel.handshake()
    return channel


async def test_a_client_uses_the_swarm_without_becoming_a_node(tmp_path):
    callers = []
    admission = [lambda spec, request: callers.append(request.caller)]
    async with running(tmp_path, 1, admission=admission) as swarm:
        port = split(swarm.addrs[0]).port
        async with Cluster.connect(f" PySwarm://localhost:{port}/\n", secret=SECRET) as client:
            async with client.events(kinds=["service"]) as events:
                await client.services.create("web", image="sleeper", replicas=0)
                assert (await anext(events)).name == "web"
            async with client.lock("migrate") as lease:
                await lease.cluster.objects(Counter).create("runs", Counter(1))
            for method in (client.leave, client.crash):
                with pytest.raises(FailedPrecondition, match="acts on one node"):
                    await method()
        async with connect(*swarm.addrs, write=False) as reader:
            assert (await reader.objects(Counter).get("runs")).spec == Counter(1)
            with pytest.raises(pyswarm.PermissionDenied):
                await reader.objects(Counter).apply("runs", Counter(2))
        assert len(await swarm.running[0].nodes.list()) == 1
        assert {(one.via, one.node_id) for one in callers} == {("network", client.node_id)}


async def test_asyncio_and_blocking_programs_connect(tmp_path):
    async def from_asyncio(url):
        async with Cluster.connect(url, secret=SECRET) as client:
            await client.objects(Counter).create("runs", Counter(1))

    def from_thread(url):
        from pyswarm import blocking

        asyncio.run(from_asyncio(url))
        with blocking.Cluster.connect(url, secret=SECRET) as client:
            return client.objects(Counter).get("runs").spec

    async with running(tmp_path, 1) as swarm:
        url = f"pyswarm://{swarm.addrs[0]}"
        assert await trio.to_thread.run_sync(from_thread, url) == Counter(1)


async def test_no_call_fails_while_the_serving_replicas_stop_and_crash(tmp_path):
    async with running(tmp_path, 3) as swarm, connect(*swarm.addrs) as client:
        counters, created = client.objects(Counter), []

        async def write(done):
            while not done.is_set():
                created.append(await counters.create(f"c{len(created)}", Counter(0)))

        async def wait_for_writes():
            goal = len(created) + 3
            await until(lambda: len(created) >= goal)

        async with client.lock("migrate", ttl=WAIT_S) as lease, trio.open_nursery() as nursery:
            nursery.start_soon(write, done := trio.Event())
            await wait_for_writes()
            await swarm.stop(first := swarm.addrs.index(client.addr))
            await swarm.start(first)
            await wait_for_writes()
            await swarm.running[swarm.addrs.index(crashed := client.addr)].crash()
            await wait_for_writes()
            done.set()
            assert lease.is_held
        assert client.addr != crashed
        assert len(await counters.list()) == len(created)


async def test_waiting_calls_and_locks_outlast_the_demotion_of_the_serving_replica(tmp_path):
    async with running(tmp_path, 3) as swarm, connect(swarm.addrs[0]) as client:
        await until_voters(other := swarm.running[1], 3)
        counter = await client.objects(Counter).create("runs", Counter(0))
        async with client.lock("migrate"), trio.open_nursery() as nursery:
            nursery.start_soon(counter.wait_for, lambda current: current.spec.value == 1)
            await (await other.nodes.get(client.node_id)).demote()
            await until(lambda: client.addr != swarm.addrs[0])
            await other.objects(Counter).apply("runs", Counter(1))


async def test_a_call_waits_for_the_election_after_its_replica_crashed_as_the_leader(tmp_path):
    async with running(tmp_path, 3) as swarm:
        await until(lambda: any(one.is_leader for one in swarm.running.values()))
        leader = next(one for one in swarm.running.values() if one.is_leader)
        async with connect(leader.addr) as client:
            await leader.crash()
            await client.objects(Counter).create("runs", Counter(1))
            assert client.addr != leader.addr


async def test_a_write_whose_answer_is_lost_is_applied_once(tmp_path, monkeypatch):
    monkeypatch.setattr(failover, "SEARCH_AFTER_S", 1.5)
    is_passing = True
    async with running(tmp_path, 1) as swarm:

        async def forward(stream):
            async with await trio.open_tcp_stream("127.0.0.1", split(swarm.addrs[0]).port) as peer:
                await relay(stream, peer, lambda: is_passing)

        # The client is given only the proxy, and learns the replica's own address from it.
        async with server(forward) as proxy, connect(proxy) as client:
            is_passing = False
            created = await client.objects(Counter).create("runs", Counter(1))
            assert [one.version for one in await client.objects(Counter).list()] == [
                created.version
            ]


async def test_a_client_leaves_a_replica_that_is_cut_off_from_the_others(tmp_path, monkeypatch):
    async with running(tmp_path, 3) as swarm, connect(*swarm.addrs) as client:
        endpoint = swarm.running[swarm.addrs.index(cut_off := client.addr)]._backend.node.endpoint
        monkeypatch.setattr(endpoint, "send", lambda *_: False)
        monkeypatch.setattr(endpoint, "_receive", lambda *_: None)
        await client.objects(Counter).create("runs", Counter(1))
        assert client.addr != cut_off


async def test_a_client_behind_a_balancer_leaves_a_replica_that_is_cut_off(tmp_path, monkeypatch):
    async def balance(stream):
        async with await trio.open_tcp_stream(*next(backends)) as peer:
            await relay(stream, peer)

    addresses = failover.UrlFailover._addresses
    monkeypatch.setattr(failover.UrlFailover, "_addresses", lambda self, _: addresses(self, []))
    async with running(tmp_path, 3) as swarm, server(balance) as balancer:
        backends = cycle((address.host, address.port) for address in map(split, swarm.addrs))
        async with connect(balancer) as client:
            cut_off = client.addr
            endpoint = swarm.running[swarm.addrs.index(cut_off)]._backend.node.endpoint
            monkeypatch.setattr(endpoint, "send", lambda *_: False)
            monkeypatch.setattr(endpoint, "_receive", lambda *_: None)
            await client.objects(Counter).create("runs", Counter(1))
            assert client.addr != cut_off


async def test_without_a_quorum_a_client_gets_the_status_and_the_replicas_error(tmp_path):
    async with running(tmp_path, 2) as swarm:
        await swarm.stop(1)
        async with connect(*swarm.addrs) as client:
            assert (await client.status()).node_id == swarm.running[0].node_id
            with pytest.raises(pyswarm.Unavailable) as caught:
                await client.objects(Counter).create("runs", Counter(1))
            assert "no replica answers" not in caught.value.message


async def test_a_client_outlasts_an_outage_and_a_rotation_of_the_secret(tmp_path, monkeypatch):
    monkeypatch.setattr(failover, "FAILOVER_S", 0.2)
    new = pyswarm.new_secret()
    async with running(tmp_path, 1) as swarm, connect(*swarm.addrs, secret=[SECRET, new]) as client:
        await swarm.stop(0)
        await until(lambda: client._backend.connection._outgoing is None)
        with pytest.raises(pyswarm.Unavailable, match="Connection refused") as caught:
            await client.objects(Counter).create("runs", Counter(1))
        assert caught.value.outcome == "not_applied"
        await swarm.start(0, secret=new)
        await until(lambda: client._backend.connection._outgoing is not None)
        await client.objects(Counter).create("runs", Counter(2))
        with pytest.raises(WrongSecret) as refused:
            await connect(*swarm.addrs).start()
        assert refused.value.details["peers"] == swarm.addrs
        assert SECRET not in f"{refused.value} {refused.value.hint}"
        with pytest.raises(WrongSecret) as refused:
            await connect(*swarm.addrs, secret=await client.join_token("worker")).start()
        assert "a join token only lets a node join" in refused.value.hint


async def test_a_client_does_not_fail_over_to_another_swarm(tmp_path, monkeypatch):
    monkeypatch.setattr(failover, "FAILOVER_S", 0.0)
    async with running(tmp_path, 1) as swarm, connect(*swarm.addrs) as client:
        await swarm.stop(0)
        swarm.root = tmp_path / "empty"
        await swarm.start(0)

        async def is_refused():
            with pytest.raises(pyswarm.Unavailable) as caught:
                await client.nodes.list()
            return "another swarm" in caught.value.message

        await until(is_refused)


async def test_a_proxy_that_terminates_tls_is_refused(tmp_path):
    async with running(tmp_path, 1) as swarm:

        async def terminate(stream):
            with await accept_tls(stream) as caller, await dial(swarm.addrs[0]) as peer:
                await relay(TlsStream(caller), TlsStream(peer))

        async with server(terminate) as proxy:
            with pytest.raises(WrongSecret):
                await connect(proxy).start()


async def test_a_server_without_the_secret_gets_no_call():
    received = []

    async def echo_proof(stream):
        with await accept_tls(stream) as channel:
            frames = Frames(TlsStream(channel), bytes_max=1024)
            await frames.write(await frames.read())
            await frames.write([b"", *await frames.read()])
            received.append(await frames.read())

    async with server(echo_proof) as addr:
        with pytest.raises(WrongSecret):
            await connect(addr).start()
        await until(lambda: bool(received))
    assert received == [None]


async def test_peers_without_the_secret_get_nothing_and_keep_no_client_out(tmp_path):
    async with running(tmp_path, 1) as swarm, AsyncExitStack() as stack:
        for frame in ([MAGIC, VERSION], [bytes(2000)]):
            frames = Frames(TlsStream(await dial(swarm.addrs[0])), bytes_max=1024)
            await frames.write(frame)
            assert await frames.read() is None
            await frames.aclose()
        async with connect(*swarm.addrs) as before:
            for _ in range(HANDSHAKES_MAX + 5):
                stack.enter_context(await dial(swarm.addrs[0]))
            async with connect(*swarm.addrs) as after:
                assert await before.nodes.list() == await after.nodes.list()
        assert len(swarm.running[0]._backend.node.endpoint._handshakes) <= HANDSHAKES_MAX


async def test_the_error_says_why_each_address_failed(monkeypatch):
    monkeypatch.setattr(failover, "FIRST_CONNECTION_S", 0.0)
    closed = f"127.0.0.1:{free_ports(1)[0]}"
    options = {"network": pyswarm.TlsNetwork(), "listen_addr": "127.0.0.1:0"}
    async with Cluster.init(**options, executor=executor()) as plain:
        with pytest.raises(PeerUnreachable) as caught:
            await connect(closed, plain.addr).start()
    assert f"{closed}: Connection refused" in caught.value.message
    assert "not started with Cluster.form" in caught.value.message


async def test_the_name_is_resolved_again_at_a_fail_over(tmp_path, monkeypatch):
    (port,) = free_ports(1)
    hosts, getaddrinfo = ["127.0.0.1"], socket.getaddrinfo

    def resolve(host, *args, **options):
        return getaddrinfo(
            hosts[-1] if host in ("app.test", b"app.test") else host, *args, **options
        )

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    addrs = [f"127.0.0.1:{port}"]
    async with running(tmp_path, addrs) as swarm, connect(f"app.test:{port}") as client:
        await swarm.stop(0)
        hosts.append("127.0.0.2")
        swarm.addrs[0] = f"127.0.0.2:{port}"
        await swarm.start(0)
        await client.objects(Counter).create("runs", Counter(1))
        assert client.addr == swarm.addrs[0]


@pytest.mark.parametrize(
    ("url", "options"),
    [
        ("pyswarm://", {"secret": SECRET}),
        ("pyswarm://127.0.0.1,", {"secret": SECRET}),
        ("pyswarm://127.0.0.1:99999", {"secret": SECRET}),
        ("pyswarm://0.0.0.0", {"secret": SECRET}),
        ("pyswarm://{secret}@127.0.0.1", {"secret": SECRET}),
        ("pyswarm://127.0.0.1?secret={secret}", {"secret": SECRET}),
        ("pyswarm://127.0.0.1", {}),
        ("pyswarm://127.0.0.1", {"secret": "short"}),
        ("pyswarm://127.0.0.1", {"secret": SECRET.encode()}),
        ("pyswarm://127.0.0.1", {"secret": SECRET, "certificates": "certs"}),
        ("unix:///nonexistent/control.sock", {"secret": SECRET}),
    ],
)
async def test_invalid_arguments_are_refused_without_showing_the_secret(url, options):
    with pytest.raises(InvalidArgument) as caught:
        await Cluster.connect(url.format(secret=SECRET), **options).start()
    assert SECRET[:20] not in f"{caught.value} {caught.value.hint}"


def test_keys_are_derived_with_hkdf_as_in_every_release():
    expected = HKDF(hashes.SHA256(), 32, None, b"pyswarm formation 1").derive(SECRET.encode())
    assert derive_keys(SECRET) == (expected,)


LIGHT_CLIENT = """
import asyncio, os, sys
from pyswarm import Cluster

async def main():
    async with Cluster.connect(sys.argv[1], secret=os.environ["PYSWARM_SECRET"]) as cluster:
        async with cluster.lock("migrate"):
            await cluster.services.list()

asyncio.run(main())
print(*sys.modules)
"""


async def run_python(*args, **environment):
    environment = {**os.environ, "PYSWARM_SECRET": "", **environment}
    options = {"capture_stdout": True, "capture_stderr": True, "check": False, "env": environment}
    done = await trio.run_process([sys.executable, *args], **options)
    return done.returncode, (done.stdout + done.stderr).decode()


async def test_a_client_loads_none_of_the_nodes_code(tmp_path):
    async with running(tmp_path, 1) as swarm:
        url = f"pyswarm://{swarm.addrs[0]}"
        code, output = await run_python("-c", LIGHT_CLIENT, url, PYSWARM_SECRET=SECRET)
    assert code == 0, output
    assert set(output.split()) & MACHINERY == {"cryptography"}  # it derives the keys


async def test_the_command_reads_the_secret_from_the_environment_or_a_file(tmp_path):
    file = tmp_path / "secret"
    file.write_bytes(f"{pyswarm.new_secret()}\r\n{SECRET}\r\n\r\n".encode("utf-16"))
    async with running(tmp_path, 1, name="first") as swarm:
        command = partial(run_python, "-m", "pyswarm", "--on", f"pyswarm://{swarm.addrs[0]}")
        for code, output in (
            await command("status", PYSWARM_SECRET=SECRET),
            await command("--secret-file", file, "node", "ls"),
            await command("node", "ls", "--secret-file", file, PYSWARM_SECRET="ignored"),
        ):
            assert (code, "first" in output) == (0, True), output
        for expected, (code, output) in {
            "PYSWARM_SECRET": await command("status"),
            "cannot read": await command("status", "--secret-file", SECRET),
            "one daemon": await command("swarm", "leave", PYSWARM_SECRET=SECRET),
        }.items():
            assert code and expected in output and SECRET not in output, output
