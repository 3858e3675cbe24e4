"""Detects a second swarm among the peers of a running replica.

Formation cannot rule out a second swarm with ``bootstrap_expect=1``, after a forced recovery, or if
replicas start from old disks. So a running replica keeps asking the listed peers that are not live
members of its own swarm, and also learns from the peers that ask it. A peer is *foreign* if it has
another swarm id, or if its history has forked from this replica's. Histories that cannot be
compared, as after a forced recovery, have forked if they keep following different leaders, or if
one keeps a leader although the other comes from a restore or a recovery that it does not know.

A swarm without data yields to the other one (``PeerState.outranks``). Any other conflict is
reported as a problem, since only an operator can decide which data to keep.
"""

from __future__ import annotations

from collections.abc import Iterable

import attrs

from pyswarm._core.node.formation import (
    FOREIGN_HINT,
    PeerState,
    Survey,
    lacks_leader,
    root_digest,
    states_of,
)
from pyswarm._core.node.machine import NodeMachine
from pyswarm.model import NodeState

SUCCESSOR_AGE_MAX_S = 3.0
"""A replica yields to a peer only on an answer that is younger than this."""

FORK_AFTER_S = 3.0
"""How long two leaderships must both last to prove a fork. A deposed leader steps down, and its
followers notice, much sooner."""

FORGET_FOREIGN_S = 30.0
"""How long a foreign peer that no longer answers is still reported."""


@attrs.frozen
class _Sighting:
    peer: PeerState
    conflict: tuple[str, ...]  # the peer's swarm id, or the two leaderships
    since: float
    at: float


def has_missed_rotation(machine: NodeMachine, anchors: Iterable[bytes], survey: Survey) -> bool:
    """Return whether the swarm has gone on without this replica, to a root certificate that is not
    among the ``anchors`` to which the replica's certificate chains. No member accepts that
    certificate then, so the replica can only join again."""
    manager = machine.manager
    if machine.agent.session_id if manager is None else manager.leader is not None:
        return False
    last_index = 0 if manager is None else manager.replica.last_index
    roots = [root_digest(anchor) for anchor in anchors]
    return any(
        peer.is_leader
        and peer.swarm_id == machine.identity.swarm_id
        and peer.commit_index > last_index
        and peer.root not in roots
        for peer in states_of(survey).values()
    )


class PeerWatch:
    """The foreign peers that one running replica has seen."""

    def __init__(self) -> None:
        self._sightings: dict[str, _Sighting] = {}

    def addresses(self, machine: NodeMachine, listed: Iterable[str]) -> list[str]:
        """Return the addresses at which a foreign replica may run. In a healthy swarm there are
        none, so watching costs only the lookup of the name."""
        nodes = () if machine.manager is None or lacks_leader(machine) else machine.store.nodes()
        live = {node.addr for node in nodes if node.state is NodeState.READY}
        return [*(addr for addr in listed if addr not in live), *filter(None, self._sightings)]

    def note(self, own: PeerState, peer: PeerState, now: float) -> None:
        """Record the state that a peer has reported, in an answer or with a question."""
        conflict = _conflict(own, peer)
        earlier = self._sightings.pop(peer.addr, None)
        if conflict:
            since = earlier.since if earlier is not None and earlier.conflict == conflict else now
            self._sightings[peer.addr] = _Sighting(peer, conflict, since, now)

    def foreign_peers(self, own: PeerState, now: float) -> list[PeerState]:
        """Return the peers that were recently found to be foreign."""
        self._sightings = {
            addr: seen for addr, seen in self._sightings.items() if now < seen.at + FORGET_FOREIGN_S
        }
        return [
            seen.peer
            for _, seen in sorted(self._sightings.items())
            if len(seen.conflict) == 1 or seen.at >= seen.since + FORK_AFTER_S
        ]

    def successor(self, own: PeerState, now: float) -> PeerState | None:
        """Return a peer to whose swarm this replica must yield, or None."""
        for seen in self._sightings.values():
            is_recent = now < seen.at + SUCCESSOR_AGE_MAX_S
            if is_recent and seen.peer.has_leader and seen.peer.outranks(own):
                return seen.peer
        return None


def _conflict(own: PeerState, peer: PeerState) -> tuple[str, ...]:
    if peer.swarm_id not in ("", own.swarm_id) or peer.has_forked_from(own):
        return (peer.swarm_id,)
    is_split = own.leadership and peer.leadership and own.leadership != peer.leadership
    is_revived = any(old.has_leader and new.rivals(old) for old, new in ((own, peer), (peer, own)))
    return (own.leadership, peer.leadership) if is_split or is_revived else ()


def foreign_problem(own: PeerState, foreign: list[PeerState]) -> str:
    """Describe the foreign peers and how to resolve the conflict; return "" if there are none."""
    if not foreign:
        return ""
    first = foreign[0]
    which = f"swarm {first.swarm_id}"
    if first.swarm_id == own.swarm_id:
        which = "a copy of this swarm with its own history"
    who = first.addr or first.name or f"node {first.node_id}"
    return f"a second swarm runs behind the same name: {who} is in {which}; {FOREIGN_HINT}"
