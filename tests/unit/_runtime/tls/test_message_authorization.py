"""Every message from every role: permitted senders are accepted, others rejected and counted."""

from __future__ import annotations

from typing import Any

import msgpack
import pytest
import trio

import pyswarm._api.sdk  # noqa: F401 - registers the messages about logs
from pyswarm._core.node.members.rights import Rights
from pyswarm._io.net.channel import Channel
from pyswarm._io.net.shared_secret import unverified_context
from pyswarm._runtime.tls import connection, endpoint, wire
from pyswarm._runtime.tls.exchange import Hello
from pyswarm._runtime.tls.renewer import refusal_logger
from pyswarm.model import Role
from pyswarm.model.session import Heartbeat, Trust
from support.peer_messages import ANYONE, EVERYTHING, INSIDE, MANAGERS, MEMBERS
from support.swarms import until
from support.tls_peers import Peer, peers


def test_authorization_table_covers_every_message() -> None:
    """A new message type fails this test until its permitted senders are listed here."""
    table = {
        **{type(one): wire.Sender.ANYONE for one in ANYONE},
        **{type(one): wire.Sender.MEMBER for one in MEMBERS},
        **{type(one): wire.Sender.MANAGER for one in MANAGERS},
    }
    assert {kind.cls: kind.sender for kind in wire._by_number.values()} == table


@pytest.mark.parametrize(
    ("role", "heard"),
    [(Role.WORKER, [*ANYONE, *MEMBERS]), (Role.MANAGER, EVERYTHING)],
)
async def test_member_may_send_only_the_messages_of_its_role(role: Role, heard: list[Any]) -> None:
    async with peers(Peer("a"), Peer("w", role)) as (a, member):
        for message in EVERYTHING:
            assert member.say(a, message)
        assert member.say(a, Heartbeat("last"))
        expected = [type(one) for one in heard if not isinstance(one, INSIDE)] + [Heartbeat]
        sent = len(EVERYTHING) + 1
        await until(lambda: len(a.heard) + a.door.refused["role"] == sent - len(INSIDE))
        assert sorted(map(_name, a.messages)) == sorted(one.__name__ for one in expected)
        assert a.door.refused["role"] == len(EVERYTHING) - len(heard)
        assert {sender for sender, _, _ in a.heard} == {"w"}


@pytest.mark.parametrize("role", list(Role))
async def test_removed_node_may_send_no_message(role: Role, monkeypatch) -> None:
    monkeypatch.setattr(endpoint, "CHECK_EVERY_S", 600.0)  # a probe would be counted too
    async with peers(Peer("a"), Peer("w", role)) as (a, member):
        assert member.say(a, Heartbeat("before"))
        await until(lambda: bool(a.heard))
        a.door.restrict(Rights(Trust(removed=("w",))))
        for message in EVERYTHING:
            assert member.say(a, message)
        await until(
            lambda: a.door.refused["removed"] == len(EVERYTHING) - 1
        )  # all but signs of life
        assert a.messages == [Heartbeat("before")]


async def test_without_a_certificate_one_may_only_ask_to_join() -> None:
    """The first unauthorized message closes the connection."""
    async with peers(Peer("a")) as (a,):
        heard: list[str] = []
        a.door._receive = lambda identity, addr, message: heard.append(_name(message))
        for message in EVERYTHING:
            await whisper(a.door.port, message)
        refused = len(MEMBERS) + len(MANAGERS)
        await until(lambda: a.door.refused["no certificate"] == refused)
        expected = [_name(one) for one in ANYONE if not isinstance(one, INSIDE)]
        await until(lambda: sorted(heard) == sorted(expected))
        assert not a.door._members


async def test_member_with_a_newer_version_is_logged_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the first rejection is a warning. Unauthenticated peers cause none."""
    kind = wire.kind_of(Heartbeat).number
    told: list[tuple[str, str, dict[str, Any]]] = []
    async with peers(Peer("a"), Peer("w", Role.WORKER)) as (a, member):
        a.door.on_refused = refusal_logger(lambda *said: told.append(said))
        newer = msgpack.packb((wire.WIRE_VERSION, kind, {0: "s", 99: "later"}))
        for count in (1, 2):
            with monkeypatch.context() as patched:
                patched.setattr(wire, "encode", lambda said: newer)
                assert member.say(a, Heartbeat("s"))
            await until(lambda: a.door.refused["garbage"] == count)  # noqa: B023
            await until(lambda: not member.door._members)
    (event, level, fields), (_, later, _) = told
    assert (event, level, later) == ("peer.refused", "warning", "debug")
    assert fields["node"] == "w"
    assert fields["error"] == "malformed Heartbeat: Heartbeat: unknown field 99"
    assert fields["hint"] == "this was written by a newer version of pyswarm"
    refusal_logger(lambda *said: told.append(said))("garbage", {"node": "", "error": "noise"})
    assert told[-1][1] == "debug"


async def whisper(port: int, message: Any) -> None:
    """Send one message on a new connection, and close it."""
    tcp = await trio.open_tcp_stream("127.0.0.2", port)
    line = connection.PeerConnection(Channel(tcp, unverified_context()), dialed=True)
    await line.handshake(Hello(), now=0.0)
    line.put(message)
    await line._write_waiting()
    line.close()


def _name(message: Any) -> str:
    return type(message).__name__
