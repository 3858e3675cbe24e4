"""Which frames leave a member, and when."""

from unittest.mock import Mock

import msgpack
import pytest
import trio

from pyswarm.errors import DiskLost, InvalidArgument
from pyswarm.raft import Configuration, Entry, EntryKind, Member
from pyswarm.raft.message import AppendEntries
from pyswarm.raft.wire import from_form
from pyswarm.raftnode import handshake
from pyswarm.raftnode.addresses import MemberAddresses
from pyswarm.raftnode.handshake import Handshakes, Profile
from pyswarm.raftnode.peers import Frame, Peers

pytestmark = pytest.mark.virtual_time


def connected(address="a", given=()):
    """Return the peers of member 1, and the list of what it sends."""
    sent = []
    members = Configuration((Member(1, True, b"a"), Member(2, True, b"b")), 3)
    transport = Mock(address=address)
    transport.send = lambda to, frame: sent.append((to, *msgpack.unpackb(frame, use_list=False)))
    replica = Mock(id=1, configuration=members)
    return Peers(replica, transport, MemberAddresses(given), Handshakes(1, b"own")), sent


@pytest.mark.parametrize(
    ("received", "answers", "is_met"),
    [
        ((1, True, 2, b""), [(int, False, 5)], False),  # a release that is too old
        ((1.0, True, 2, b""), [(int, True, 5)], False),  # the first handshake of 1.5
        ((1, True, 2, b"", Profile()), [(int, False, 5)], True),
        ((2.0, True), [(int, False, 5)], False),
    ],
)
async def test_a_handshake_is_answered_in_a_form_that_its_sender_reads(received, answers, is_met):
    def form(content):
        version, wants_answer, *_ = content
        return type(version), wants_answer, len(content)

    peers, sent = connected("0.0.0.0:7")
    peers.sender_of("b", Frame.HANDSHAKE, received)
    assert [form(content) for _, source, _, content in sent if source == "a"] == answers
    assert (peers.profile_of(2) is not None) == is_met
    assert peers.has_unsent


async def test_a_member_without_a_profile_is_refused_with_both_ways_to_upgrade():
    peers, _ = connected()
    peers.sender_of("b", Frame.HANDSHAKE, (1, True, 2, b""))
    assert peers.sender_of("b", Frame.MESSAGE, ()) is None
    assert "through 1.5, or stop all nodes first" in str(peers.refused["b"])


async def test_a_handshake_whose_source_is_no_address_is_refused():
    peers, _ = connected("0.0.0.0:7")
    with pytest.raises(InvalidArgument):
        peers.sender_of(7, Frame.HANDSHAKE, (1, True, 2, b"", ()))


async def with_three_frames_for_a_moved_peer():
    peers, sent = connected("0.0.0.0:7", {2: "moved"})
    for number, pause in enumerate((0.1, 0.1, 0)):
        peers.send("b", Frame.ANSWER, number, to=2)
        await trio.sleep(pause)
    return peers, sent


async def test_a_handshake_is_repeated_at_both_addresses_of_a_peer():
    _, sent = await with_three_frames_for_a_moved_peer()
    assert [(to, len(content)) for to, _, _, content in sent] == [("b", 5), ("moved", 5)] * 2


async def test_waiting_frames_follow_the_handshake_in_order():
    peers, sent = await with_three_frames_for_a_moved_peer()
    sent.clear()
    peers.sender_of("b", Frame.HANDSHAKE, (1, False, 2, b"", ()))
    peers.send("alias", Frame.ANSWER, 3, to=2)
    assert [frame[1:] for frame in sent] == [("a", Frame.ANSWER, n) for n in range(4)]


async def test_frames_count_as_unsent_until_a_flush():
    peers, _ = await with_three_frames_for_a_moved_peer()
    peers.sender_of("b", Frame.HANDSHAKE, (1, False, 2, b"", ()))
    peers.flush()
    assert peers._transport.flush.called and not peers.has_unsent
    peers.send("alias", Frame.ANSWER, 3, to=2)
    assert peers.has_unsent


async def test_large_appends_keep_their_own_entries():
    peers, sent = connected()
    peers.sender_of("b", Frame.HANDSHAKE, (1, False, 2, b"", ()))
    entries = tuple(Entry(index, 1, EntryKind.NORMAL, b"x") for index in range(1, 10))
    appends = [AppendEntries(2, 1, 1, 0, 0, 0, entries[:count], 3) for count in (8, 8, 9)]
    peers.send_messages((*appends, AppendEntries(9, 1, 1, 0, 0, 0, (), 0)))
    assert [from_form(frame[3]) for frame in sent] == appends
    assert peers._transport.flush.called and not peers.has_unsent


def with_a_replaced_disk():
    peers, sent = connected()
    for disk in (b"first", b"", b"second", b"second"):
        peers.sender_of("b", Frame.HANDSHAKE, (1, False, 2, disk, ()))
    return peers, sent


async def test_a_replaced_disk_is_refused():
    peers, sent = with_a_replaced_disk()
    assert peers.sender_of("b", Frame.MESSAGE, ()) is None
    assert sent == [("b", "a", Frame.REFUSAL, b"second")] * 2


async def test_a_refusal_is_logged_once_and_again_when_the_disk_is_reported_lost(caplog):
    peers, _ = with_a_replaced_disk()
    assert caplog.text.count("peer.refused") == 1
    peers.on_lost_disks((2, 9))
    assert caplog.text.count("peer.refused") == 2
    assert list(peers.refused) == ["b"]


async def test_a_frame_with_a_malformed_address_is_ignored():
    peers, sent = connected()
    assert peers.sender_of(7, Frame.MESSAGE, ()) is None
    assert not sent


async def test_a_refusal_counts_only_for_the_members_own_disk():
    peers, _ = connected()
    peers.sender_of("b", Frame.REFUSAL, b"another")
    with pytest.raises(DiskLost):
        peers.sender_of("b", Frame.REFUSAL, b"own")


def test_a_disk_without_an_id_cannot_be_refused():
    assert not Handshakes(1, b"").is_ours(b"")


async def test_every_table_of_peers_is_limited(monkeypatch):
    monkeypatch.setattr(handshake, "PEERS_MAX", 2)
    known = Handshakes(1, b"own")
    for id, address in enumerate("abc"):
        known.should_ask(address, 0)
        known.hold(address, b"")
        known.take(address, (1, False, id, b"disk", ()))
        known.take(address * 2, (2, False))
    assert {len(table) for table in vars(known).values() if isinstance(table, dict)} == {2}


async def test_frames_for_a_peer_that_changes_to_another_version_are_dropped():
    known = Handshakes(1, b"own")
    known.hold("c", b"")
    known.take("c", (1, False, 2, b"disk", ()))
    known.take("c", (2, False))
    assert not list(known.release("c"))
