"""Decides which replicas of ``Cluster.form`` vote, and which dead replicas are removed.

Every replica is a manager with a copy of the state. ``managers`` of them vote, and the others are
*spares*: Raft learners that can take a vote at once. Each replica reports its policy
(:mod:`pyswarm.model.settings.replicas`). An *elastic* replica is one that may leave permanently.
The leader applies these rules, one membership change at a time:

1. A voter that has failed gives its vote to a spare. It has failed if it is silent, or if it
   answers but stores no entries, as with a full disk. If it recovers, it is a spare itself, so a
   replica that keeps failing moves no further votes.
2. A spare that has caught up is promoted while too few voters remain, not counting voters that have
   failed or are stopping.
3. A voter that is stopping is demoted once a spare has been promoted in its place. If it is
   elastic, it is also demoted without a spare, unless all voters are stopping.
4. Surplus voters are demoted.
5. An elastic replica that stays down is removed.

No change is proposed unless the members that answer at this moment would be a majority after the
change. A manager without a policy, such as a manager that joined with a token, always keeps its
vote.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

import attrs

from pyswarm.model import Node, NodeState
from pyswarm.model.settings.replicas import ReplicaPolicy, has_stopped, replica_policy
from pyswarm.raft import DemoteMember, PromoteMember, Replica, Status

REPLACE_AFTER_S = 4.0
"""A voter that is silent or stores nothing for this long has failed. A restart or a pause is
usually shorter, and a spare still has the vote within the 5 s that the manual promises."""

HAND_OVER_VOTE_S = 4.0
"""How long a stopping replica waits to hand over its vote; container platforms allow a process at
least 10 s to stop."""


def may_vote(node: Node) -> bool:
    """Return whether a node is a running replica that may be given a vote."""
    policy = replica_policy(node.description)
    return (
        policy is not None and policy.is_listed and node.should_be_manager and not has_stopped(node)
    )


def wanted_voters(nodes: Iterable[Node]) -> int | None:
    """Return the number of voters to keep, or None if no replica is running.

    The highest ``managers`` setting of any running replica applies, so the number changes only once
    during a rolling restart.
    """
    policies = (replica_policy(node.description) for node in nodes if not has_stopped(node))
    return max((policy.managers for policy in policies if policy is not None), default=None)


@attrs.frozen
class MemberState:
    """The leader's view of one Raft member."""

    id: int
    node: Node
    is_voter: bool
    is_leader: bool = False
    is_active: bool = True
    """Whether the leader received a message from the member within an election timeout."""
    is_current: bool = True
    """Whether the member answered the last heartbeat and has stored the latest change to any
    member's node."""
    is_caught_up: bool = True
    silent_s: float = 0.0
    is_stalled: bool = False
    """Whether the member answers, but has stored none of the entries that it lacks for too long."""

    @property
    def policy(self) -> ReplicaPolicy | None:
        return replica_policy(self.node.description)

    @property
    def has_failed(self) -> bool:
        """Whether this is a replica that is not expected to work again soon."""
        is_gone = has_stopped(self.node) or self.silent_s >= REPLACE_AFTER_S
        return self.policy is not None and ((is_gone and not self.is_active) or self.is_stalled)

    def is_leaving(self, now: float) -> bool:
        """Return whether this is a replica that is waiting to hand over its vote. A replica that
        stopped long ago and has just restarted does not count."""
        node = self.node
        is_recent = (
            node.state is NodeState.DISCONNECTED and now < node.updated_at + HAND_OVER_VOTE_S
        )
        return self.policy is not None and self.is_active and is_recent


class StallDetector:
    """Finds the members whose disks accept no entries, whether they fail, are full or hang."""

    def __init__(self) -> None:
        self._stuck: dict[int, tuple[int, float]] = {}  # member id → stored index, since when

    def stalled(self, status: Status, now: float) -> list[int]:
        """Return the members that have lacked entries without any progress for too long."""
        stored = {follower.id: follower.match for follower in status.followers}
        stored[status.id] = status.stable_index
        self._stuck = {
            id: self._stuck[id] if id in self._stuck and self._stuck[id][0] == at else (at, now)
            for id, at in stored.items()
            if at < status.commit_index
        }
        return [id for id, (_, since) in self._stuck.items() if now - since >= REPLACE_AFTER_S]


