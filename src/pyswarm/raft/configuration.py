"""The configuration of the Raft group: its voters and learners, and their ids.

A configuration is replicated whole, as the data of a MEMBERSHIP entry, and every member uses the
latest configuration in its log, committed or not (Ongaro's Raft dissertation, 4.1). Only one member
is added, promoted, demoted or removed at a time: then any majority of the old configuration and any
majority of the new configuration share a member. *Learners* receive the log and have no vote
(4.2.1); every quorum counts voters only.

**Ids are never reused.** ``next_member_id``, which is part of the configuration, only grows. So if
an id is below it and is not in the configuration, it belongs to a removed member, and no list of
removed members is needed.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, TypeAlias

import attrs
import msgpack

from pyswarm._base.arguments import check_type, require
from pyswarm.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.raft.entry import MemberID

CONFIGURATION_FORMAT = 1  # first element of the encoded form; other formats are rejected
FORCED_ID_STEP = 2**32
"""How far ``next_member_id`` advances when a new cluster is forced: past any id that the old
cluster may have assigned without this member's knowledge."""
CONTEXT_BYTES_MAX = 4096
"""The largest context of a member (an address and a node id): each configuration entry has a
copy."""


@attrs.frozen
class Member:
    """One member as the log describes it."""

    id: MemberID
    voter: bool = True
    context: bytes = b""
    """Opaque to Raft: the application's address or name of this member."""


