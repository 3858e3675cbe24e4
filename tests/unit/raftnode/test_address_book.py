"""Which address counts if the log, the program and a peer itself name different ones."""

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.raft import (
    AddMember,
    Configuration,
    HardState,
    Member,
    Snapshot,
    UpdateMember,
    latest_configuration,
)
from pyswarm.raftnode import addresses
from pyswarm.raftnode.addresses import MemberAddresses, check_change
from pyswarm.raftnode.bootstrap import force_single_member
from pyswarm.storage.protocol import Recovered

FAR, NEAR, WILDCARD = "192.0.2.1:7", "127.0.0.1:7", "0.0.0.0:7"


@pytest.fixture(autouse=True)
def only_loopback_is_local(monkeypatch):
    monkeypatch.setattr(addresses, "is_local_address", lambda a: a.startswith(("127.", "0.")))


def logged(*listed):
    members = tuple(Member(id, True, address.encode()) for id, address in enumerate(listed, 1))
    return Configuration(members, len(members) + 1)


def test_a_peer_chooses_between_its_logged_and_its_configured_address():
    book, configuration = MemberAddresses({1: "new", 2: "b"}), logged("old")
    book.confirm(2, "b", configuration)
    for reported, used in zip(
        ("odd", "new", "new", "odd", "old"), ("old", "new", "new", "new", "old"), strict=True
    ):
        book.confirm(1, reported, configuration)
        assert book.address_of(1, configuration) == book.address_of(1, logged("old")) == used
        assert book.address_of(1, logged("later")) == "later"
        moves = book.address_changes(2, "new", configuration)
        assert moves == ([UpdateMember(1, b"new")] if used == "new" else [])
        assert book.alternative(1, used) == (None if used == "new" else "new")


@pytest.mark.parametrize(("at", "listed", "moves"), [("b", "a", 1), ("a", "a", 0), ("b", "b", 0)])
def test_a_member_records_its_own_move(at, listed, moves):
    assert len(MemberAddresses({1: "b"}).address_changes(1, at, logged(listed, "x"))) == moves


@pytest.mark.parametrize(
    ("listed", "given", "expected"),
    [
        ("", {}, WILDCARD),
        (FAR, {}, FAR),
        (FAR, {1: "new:7"}, "new:7"),
        (NEAR, {1: "new:7"}, NEAR),
        ("127.0.0.1:8", {1: "new:7"}, "new:7"),
    ],
)
def test_a_member_on_a_wildcard_advertises_where_it_is(listed, given, expected):
    assert MemberAddresses(given).advertised(1, logged(listed), WILDCARD) == expected


def test_only_the_latest_reported_addresses_are_kept(monkeypatch):
    monkeypatch.setattr(addresses, "ADDRESSES_MAX", 2)
    book = MemberAddresses({})
    for id, address in enumerate("abc", 1):
        book.note(id, address)
    assert [book.address_of(id, logged()) for id in (1, 2, 3)] == [None, "b", "c"]
    with pytest.raises(InvalidArgument):
        book.note(1, b"a")


@pytest.mark.parametrize(
    ("change", "warns"),
    [
        (UpdateMember(1, FAR.encode()), False),
        (UpdateMember(1, b"[::]:7"), False),
        (UpdateMember(2, NEAR.encode()), True),
        (AddMember(NEAR.encode()), True),
        (AddMember(b"name:7"), True),
    ],
)
def test_a_wildcard_is_allowed_until_another_host_joins(change, warns, caplog):
    check_change(change, logged(WILDCARD))
    assert ("must stay on this host" in caplog.text) == warns
    with pytest.raises(InvalidArgument, match="the new member"):
        check_change(AddMember(FAR.encode()), logged(WILDCARD))


def test_a_forced_recovery_on_a_wildcard_keeps_the_logged_address():
    stored = Recovered(HardState(1), Snapshot(1, 1, logged(NEAR, FAR), ()))
    after, _ = force_single_member(1, stored, WILDCARD, None)
    assert latest_configuration(after.snapshot, after.entries).members == logged(NEAR).members
