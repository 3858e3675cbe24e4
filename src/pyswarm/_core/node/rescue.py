"""Decides how the replicas of ``Cluster.form`` end a lost quorum.

The survivor with the most recent log becomes the only voter, as with ``force_new_cluster``. Its new
epoch is the :func:`~pyswarm.raft.disaster.successor_epoch` of the old one. A replica of the old
epoch that sees the new epoch, however much later, can therefore tell that the swarm was recovered
without it. It sets its disk aside and joins as a new node, even if the old epoch has a leader
again.

A replica whose disk is refused or cannot be written reports no log. It is never chosen, and it does
not count towards a quorum.
"""

from itertools import combinations

import attrs

from pyswarm._core.node.base.config import RecoveredLog
from pyswarm._core.node.formation import PeerState, Survey, members_of, restarting_state, states_of
from pyswarm.errors import FailedPrecondition
from pyswarm.raft.disaster import succeeds


class QuorumExists(FailedPrecondition):
    """The swarm can elect a leader by itself, so a recovery could only lose data."""


def was_left_out(swarm_id: str, epoch: int, peer: PeerState) -> bool:
    """Return whether ``peer`` is in the epoch that a recovery of this swarm and epoch created."""
    return peer.swarm_id == swarm_id and succeeds(peer.epoch, epoch)


def recovering_state(own: PeerState, log: RecoveredLog) -> PeerState:
    """Return what a replica reports while it is about to recover the swarm from ``log``."""
    index = log.entries[-1].index if log.entries else log.snapshot.index if log.snapshot else 1
    return attrs.evolve(restarting_state(own, log), recovers_from=index)


def is_rival(own: PeerState, peer: PeerState) -> bool:
    """Return whether another member is about to recover the same epoch."""
    return bool(peer.recovers_from) and peer.epoch == own.epoch and peer.run != own.run


def has_precedence(one: PeerState, other: PeerState) -> bool:
    """Return whether ``one`` of two rivals has the more recent log. The run ids break ties."""
    first, second = ((peer.log_term, peer.recovers_from, peer.run) for peer in (one, other))
    return first > second


def distinct_members(swarm_id: str, survey: Survey) -> dict[str, PeerState]:
    """Return the swarm's replicas that answered, keyed by one address for each replica."""
    members = members_of(swarm_id, survey).items()
    return dict({one.run: (addr, one) for addr, one in members}.values())


def cannot_form(own: PeerState, peers: Survey, answers: Survey, expect: int) -> bool:
    """Return whether a new swarm has lost its quorum for good before it had formed, so that its
    replicas may start over. As for founding a swarm, all ``peers`` must have answered, and there
    must be ``expect`` of them. ``answers`` also has those of the known managers."""
    listed = states_of(peers)
    if len(listed) < len(peers) or len({peer.run for peer in listed.values()}) < expect:
        return False
    members = [own, *members_of(own.swarm_id, answers).values()]
    running = {member.node_id for member in members}
    return all(
        member.is_unformed
        and not member.has_leader
        and 2 * len(running.intersection(member.voters)) <= len(member.voters)
        for member in members
    )


def choose_survivor(members: dict[str, PeerState]) -> str:
    """Return the address of the replica from which to recover.

    Raises :class:`QuorumExists`, and ``FailedPrecondition`` if no replica can be chosen.
    """
    if any(peer.has_leader for peer in members.values()):
        raise QuorumExists(
            "the swarm has a leader, so it needs no recovery",
            hint="`pyswarm status` lists its problems",
        )
    candidates = {
        addr: peer
        for addr, peer in members.items()
        if peer.log_index
        if not any(
            succeeds(one.epoch, peer.epoch) or one.has_replaced(peer) for one in members.values()
        )
    }
    if not candidates:
        raise FailedPrecondition(
            "no running replica has a usable copy of the state",
            hint="repair the replicas' disks, or restore a backup",
        )
    for (addr, one), (other_addr, other) in combinations(candidates.items(), 2):
        if one.has_forked_from(other) or (one.rivals(other) and other.rivals(one)):
            raise FailedPrecondition(
                f"the replicas at {addr} and {other_addr} have forked, so a recovery would discard "
                "the writes of one of them",
                hint="stop the replicas whose history you do not want to keep, and recover again",
            )
    # Compare the logs as Raft does. The node id breaks ties, so that concurrent recoveries choose
    # the same replica.
    addr, best = max(
        candidates.items(), key=lambda one: (one[1].log_term, one[1].log_index, one[1].node_id)
    )
    running = {peer.node_id for peer in candidates.values() if peer.epoch == best.epoch}
    count = len(running.intersection(best.voters))
    # If another swarm has taken over the backup location, this swarm accepts writes again only
    # after a recovery.
    if 2 * count > len(best.voters) and not best.is_superseded:
        raise QuorumExists(
            f"{count} of {len(best.voters)} voters are running, so the swarm has a quorum",
            hint="wait for the election; if there is none, check the links between the replicas",
        )
    return addr
