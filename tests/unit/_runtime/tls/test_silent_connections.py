"""Endpoints replace a connection that a gateway has forgotten, and keep one that is only slow."""

import pytest
import trio

from pyswarm._core.node.base import lanes
from pyswarm._core.node.members import silence
from pyswarm._io.net.addresses import split
from pyswarm._runtime.tls import connection, endpoint
from pyswarm.model import Role
from pyswarm.model.session import SessionRefused
from support.gateway import gateway_to
from support.swarms import until
from support.tls_peers import Peer, peers


@pytest.fixture(autouse=True)
def short_probes_and_no_other_timeouts(monkeypatch):
    for module in (silence, connection, endpoint):
        monkeypatch.setattr(module, "PROBE_AFTER_S", 0.02)
    monkeypatch.setattr(endpoint, "CHECK_EVERY_S", 0.01)
    monkeypatch.setattr(endpoint, "CONNECT_S", 600.0)
    for name in ("HANDSHAKE_S", "SILENT_S", "KEEPALIVE_S"):
        monkeypatch.setattr(connection, name, 600.0)


def note(text):
    return SessionRefused("session", "code", text)


async def deliver(sender, addr, recipient, text):
    assert sender.door.send(addr, note(text), recipient.node_id)
    await until(lambda: note(text) in recipient.messages)


@pytest.mark.parametrize("directions", [("in", "out"), ("in",), ("out",)], ids="+".join)
@pytest.mark.parametrize("role", Role)
async def test_the_side_that_connected_replaces_a_silent_connection(role, directions):
    async with peers(Peer("a", role), Peer("b")) as (a, b), gateway_to(b.door.addr) as gateway:
        await deliver(a, gateway.addr, b, "first")
        gateway.forget(*directions)
        a.door.send(gateway.addr, note("unanswered"), "b")
        await until(lambda: bool(a.broken))  # so that the node repeats what was lost
        assert a.broken[0] == gateway.addr and not a.problems[0].refused
        await deliver(a, gateway.addr, b, "again")
        await deliver(b, a.door.addr, a, "answer")
        assert a.messages == [note("answer")]


@pytest.mark.parametrize("ids", ["ab", "ba"])
async def test_the_side_that_accepted_replaces_it_whichever_id_is_smaller(ids):
    async with peers(*map(Peer, ids)) as (a, b), gateway_to(b.door.addr) as gateway:
        await deliver(a, gateway.addr, b, "first")
        gateway.forget()
        b.say(a, note("unanswered"))
        await until(lambda: bool(b.broken))
        await deliver(b, a.door.addr, a, "again")
        await deliver(a, gateway.addr, b, "answer")


async def test_a_peer_that_was_only_busy_keeps_its_connection():
    async with peers(Peer("a"), Peer("b")) as (a, b), gateway_to(b.door.addr) as gateway:
        await deliver(a, gateway.addr, b, "first")
        connections = [*a.door._members, *b.door._members]
        first, second = gateway.hold(1), gateway.hold(2)
        a.door.send(gateway.addr, note("late"), "b")
        await until(lambda: gateway.connections == 2)
        await trio.sleep(0.1)  # no third one is opened
        first.set()
        await until(lambda: not a.door._by_node["b"].is_watched)
        second.set()
        await until(lambda: gateway.open_connections == 1)
        assert [*a.door._members, *b.door._members] == connections
        assert (gateway.connections, a.broken, b.broken) == (2, [], [])
        assert (a.messages, b.messages) == ([], [note("first"), note("late")])


async def test_the_recipient_of_a_transfer_answers_without_a_probe(monkeypatch):
    monkeypatch.setattr(connection.PeerConnection, "probe", lambda _: None)  # it is queued behind
    async with peers(Peer("a"), Peer("b")) as (a, b), gateway_to(b.door.addr) as gateway:
        await deliver(a, gateway.addr, b, "first")
        gateway.hold(2)
        await trio.sleep(0.02)
        await deliver(a, gateway.addr, b, "x" * 50_000)
        await until(lambda: not a.door._by_node["b"].is_watched)
        assert a.broken == []