def member_states(
    replica: Replica,
    nodes: Mapping[int, Node],
    now: float,
    *,
    led_s: float,
    tick_s: float,
    stalls: StallDetector,
    resumed_at: float,
    former_leader: tuple[int, float],
) -> list[MemberState]:
    """Return the states of the members whose ``nodes`` are given by member id, as seen at the
    cluster time ``now`` by a leader that has led for ``led_s`` seconds. ``former_leader`` is the
    member that it followed last, and for how long that member had been silent at the election."""
    status, active = replica.status(), replica.active_members()
    followers = {follower.id: follower for follower in status.followers}
    latest = max((node.version for node in nodes.values()), default=0)
    stalled = stalls.stalled(status, led_s)
    states = []
    for id, node in nodes.items():
        follower = followers.get(id)
        if follower is None:
            is_voter = id in status.configuration.voters
            states.append(MemberState(id, node, is_voter, is_leader=True, is_stalled=id in stalled))
            continue
        ticks = follower.heard_ticks_ago
        is_responsive = ticks is not None and ticks <= replica.config.heartbeat_ticks + 1
        is_stalled = id in stalled and id in active
        silent_s = _unheard_s(node, now, led_s, resumed_at) if ticks is None else ticks * tick_s
        if ticks is None and id == former_leader[0]:
            silent_s = max(silent_s, former_leader[1] + led_s)
        states.append(
            MemberState(
                id,
                node,
                follower.voter,
                is_active=id in active,
                is_current=is_responsive and follower.match >= latest and not is_stalled,
                is_caught_up=follower.caught_up,
                silent_s=silent_s,
                is_stalled=is_stalled,
            )
        )
    return states


def _unheard_s(node: Node, now: float, led_s: float, resumed_at: float) -> float:
    """Estimate the seconds of silence of a member that has never answered this leader.

    The time counts from the last change of its node at the earliest, since the member may be new.
    If the node is ``UNKNOWN``, time before this leadership counts too, so that repeated elections
    do not delay its replacement.
    """
    unchanged_s = now - max(node.updated_at, resumed_at)
    return unchanged_s if node.state is NodeState.UNKNOWN else min(led_s, unchanged_s)


def vote_changes(
    members: Sequence[MemberState], now: float
) -> Iterator[PromoteMember | DemoteMember]:
    """Yield the changes of votes that are needed and safe now, the most urgent first."""
    voters = [member for member in members if member.is_voter]
    for member in _members_to_change(members, now):
        others = [voter for voter in voters if voter is not member]
        if member.is_voter and not member.is_leader and keeps_quorum(others):
            yield DemoteMember(member.id)
        elif not member.is_voter and member.is_current and keeps_quorum([*others, member]):
            yield PromoteMember(member.id)


def keeps_quorum(voters: Sequence[MemberState]) -> bool:
    """Return whether these voters could commit now. Raft's own check would still count a member
    that crashed a moment ago."""
    return 2 * sum(voter.is_current for voter in voters) > len(voters)


def _members_to_change(members: Sequence[MemberState], now: float) -> Iterator[MemberState]:
    """Yield the members whose vote should change, by the rules in the module's docstring."""
    wanted = wanted_voters(member.node for member in members)
    if wanted is None:
        return
    voters = [member for member in members if member.is_voter]
    spares = [member for member in members if not member.is_voter and _is_spare(member)]
    failed = [voter for voter in voters if voter.has_failed]
    leaving = [voter for voter in voters if voter.is_leaving(now)]
    staying = [voter for voter in voters if not voter.has_failed and not voter.is_leaving(now)]
    if len(voters) + len(spares) > wanted:
        yield from failed
    if len(staying) < wanted:
        yield from spares
    if len(voters) > wanted:
        yield from leaving
    elif not spares and any(voter.is_active and not has_stopped(voter.node) for voter in staying):
        elastic = [
            voter for voter in leaving if voter.policy is not None and voter.policy.is_elastic
        ]
        if elastic:
            # Demote unresponsive voters first, so that they never end up with half of the votes.
            yield from (
                voter
                for voter in voters
                if voter.policy is not None and (voter.is_stalled or not voter.is_active)
            )
            yield from elastic
    if len(staying) > wanted:
        replicas = [voter for voter in staying if voter.policy is not None]
        yield from sorted(
            replicas, key=lambda voter: (voter.is_current, may_vote(voter.node), -voter.id)
        )


def _is_spare(member: MemberState) -> bool:
    is_working = member.is_active and member.is_caught_up and not member.is_stalled
    return is_working and may_vote(member.node)


def dead_replicas(
    members: Iterable[MemberState], now: float, resumed_at: float = 0.0
) -> list[Node]:
    """Return the elastic replicas that have been down for too long, not counting the time before
    ``Swarm.resumed_at``."""
    dead = []
    for member in members:
        node, policy = member.node, member.policy
        if member.has_failed and not member.is_active and policy is not None and policy.is_elastic:
            # The store keeps the time at which the node went down, so it survives changes of
            # leader. The leader may change with every deployment.
            is_down = node.state is NodeState.DOWN and has_stopped(node)
            down_s = now - max(node.down_at, resumed_at) if is_down else member.silent_s
            if down_s >= policy.remove_after_s:
                dead.append(node)
    return dead


def has_enough_replicas(members: Sequence[MemberState], policy: ReplicaPolicy | None) -> bool:
    """Return whether a new swarm has been replicated to as many replicas as its leader expects.
    ``policy`` is the leader's own: after a restore, its node has that of the backup's writer."""
    if policy is None:
        return True
    caught_up = [member for member in members if member.is_caught_up]
    expected = policy.bootstrap_expect
    voters = sum(member.is_voter for member in caught_up)
    return len(caught_up) >= expected and voters >= min(expected, policy.managers)