@attrs.frozen
class Configuration:
    """The members at one point of the log."""

    members: tuple[Member, ...] = ()
    """In order of id."""
    next_member_id: MemberID = 1
    """The id of the next new member, greater than every id ever assigned."""
    epoch: int = 0
    """See :class:`~pyswarm.raft.entry.HardState`."""
    voters: tuple[MemberID, ...] = attrs.field(init=False, repr=False, eq=False)
    """Ids of the voting members, in order."""
    quorum: int = attrs.field(init=False, repr=False, eq=False)
    """The number of voters that make a majority."""

    def __attrs_post_init__(self) -> None:
        for member in self.members:
            check_type("a member", member, Member, "a Member")
        ids = [member.id for member in self.members]
        require(ids == sorted(set(ids)), "raft: members are distinct and in order of id")
        require(
            not ids or (ids[0] > 0 and ids[-1] < self.next_member_id),
            "raft: the ids of members must be positive, and below next_member_id",
        )
        voters = tuple(member.id for member in self.members if member.voter)
        object.__setattr__(self, "voters", voters)
        object.__setattr__(self, "quorum", len(voters) // 2 + 1)

    @property
    def learners(self) -> tuple[MemberID, ...]:
        """Ids of the members without a vote, in order."""
        return tuple(member.id for member in self.members if not member.voter)

    @property
    def ids(self) -> tuple[MemberID, ...]:
        """Ids of all members, in order."""
        return tuple(member.id for member in self.members)

    def get(self, id: MemberID) -> Member | None:
        """Return the member with this id, or None."""
        for member in self.members:
            if member.id == id:
                return member
        return None

    def __contains__(self, id: object) -> bool:
        for member in self.members:  # noqa: SIM110 - called at each commit
            if member.id == id:
                return True
        return False

    def was_removed(self, id: MemberID) -> bool:
        """Return True for the id of a former member."""
        return 0 < id < self.next_member_id and id not in self

    def has_quorum(self, ids: Iterable[MemberID]) -> bool:
        """Return True if ``ids`` includes a majority of the voters."""
        present = frozenset(ids)
        return len(present.intersection(self.voters)) >= self.quorum

    def keeps_quorum_without(self, id: MemberID, reachable: Iterable[MemberID]) -> bool:
        """Return True if a majority of the voters other than ``id`` is ``reachable``."""
        rest = [voter for voter in self.voters if voter != id]
        present = frozenset(reachable)
        return sum(voter in present for voter in rest) > len(rest) // 2


@attrs.frozen
class AddMember:
    """The addition of a member under ``next_member_id``: as a learner, to be promoted once it has
    caught up, or at once as a ``voter``. The latter is refused if the voters that are reachable now
    would not be a majority of the new configuration."""

    context: bytes = b""
    voter: bool = False


@attrs.frozen
class PromoteMember:
    """The promotion of a learner to voter. Refused until the learner has caught up (4.2.1)."""

    id: MemberID


@attrs.frozen
class DemoteMember:
    """The demotion of a voter to learner. Refused under the same condition as a removal without
    force."""

    id: MemberID


@attrs.frozen
class RemoveMember:
    """The permanent removal of a member. Without ``force`` it is refused if no majority of the
    remaining voters is reachable."""

    id: MemberID
    force: bool = False


@attrs.frozen
class UpdateMember:
    """A new context for a member, for instance after its address changed."""

    id: MemberID
    context: bytes = b""


MembershipChange: TypeAlias = AddMember | PromoteMember | DemoteMember | RemoveMember | UpdateMember
"""A change of the group's configuration."""


def apply_change(configuration: Configuration, change: MembershipChange) -> Configuration:
    """Return ``configuration`` after ``change``.

    Raises ``NotFound`` for an unknown member and ``FailedPrecondition`` if no voter would be left.
    """
    if isinstance(change, AddMember):
        check_context(change.context)
        member = Member(configuration.next_member_id, change.voter, change.context)
        return attrs.evolve(
            configuration, members=(*configuration.members, member), next_member_id=member.id + 1
        )
    before = configuration.get(change.id)
    if before is None:
        raise NotFound(f"raft: member {change.id} unknown", details={"member": change.id})
    if isinstance(change, RemoveMember):
        members = tuple(member for member in configuration.members if member is not before)
    else:
        after = apply_to_member(before, change)
        members = tuple(after if member is before else member for member in configuration.members)
    if not any(member.voter for member in members):
        raise FailedPrecondition(
            "raft: the last voting member cannot be removed or demoted",
            hint="add and promote another member first",
        )
    return attrs.evolve(configuration, members=members)


def apply_to_member(member: Member, change: UpdateMember | PromoteMember | DemoteMember) -> Member:
    """Return ``member`` after a change that names it."""
    if isinstance(change, UpdateMember):
        check_context(change.context)
        return attrs.evolve(member, context=change.context)
    return attrs.evolve(member, voter=isinstance(change, PromoteMember))


def check_context(context: bytes) -> None:
    """Raise ``InvalidArgument`` if ``context`` is over ``CONTEXT_BYTES_MAX``."""
    if len(context) > CONTEXT_BYTES_MAX:
        raise InvalidArgument(
            f"raft: a member's context of {len(context)} bytes is over {CONTEXT_BYTES_MAX}"
        )


def encode_configuration(configuration: Configuration) -> bytes:
    """Encode a configuration for MEMBERSHIP entries, snapshots and messages."""
    members = [(member.id, member.voter, member.context) for member in configuration.members]
    packed: bytes = msgpack.packb(
        (CONFIGURATION_FORMAT, configuration.next_member_id, configuration.epoch, members)
    )
    return packed


def decode_configuration(data: bytes) -> Configuration:
    """Decode a configuration. Raises ``InvalidArgument`` if it is malformed."""
    try:
        form: Any = msgpack.unpackb(data, use_list=False)
    except Exception as error:
        raise InvalidArgument("raft: a configuration is not readable") from error
    if not isinstance(form, tuple) or len(form) != 4 or form[0] != CONFIGURATION_FORMAT:
        raise InvalidArgument("raft: a configuration is of an unknown format")
    _, next_member_id, epoch, rows = form
    if not (is_count(next_member_id) and is_count(epoch) and isinstance(rows, tuple)):
        raise InvalidArgument("raft: a configuration is malformed")
    ids = [row[0] for row in rows if is_member_row(row)]
    ordered = len(ids) == len(rows) and ids == sorted(set(ids))
    if not ordered or (ids and not 0 < ids[0] <= ids[-1] < next_member_id):
        raise InvalidArgument("raft: a configuration has malformed members")
    return Configuration(tuple(Member(*row) for row in rows), next_member_id, epoch)


def is_count(value: Any) -> bool:
    """Return True for an integer, not a bool, that is not negative."""
    return type(value) is int and value >= 0


def is_member_row(row: Any) -> bool:
    """Return True for the encoded form of a :class:`Member`."""
    return (
        isinstance(row, tuple)
        and len(row) == 3
        and is_count(row[0])
        and isinstance(row[1], bool)
        and isinstance(row[2], bytes)
        and len(row[2]) <= CONTEXT_BYTES_MAX
    )
