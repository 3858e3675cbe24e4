"""``Cluster.form``, with replicas in one process that talk over loopback."""

from __future__ import annotations

import shutil
import socket
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

import pyswarm
from pyswarm import Cluster, InvalidArgument, MemoryNetwork
from pyswarm._api.sdk.backends.local import forming
from pyswarm._io.net.channel import Channel
from pyswarm._io.net.shared_secret import unverified_context
from pyswarm._runtime.tls.credentials import Credentials
from pyswarm.ca import RootCA
from pyswarm.model import Identity, Role
from pyswarm.model.settings.replicas import ReplicaPolicy
from support.replicas import SECRET, replicas, until_voters, voters_of
from support.swarms import WAIT_S, executor, free_ports, until


@pytest.mark.long
async def test_replicas_form_one_swarm_and_replace_a_lost_disk(tmp_path: Path) -> None:
    async with replicas(tmp_path, 4) as group:
        await group.start(3, 1, 0, 2, managers=3)
        voters = await until_voters(group.running[0], 3)
        managers = {number: one for number, one in group.running.items() if one.node_id in voters}
        lost = next(number for number, one in managers.items() if not one.is_leader)
        leader = next(one for one in managers.values() if one.is_leader)
        await leader.configs.create("setting", b"kept")

        await group.stop(lost)
        shutil.rmtree(tmp_path / str(lost))
        await group.start(lost, managers=3)
        back = group.running[lost]
        assert (await back.configs.get("setting")).name == "setting"
        everyone = group.running.values()
        assert {node.id for node in await back.nodes.list()} == {one.node_id for one in everyone}
        assert await until_voters(back, 3) < {one.node_id for one in everyone if one.is_manager}


@pytest.mark.long
async def test_replicas_form_by_dns_name_and_restart_with_a_rotated_secret(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hosts, (port,) = ["127.0.0.1", "127.0.0.2", "127.0.0.3"], free_ports(1)
    getaddrinfo = socket.getaddrinfo

    def resolve(host: Any, *args: Any, **kwargs: Any) -> Any:
        listed = hosts if host in ("app.test", b"app.test") else [host]
        return [found for one in listed for found in getaddrinfo(one, *args, **kwargs)]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    options, new = {"peers": "app.test", "managers": 3, "elastic": False}, pyswarm.new_secret()
    async with replicas(tmp_path, [f"{host}:{port}" for host in hosts]) as group:
        await group.start(0, 1, 2, **options)
        before = await until_voters(group.running[0], 3)
        await group.stop(0, 1, 2)
        await group.start(1, 2, **options, secret=[SECRET, new])
        assert await voters_of(group.running[1]) == before
        shutil.rmtree(tmp_path / "0")
        await group.start(0, **options, secret=f"\ufeff{new}\r\n")
        assert group.running[0].is_manager


@pytest.mark.long
async def test_a_deployment_and_scaling_down_to_one_keep_the_swarm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (port,) = free_ports(1)
    listed = {0, 1, 2}
    getaddrinfo = socket.getaddrinfo

    def resolve(host: Any, *args: Any, **kwargs: Any) -> Any:
        hosts = [f"127.0.0.{n + 1}" for n in listed] if host in ("app", b"app") else [host]
        return [found for one in hosts for found in getaddrinfo(one, *args, **kwargs)]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    options = {"peers": "app", "managers": 3}
    async with replicas(tmp_path, [f"127.0.0.{n + 1}:{port}" for n in range(9)]) as group:
        await group.start(0, 1, 2, **options)
        await group.running[0].configs.create("setting", b"kept")
        for old in range(3):
            listed.add(old + 3)
            await group.start(old + 3, **options)
            await group.stop(old)
            listed.remove(old)
        new = {one.node_id for one in group.running.values()}
        assert await until_voters(group.running[3], 3) == new

        await group.stop(3, 4, 5)  # all return with their disks, at new addresses
        for number in (3, 4, 5):
            (tmp_path / str(number)).rename(tmp_path / str(number + 3))
        listed ^= {3, 4, 5, 6, 7, 8}
        await group.start(6, 7, 8, **options)
        assert await until_voters(group.running[6], 3) == new

        await group.stop(7, 8)
        await group.running[6].configs.create("alone", b"written")
        await group.stop(6)
        async with Cluster.open(tmp_path / "8", force_new_cluster=True) as recovered:
            await recovered.wait_ready()  # a replica that gave up its vote has kept its copy
            assert (await recovered.configs.get("setting")).name == "setting"


@pytest.mark.long
async def test_listed_replicas_can_start_one_by_one_and_a_removed_one_joins_again(
    tmp_path: Path,
) -> None:
    async with replicas(tmp_path, 2) as group:
        await group.start(0, bootstrap_expect=1, elastic=True)
        first = group.running[0]
        await first.configs.create("setting", b"kept")
        await group.start(1, bootstrap_expect=1, elastic=True)
        removed = group.running[1].node_id
        await until_voters(first, 2)
        await group.stop(1)

        await (await first.nodes.get(removed)).demote()
        with trio.fail_after(WAIT_S):
            while (await first.nodes.get(removed)).manager is not None:  # noqa: ASYNC110
                await trio.sleep(0.02)
        await (await first.nodes.get(removed)).remove()
        await group.start(1, bootstrap_expect=1, elastic=True)
        assert group.running[1].node_id != removed
        assert (await group.running[1].configs.get("setting")).name == "setting"


@pytest.mark.long
async def test_a_dead_replica_is_removed_and_returns_as_the_same_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forming, "ReplicaPolicy", partial(ReplicaPolicy, remove_after_s=0.1))
    async with replicas(tmp_path, 3) as group:
        await group.start(0, 1, 2, elastic=True)
        first, absent = group.running[0], group.running[2].node_id
        await group.stop(2)
        with trio.fail_after(WAIT_S):
            while absent in [one.id for one in await first.nodes.list()]:  # noqa: ASYNC110
                await trio.sleep(0.1)
        await first.configs.create("meanwhile", b"written")
        monkeypatch.undo()

        await group.start(2, elastic=True)
        assert (await group.running[2].configs.get("meanwhile")).name == "meanwhile"
        assert absent in await until_voters(first, 3)


