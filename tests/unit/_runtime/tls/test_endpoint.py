"""Endpoints that talk over real sockets, without nodes behind them."""

from __future__ import annotations

import socket
import time
from contextlib import ExitStack

import pytest
import trio

from pyswarm._core.node import SessionBroken
from pyswarm._core.node.base.messages import RaftPacket
from pyswarm._core.node.members.rights import Rights
from pyswarm._runtime.tls import connection, endpoint, wire
from pyswarm._runtime.tls.endpoint import CONNECT_S
from pyswarm._runtime.tls.forming import ask_peer
from pyswarm.ca import RootCA
from pyswarm.model import Role
from pyswarm.model.session import Heartbeat, HeartbeatAnswer, SessionRefused, StatusRecorded, Trust
from pyswarm.raft import Configuration, message as raft
from support.swarms import until
from support.tls_peers import NOW, Peer, credentials, peers


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the timeouts, because a connection that timed out would lose its messages."""
    monkeypatch.setattr(endpoint, "CONNECT_S", 600.0)
    monkeypatch.setattr(connection, "HANDSHAKE_S", 600.0)
    monkeypatch.setattr(connection, "SILENT_S", 600.0)
    monkeypatch.setattr(endpoint, "PROBE_AFTER_S", 600.0)
    monkeypatch.setattr(endpoint, "CHECK_EVERY_S", 600.0)


async def test_a_message_and_its_answer_take_one_connection() -> None:
    async with peers(Peer("a"), Peer("b")) as (a, b):
        assert a.say(b, Heartbeat("s"))
        await until(lambda: bool(b.heard))
        assert b.heard == [("a", a.door.addr, Heartbeat("s"))]
        assert b.say(a, HeartbeatAnswer("s", 5.0))
        await until(lambda: bool(a.heard))
        assert a.heard == [("b", b.door.addr, HeartbeatAnswer("s", 5.0))]
        assert len(a.door._members) == len(b.door._members) == 1


async def test_of_two_connections_opened_at_once_one_stays(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "RETIRE_S", 0.1)
    async with peers(Peer("a"), Peer("b")) as (a, b):
        for i in range(20):
            assert a.say(b, StatusRecorded("a", i))
            assert b.say(a, StatusRecorded("b", i))
        await until(lambda: len(a.heard) == len(b.heard) == 20)
        assert [message.sequence for message in a.messages] == list(range(20))
        await until(lambda: len(a.door._members) == len(b.door._members) == 1)
        assert a.say(b, Heartbeat("more"))
        await until(lambda: len(b.heard) == 21)
        assert a.broken == b.broken == []


async def test_unreachable_peer_is_reported_and_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoint, "BACKOFF_MAX_S", 600.0)
    monkeypatch.setattr(endpoint, "BACKOFF_FIRST_S", 600.0)
    async with peers(Peer("a")) as (a,):
        b = Peer("b")
        b.door.close()
        assert a.say(b, Heartbeat("s"))
        await until(lambda: a.broken == [b.door.addr])
        assert a.problems == [SessionBroken(b.door.addr, "Connection refused")]
        assert a.problems[0].refused
        assert not a.say(b, Heartbeat("s"))  # until the back-off is over
        a.door._by_node["b"].retry_at = trio.current_time()
        assert a.say(b, Heartbeat("s"))


async def test_broken_connection_is_reported_and_reopened() -> None:
    async with peers(Peer("a")) as (a,):
        b = Peer("b")
        async with b.door.serving(b.broke):
            a.say(b, Heartbeat("s"))
            await until(lambda: bool(b.heard))
            for one in list(b.door._members):
                one.cancel()
            await until(lambda: a.broken == [b.door.addr])
            assert not a.problems[0].refused
            await until(lambda: a.say(b, Heartbeat("again")))
            await until(lambda: Heartbeat("again") in b.messages)
        b.door.close()


async def test_message_is_delivered_only_to_the_intended_node() -> None:
    """A peer at the right address receives nothing without the right certificate."""
    async with peers(Peer("a"), Peer("thief")) as (a, thief):
        assert a.door.send(thief.door.addr, Heartbeat("secret"), "b")
        await until(lambda: a.broken == [thief.door.addr])
        assert a.problems == [SessionBroken(thief.door.addr, "another node answers there")]
        assert thief.heard == [] and not a.problems[0].refused
        assert a.door.refused["dial"] == 1


@pytest.mark.parametrize("addr", ["x" * 300 + ":1", "a\0b:1", "[]:5", ":", "nowhere", "\udcff:1"])
async def test_malformed_address_does_not_break_the_endpoint(
    addr: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(endpoint, "CONNECT_S", 1.0)  # a name server may take its time
    async with peers(Peer("a"), Peer("b")) as (a, b):
        assert a.door.send(addr, Heartbeat("s"), "c")
        await until(lambda: a.broken == [addr])
        monkeypatch.setattr(endpoint, "CONNECT_S", 600.0)
        a.say(b, Heartbeat("s"))
        await until(lambda: bool(b.heard))


async def test_a_bug_in_the_handling_of_a_message_ends_only_its_connection(caplog) -> None:
    async with peers(Peer("a"), Peer("b")) as (a, b):
        receive, b.door._receive = b.door._receive, lambda *message: 1 / 0
        a.say(b, Heartbeat("s"))
        await until(lambda: bool(a.broken))
        b.door._receive = receive
        a.say(b, Heartbeat("s"))
        await until(lambda: bool(b.heard))
    assert "ZeroDivisionError" in caplog.text


async def test_another_swarms_node_is_refused() -> None:
    async with peers(Peer("a"), Peer("b", root=RootCA.create(NOW))) as (a, b):
        a.say(b, Heartbeat("s"))
        await until(lambda: bool(a.broken))
        assert b.heard == []
        assert a.problems[0].untrusted
        assert "certificate verify failed" in a.problems[0].reason


async def test_unauthorized_worker_message_is_dropped_and_counted() -> None:
    async with peers(Peer("a"), Peer("w", Role.WORKER)) as (a, worker):
        worker.say(a, HeartbeatAnswer("s", 1.0))
        worker.say(a, Heartbeat("mine"))
        await until(lambda: bool(a.heard))
        assert a.messages == [Heartbeat("mine")]
        assert a.door.refused["role"] == 1


async def test_removed_node_is_notified_and_ignored() -> None:
    async with peers(Peer("a"), Peer("w", Role.WORKER)) as (a, worker):
        a.door.restrict(Rights(Trust(removed=("w",))))
        worker.say(a, Heartbeat("s"))
        await until(lambda: bool(worker.heard))
        (refusal,) = worker.messages
        assert isinstance(refusal, SessionRefused)
        sentence = "Permission denied: node w was removed from swarm"
        assert (refusal.code, refusal.message) == ("permission_denied", sentence)
        assert a.heard == []
        assert a.door.refused["removed"] == 1


async def test_a_snapshot_under_way_does_not_hold_up_a_heartbeat() -> None:
    chunk = raft.InstallSnapshot(2, 1, 5, 0, 9, 5, Configuration((), 1), 0, 1, b"x" * 250_000, 1, 1)
    beat = RaftPacket(raft.Heartbeat(2, 1, 5, 0, 3, 1))
    async with peers(Peer("a"), Peer("b")) as (a, b):
        a.say(b, Heartbeat("hello"))
        await until(lambda: bool(b.heard))
        for _ in range(80):
            assert a.say(b, RaftPacket(chunk))
        with trio.fail_after(60):
            while len(b.heard) < 2:  # most chunks could arrive during one sleep of `until`
                await trio.lowlevel.checkpoint()
        assert a.say(b, beat)
        await until(lambda: len(b.heard) == 82)
        assert b.messages.index(beat) < 60


async def test_too_much_for_a_peer_is_refused_and_memory_bounded() -> None:
    async with peers(Peer("a"), Peer("b")) as (a, b):
        big = StatusRecorded("x" * 30_000_000, 1)
        taken = [a.say(b, big) for _ in range(5)]
        assert taken[0]
        assert not a.say(b, StatusRecorded("x" * wire.MESSAGE_BYTES_MAX, 1))
        assert not all(taken)
        await until(lambda: len(b.heard) == sum(taken))


async def test_a_peer_that_falls_silent_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "KEEPALIVE_S", 0.05)
    async with peers(Peer("a"), Peer("b")) as (a, b):
        a.say(b, Heartbeat("s"))
        await until(lambda: bool(b.heard))
        (line,) = a.door._members
        heard_at = line.last_received_at
        await until(lambda: line.last_received_at > heard_at)  # pings keep the connection open
        assert list(a.door._members) == [line]
        for one in b.door._members:
            # The host disappears without closing the connection.
            monkeypatch.setattr(one, "put", lambda _: True)
        monkeypatch.setattr(connection, "SILENT_S", 0.2)
        await until(lambda: bool(a.broken))
        assert not a.door._members


async def test_unresponsive_hosts_time_out_without_blocking_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Hosts that accept a connection but never answer do not delay messages to other peers."""
    assert CONNECT_S < 5.0
    with ExitStack() as mute:
        first, second = [
            mute.enter_context(socket.create_server(("127.0.0.2", 0))).getsockname()[1]
            for _ in range(2)
        ]
        async with peers(Peer("a"), Peer("b")) as (a, b):
            assert a.door.send(f"127.0.0.2:{first}", Heartbeat("s"))
            assert a.say(b, Heartbeat("s"))
            await until(lambda: bool(b.heard))
            assert not a.broken
            monkeypatch.setattr(endpoint, "CONNECT_S", 0.1)
            assert a.door.send(f"127.0.0.2:{second}", Heartbeat("s"))
            await until(lambda: bool(a.broken))
            assert a.broken == [f"127.0.0.2:{second}"]


