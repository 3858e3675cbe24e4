"""The four roles of a member, and the transitions between them (Ongaro's Raft dissertation, figure
3.3 and 9.6).

::

                     times out: asks            majority says yes      majority of votes
        FOLLOWER ----------------> PRE_CANDIDATE ------------> CANDIDATE ------------> LEADER
           ^                            |                          |                     |
           +----------------------------+--------------------------+---------------------+
             hears of a leader or of a higher term, is refused, loses contact with a majority

A candidate or pre-candidate whose election stays undecided starts a new election.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING


class Role(Enum):
    """The role of a member in the current term."""

    FOLLOWER = "follower"
    """The member answers leaders and candidates. Learners and removed members are always
    followers."""
    PRE_CANDIDATE = "pre-candidate"
    """The member asks whether it could win an election, without disturbing a leader (9.6)."""
    CANDIDATE = "candidate"
    """The member has raised its term and asks for votes (3.4)."""
    LEADER = "leader"
    """The only member that appends entries. There is at most one in each term (election safety)."""

    if not TYPE_CHECKING:  # Enum's own hash is too slow to use for every message
        __hash__ = object.__hash__


FOLLOWER, LEADER = Role.FOLLOWER, Role.LEADER
"""Globals for hot paths: the lookup of ``Role.LEADER`` is slower."""

NEXT_ROLES: dict[Role, tuple[Role, ...]] = {
    Role.FOLLOWER: (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE),
    Role.PRE_CANDIDATE: (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE),
    Role.CANDIDATE: (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE, Role.LEADER),
    Role.LEADER: (Role.FOLLOWER,),
}
"""The allowed transitions; any other fails an assertion."""