@pytest.mark.long
@pytest.mark.parametrize("count", [1, 3])
async def test_replicas_return_at_each_others_addresses(tmp_path: Path, count: int) -> None:
    async with replicas(tmp_path, count + 1) as group:
        await group.start(*range(count), peers=group.addrs[:count])
        await group.running[0].configs.create("setting", b"kept")
        await group.stop(*range(count))
        del group.addrs[0]
        await group.start(*range(count))
        for replica in group.running.values():
            await replica.configs.create(replica.node_id, b"written")
        assert len(await group.running[0].configs.list()) == count + 1
        assert {one.addr for one in await group.running[0].nodes.list()} == set(group.addrs)


@pytest.mark.long
async def test_a_majority_without_state_waits_for_the_last_peer(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with replicas(tmp_path, 3) as group:
        group.nursery.start_soon(group.start, 0, 1)
        missing = [group.addrs[2]]
        await until(
            lambda: missing in [getattr(one, "fields", {}).get("peers") for one in caplog.records]
        )
        assert not group.running


@pytest.mark.long
async def test_each_misconfiguration_has_its_own_error(tmp_path: Path) -> None:
    async with replicas(tmp_path, 3) as group:
        first, second, third = group.addrs
        error = await group.refusal(1, timeout=0.3)
        assert type(error) is pyswarm.PeerUnreachable
        await group.start(0, peers=[first], name="app")

        error = await group.refusal(1, secret=pyswarm.new_secret())
        assert (type(error), error.details["peers"]) == (pyswarm.WrongSecret, [first])
        assert type(await group.refusal(1, name="app")) is pyswarm.DuplicateIdentity

        await group.start(2, peers=[third])
        for cluster in group.running.values():  # a swarm without data would yield
            await cluster.configs.create("setting", b"kept")
        assert type(await group.refusal(1)) is pyswarm.ForeignPeer  # which of two swarms?
        await group.stop(2)
        error = await group.refusal(2, peers=[first, third])
        assert (type(error), error.details["peers"]) == (pyswarm.ForeignPeer, [first])

        async with Cluster.init(listen_addr=third, executor=executor()):
            error = await group.refusal(1, peers=[second, third])
        assert type(error) is pyswarm.ForeignPeer


@pytest.mark.long
async def test_an_unlisted_replica_gets_no_vote_and_its_copy_is_detected(tmp_path: Path) -> None:
    async with replicas(tmp_path, 3) as group:
        peers = group.addrs[:1]
        await group.start(0, 1, peers=peers)
        await group.stop(1)
        shutil.copytree(tmp_path / "1", tmp_path / "2")
        await group.start(1, peers=peers)
        async with group.running[1].lock("works"):
            assert await voters_of(group.running[1]) == {group.running[0].node_id}
        error = await group.refusal(2, peers=peers)
        assert type(error) is pyswarm.DuplicateIdentity
        assert group.running[1].node_id in str(error)


@pytest.mark.long
async def test_a_disk_that_is_refused_at_once_leaves_the_executor_to_the_successor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wait = forming.ReplicaStartup.wait

    async def wait_after_the_refusal(startup, member):
        await member.node.ended.wait()
        await wait(startup, member)

    async with replicas(tmp_path, 3) as group:
        await group.start(0, 1, 2)
        await group.stop(2)
        shutil.copytree(tmp_path / "2", tmp_path / "old")
        await group.start(2)
        await group.running[2].configs.create("later", b"x")
        await group.stop(2)
        shutil.rmtree(tmp_path / "2")
        (tmp_path / "old").rename(tmp_path / "2")
        monkeypatch.setattr(forming.ReplicaStartup, "wait", wait_after_the_refusal)
        await group.start(2)
        assert (tmp_path / "2" / "set-aside-1").exists()


async def test_the_proof_is_bound_to_the_tls_session(tmp_path: Path) -> None:
    """A proxy that terminates TLS reads neither the secret nor a token, and gets nobody in."""
    now = time.time()
    own = Credentials.signed_by(RootCA.create(now), Identity("p", Role.WORKER, "p"), now, 7200)
    seen = bytearray()

    async def copy(source: Channel, target: Channel, scope: trio.CancelScope) -> None:
        try:
            while data := await source.receive():
                seen.extend(data)
                target.send(data)
        except OSError:
            pass
        scope.cancel()

    async def proxy(tcp: trio.SocketStream) -> None:
        host, port = group.addrs[0].split(":")
        async with AsyncExitStack() as stack:
            front = stack.enter_context(Channel(tcp, own.server_context(), server=True))
            onward = await trio.open_tcp_stream(host, int(port))
            back = stack.enter_context(Channel(onward, unverified_context()))
            await front.handshake()
            await back.handshake()
            both = await stack.enter_async_context(trio.open_nursery())
            both.start_soon(copy, front, back, both.cancel_scope)
            both.start_soon(copy, back, front, both.cancel_scope)

    async with replicas(tmp_path, 2) as group:
        await group.start(0, peers=group.addrs[:1])
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        group.nursery.start_soon(trio.serve_listeners, proxy, listeners)
        error = await group.refusal(1, peers=[f"127.0.0.1:{listeners[0].socket.getsockname()[1]}"])
    assert type(error) is pyswarm.WrongSecret
    assert b"admission" in seen and SECRET.encode() not in seen and b"SWMTKN" not in seen


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"secret": "correct horse"}, "has 13 characters, but needs at least 32"),
        ({"secret": " " * 40}, "has 0 characters"),
        ({"secret": b"x" * 40}, "must be a string"),
        ({"secret": None}, "must be a string"),
        ({"secret": []}, "expected 1 to 4 secrets"),
        ({"peers": []}, "invalid peers"),
        ({"peers": "127.0.0.1,127.0.0.2"}, "not the address of a peer"),
        ({"peers": ["0.0.0.0"]}, "not the address of a peer"),
        ({"peers": [7]}, "not the address of a peer"),
        ({"peers": "localhost"}, "number of replicas behind the DNS name"),
        ({"peers": ["localhost"]}, "number of replicas behind the DNS name"),
        ({"managers": 0}, "positive integer"),
        ({"managers": 3}, "only 2 peers"),
        ({"elastic": "yes"}, "elastic must be True, False or None"),
        ({"bootstrap_expect": -1}, "bootstrap_expect must be a positive integer"),
        ({"bootstrap_expect": 3}, "bootstrap_expect is 3, but there are only 2 peers"),
        ({"listen_addr": "127.0.0.1:0"}, "fixed port"),
        ({"listen_addr": None, "network": MemoryNetwork()}, "must be a TlsNetwork"),
    ],
)
def test_arguments_are_checked_at_once(tmp_path: Path, options: Any, message: str) -> None:
    valid = {"listen_addr": "127.0.0.1", "peers": ["127.0.0.1", "127.0.0.2"], "secret": SECRET}
    with pytest.raises(InvalidArgument, match=message):
        Cluster.form(tmp_path / "state", **valid | options)
    assert not (tmp_path / "state").exists()
