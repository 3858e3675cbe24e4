"""One mistake for each rule by which replicas keep their swarm alive."""

from __future__ import annotations

from math import inf
from typing import Any

from campaigns.planted.swarms import platform
from campaigns.planted.table import Patch, planted
from pyswarm._core.node import formation, leadership, shutdown
from pyswarm._core.node.machine import NodeMachine
from pyswarm._core.node.manager import Manager
from pyswarm._core.node.members import voters
from pyswarm._core.node.members.voters import MemberState
from pyswarm.raft import PromoteMember, RemoveMember, membership

NO_RETURN = "convergence: .*the voters do not return to their number"


@planted(platform("scale_up", managers=1, seconds=10), finds=NO_RETURN)
def lets_every_replica_vote(patch: Patch) -> None:
    """The number of voters follows the number of replicas, not ``managers``."""
    patch.setattr(voters, "wanted_voters", lambda nodes: len(list(nodes)))


@planted(platform(*["scale_down", "scale_up"] * 2), finds="a voter has caught up")
def promotes_a_replica_that_is_behind(patch: Patch) -> None:
    """A new replica gets a vacant vote before it has the log."""
    changes = voters.vote_changes

    def hasty(members: Any, now: float) -> Any:
        wanted = voters.wanted_voters(one.node for one in members) or 0
        if 2 <= sum(one.is_voter for one in members) < wanted:
            yield from (PromoteMember(one.id) for one in members if not one.is_voter)
        yield from changes(members, now)

    patch.setattr(voters, "vote_changes", hasty)
    patch.setattr(membership, "check_caught_up", lambda state, id: None)


@planted(platform("scale_up", "move_each", managers=1), finds=NO_RETURN)
def ignores_a_changed_number_of_managers(patch: Patch) -> None:
    """The swarm keeps the number of voters with which it began."""
    wanted, first = voters.wanted_voters, []

    def stubborn(nodes: Any) -> int | None:
        if not first and (count := wanted(nodes)):
            first.append(count)
        return first[0] if first else None

    patch.setattr(voters, "wanted_voters", stubborn)


@planted(platform(*["scale_up", "scale_down"] * 2), finds="a clean stop hands over the vote")
def stops_without_handing_over_its_vote(patch: Patch) -> None:
    """A replica halts as soon as it has announced its stop."""
    patch.setattr(shutdown, "_hands_over_vote", lambda manager: False)


@planted(platform("scale_down"), finds="a clean stop hands over the vote")
def keeps_its_vote_without_a_spare(patch: Patch) -> None:
    """An elastic replica gives its vote only to a spare, so scaling down costs the quorum."""
    to_change = voters._members_to_change

    def reluctant(members: Any, now: float) -> Any:
        count = sum(one.is_voter for one in members)
        has_surplus = count > (voters.wanted_voters(one.node for one in members) or 0)
        return (one for one in to_change(members, now) if has_surplus or not one.is_leaving(now))

    patch.setattr(voters, "_members_to_change", reluctant)


@planted(platform("scale_down"), finds="a stopped replica keeps its state")
def removes_a_replica_that_gives_up_its_vote(patch: Patch) -> None:
    """A stopping voter leaves the Raft group, and so deletes its log."""
    patch.setattr(voters, "DemoteMember", RemoveMember)


@planted(platform("lose_disk", seconds=30), finds="a failed voter is replaced")
def never_replaces_a_failed_voter(patch: Patch) -> None:
    """A voter that has lost its disk keeps its vote, although a spare is there."""
    patch.setattr(MemberState, "has_failed", False)


@planted(platform("scale_up", *["restart"] * 3), finds="no flapping")
def replaces_a_voter_at_once(patch: Patch) -> None:
    """A short silence costs a voter its vote."""
    patch.setattr(voters, "REPLACE_AFTER_S", 0.0)


@planted(platform("surge", managers=1), finds="convergence: .*no host is node")
def never_removes_dead_replicas(patch: Patch) -> None:
    """Every deployment leaves its old nodes behind."""
    patch.setattr(voters, "dead_replicas", lambda *_: [])


@planted(platform("move_all"), finds="convergence: no leader")
def knows_members_only_by_their_logged_addresses(patch: Patch) -> None:
    """Replicas that have all moved cannot elect the leader that would record their addresses."""
    patch.setattr(Manager, "update_address", lambda self, peer: None)


@planted(
    platform(*["scale_up", "scale_down"] * 4, managers=1), finds="a stopped node gets no tasks"
)
def stops_without_an_announcement(patch: Patch) -> None:
    """The leader learns of a stop only from the missing heartbeats."""
    patch.setattr(
        NodeMachine, "_announce_stop", lambda self, *args: next(filter(callable, args))(None, None)
    )


@planted(platform(), finds="convergence: no leader")
def waits_for_an_address_that_has_left_dns(patch: Patch) -> None:
    """The first start never forgets an address."""
    patch.setattr(formation, "FORGET_AFTER_S", inf)


@planted(platform(requests_every_s=0.02), finds="the expected replicas hold a new swarm")
def acknowledges_before_the_others_have_joined(patch: Patch) -> None:
    """The founder accepts writes that only it has."""
    patch.setattr(leadership, "_ALLOWED_WHILE_FORMING", object)
