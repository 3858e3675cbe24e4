"""Lets a follower commit an entry before its leader does, which saves a write one round trip.

Raft commits an entry of the current term once a majority has it on disk, but only the leader counts
the copies. Where the leader and one follower are a majority, that follower can count too: the
leader announces that its own copy is synced, and the follower commits when its copy is. The leader
must then assume that everything it has announced is committed, so the read index covers it.

This is not in Ongaro's dissertation. This package's README has the argument for its safety.
"""

from __future__ import annotations

from pyswarm.raft.follower import follow_commit, on_leader_message
from pyswarm.raft.message import LeaderSynced
from pyswarm.raft.progress import ProgressState
from pyswarm.raft.state import State


def announce(s: State) -> bool:
    """Tell the followers in ``s.awaited`` that their entries are on this leader's disk. Return True
    if there is a message to send."""
    is_sent = False
    for id, index in list(s.awaited.items()):
        if not is_synced(s, index):
            continue
        del s.awaited[id]
        p = s.progress.get(id)
        if p is None or p.state is not ProgressState.REPLICATE:
            continue
        if s.log.commit_index < index < p.next and is_majority_with(s, id):
            s.announced_index = max(s.announced_index, index)
            p.commit_sent = index  # the announcement replaces the notice of the commit
            s.send(LeaderSynced(id, s.id, s.term, s.epoch, index))
            is_sent = True
    return is_sent


def is_synced(s: State, index: int) -> bool:
    """Return True if this member's disk has the log up to ``index``."""
    return index <= s.log.stable_index


def is_majority_with(s: State, id: int) -> bool:
    """Return True if this leader and one other member are a majority of the configuration in
    effect, which is also the one that decides the leader's own commits."""
    return s.log.configuration.has_quorum((s.id, id))


def on_leader_synced(s: State, m: LeaderSynced) -> None:
    """Note how much of the log the leader's disk has."""
    if on_leader_message(s, m):
        s.leader_synced = max(s.leader_synced, m.index)
        commit(s)


def commit(s: State) -> bool:
    """Commit the entries that are on both disks. Return True if the commit index has moved.

    The last of them must be from this term. Only then is it certain to be the leader's entry, and
    only then do its copies count (3.6.2).
    """
    index = min(s.leader_synced, s.log.stable_index)
    if index <= s.log.commit_index or s.log.term_at(index) != s.term:
        return False
    follow_commit(s, index)
    return True