async def test_part_of_a_tls_record_is_a_sign_of_life_for_both_ends_of_a_slow_link():
    async with peers(Peer("a"), Peer("b")) as (a, b), gateway_to(b.door.addr) as gateway:
        await deliver(a, gateway.addr, b, "first")
        await until(lambda: not a.door._by_node["b"].is_watched)
        gateway.hold(gateway.connections + 1)
        allowance = gateway.slow_down("in")
        a.door.send(gateway.addr, note("x" * 50_000), "b")
        await until(lambda: a.door._by_node["b"].silence.is_suspect)
        allowance.release()
        await until(lambda: not a.door._by_node["b"].is_watched)


async def test_a_replaced_connection_ends_only_after_the_message_that_is_arriving(monkeypatch):
    monkeypatch.setattr(connection, "RETIRE_S", 0.001)
    monkeypatch.setattr(endpoint, "CHECK_EVERY_S", 600.0)
    async with peers(Peer("a"), Peer("b")) as (a, b), gateway_to(b.door.addr) as gateway:
        await deliver(a, gateway.addr, b, "first")
        (receiving,) = b.door._members
        allowance = gateway.slow_down("in")
        a.door.send(gateway.addr, large := note("x" * 40_000), "b")
        for _ in range(200):
            allowance.release()
        await until(lambda: bool(receiving._reader.incomplete_lanes()))
        receiving.retire()
        await trio.sleep(0.02)
        for _ in range(1000):
            allowance.release()
        await until(lambda: receiving not in b.door._members)
        assert large in b.messages


async def test_both_ends_report_the_progress_of_a_large_message(monkeypatch):
    monkeypatch.setattr(lanes, "REPORT_EVERY_S", 1e-9)
    async with peers(Peer("a"), Peer("b", Role.WORKER)) as (a, b):
        reports = []
        a.door.on_transfer = b.door.on_transfer = reports.append
        await deliver(a, b.door.addr, b, "x" * 1_000_000)
    common = [one for one in reports if lanes.Lane.COMMON in one.lanes]
    assert {(one.node_id, one.is_incoming) for one in common} == {("a", True), ("b", False)}


async def test_a_node_that_still_heard_its_peer_learns_that_its_own_messages_were_lost():
    async with peers(Peer("a"), Peer("b")) as (a, b), gateway_to(b.door.addr) as gateway:
        await deliver(a, gateway.addr, b, "first")
        await until(lambda: not a.door._by_node["b"].is_watched)
        gateway.forget("in")
        b.say(a, note("the answer to this is lost"))
        await until(lambda: bool(a.broken))


@pytest.mark.parametrize("role", Role)
async def test_only_a_manager_is_watched_and_only_while_it_is_connected(role):
    async with peers(Peer("a"), Peer("b", role)) as (a, b), gateway_to(b.door.addr) as gateway:
        await deliver(a, gateway.addr, b, "first")
        gateway.forget()
        gateway.hold(2)
        a.door.send(gateway.addr, note("unanswered"), "b")
        link = a.door._by_node["b"]
        assert link.is_watched == (role is Role.MANAGER)
        link.connection.cancel()
        await until(lambda: not link.is_watched)


async def test_a_second_connection_that_fails_is_retried_only_after_a_pause(monkeypatch):
    for name in ("BACKOFF_FIRST_S", "BACKOFF_MAX_S"):
        monkeypatch.setattr(endpoint, name, 600.0)
    async with peers(*map(Peer, "abc")) as (a, b, c), gateway_to(b.door.addr) as gateway:
        await deliver(a, gateway.addr, b, "first")
        gateway.forget()
        gateway.target = split(c.door.addr)
        a.door.send(gateway.addr, note("unanswered"), "b")
        await until(lambda: bool(a.door.refused))
        await trio.sleep(0.1)
        assert (gateway.connections, a.broken) == (2, [])


async def test_the_wait_grows_if_the_new_connection_goes_silent_too(monkeypatch):
    monkeypatch.setattr(silence, "RELAPSE_S", 600.0)
    async with peers(Peer("a"), Peer("b")) as (a, b), gateway_to(b.door.addr) as gateway:
        for text in "first", "second":
            await deliver(a, gateway.addr, b, text)
            await until(lambda: not a.door._by_node["b"].is_watched)
            a.broken.clear()
            gateway.forget()
            a.door.send(gateway.addr, note("unanswered"), "b")
            await until(lambda: bool(a.broken))
        assert a.door._by_node["b"].silence._timeout_s > silence.PROBE_AFTER_S