async def test_an_expired_certificate_ends_its_connection(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "KEEPALIVE_S", 0.1)
    async with peers(Peer("a"), Peer("b")) as (a, b):
        a.say(b, Heartbeat("s"))
        await until(lambda: bool(b.heard))
        for one in a.door._members:
            one.valid_until = time.time() - 1
        await until(lambda: not a.door._members)


async def test_renewal_keeps_the_connection_and_a_new_role_applies_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "RETIRE_S", 0.05)
    async with peers(Peer("a"), Peer("w", Role.WORKER)) as (a, worker):
        worker.say(a, Heartbeat("1"))
        await until(lambda: len(a.heard) == 1)
        (line,) = worker.door._members
        worker.door.use(credentials("w", Role.WORKER))
        worker.say(a, Heartbeat("2"))
        await until(lambda: len(a.heard) == 2)
        assert list(worker.door._members) == [line]
        worker.door.use(credentials("w", Role.MANAGER))
        worker.say(a, HeartbeatAnswer("3", 1.0))
        await until(lambda: len(a.heard) == 3)
        await until(lambda: line not in worker.door._members)


async def test_a_worker_cannot_claim_a_managers_address() -> None:
    async with peers(Peer("a"), Peer("m"), Peer("w", Role.WORKER)) as (a, manager, worker):
        manager.say(a, Heartbeat("1"))
        await until(lambda: bool(a.heard))
        worker.door._addr = manager.door.addr
        worker.say(a, Heartbeat("2"))
        await until(lambda: a.door.refused["peer"] == 1)
        assert len(a.heard) == 1


async def test_a_stopping_replica_is_not_mistaken_for_a_node_without_form() -> None:
    async with peers(Peer("a")) as (a,):
        addr = a.door.addr
        assert (await ask_peer(addr, [b"key"])).cause == "not-forming"
        a.door.on_formation = lambda *_: None
        a.door._nursery = None  # as in the moment before its connections are cancelled
        assert (await ask_peer(addr, [b"key"])).cause == "unreachable"
