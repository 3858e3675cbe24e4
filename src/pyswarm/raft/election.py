"""Leader election: timeouts, pre-votes and votes (Ongaro's Raft dissertation, 3.4, 3.6.1, 9.6).

A member that no longer hears from its leader first asks whether a majority would vote for it in the
next term (PreVote). It raises its term only if a majority agrees. A member that was partitioned
therefore returns with its old term and disturbs nobody. A vote is sent only once it is on disk, and
the candidate's own vote, too, counts only from then on.
"""

from __future__ import annotations

from pyswarm.raft.leadership import become_leader
from pyswarm.raft.message import TimeoutNow, VoteReply, VoteRequest
from pyswarm.raft.role import Role
from pyswarm.raft.starts import announce_if_unknown, is_accepted_by
from pyswarm.raft.state import State


def can_campaign(s: State) -> bool:
    """Return True if this member may be elected.

    A member may be elected until it knows that its removal (or demotion) is committed: it may be
    the only member with that entry, and then no other member could be elected (end of 4.2.2). It
    does not count its own vote in such an election.
    """
    is_eligible = s.may_campaign and not s.removed and s.restore is None and s.now >= s.silent_until
    return is_eligible and s.log.may_be_voter(s.id)


def shorten_timeout(s: State) -> None:
    """Set the election timer as if the leader had been silent for the shortest election timeout.

    The voters then time out one after another, in the order of their ids, so that their votes do
    not split. The leader's next message resets the timer as usual.

    The timer stays as it is without PreVote, where one member could depose a working leader, and
    while this member has promised a lease, which its vote for itself would break.
    """
    base = s.config.election_timeout_ticks
    successors = sorted(id for id in s.configuration.voters if id != s.leader)
    if s.leader is None or s.id not in successors or s.election_elapsed >= base:
        return
    if s.config.pre_vote and s.now >= s.promised_until:
        interval = max(2, base // 6)  # the members' ticks are up to one tick apart
        s.election_elapsed = base
        s.election_timeout = base + min(1 + interval * successors.index(s.id), base)


def on_timeout(s: State) -> None:
    """Start an election, because no message from a leader arrived for an election timeout.

    A member that may not be elected only sends pre-vote requests. If it was removed while it was
    partitioned, it learns that from the answers.
    """
    if can_campaign(s):
        campaign(s)
    else:
        s.restart_election_timer()
        s.set_leader(None)
        if s.role is Role.FOLLOWER and not s.removed:
            request_votes(s, pre=True)


def campaign(s: State) -> None:
    """Begin an election: with a pre-vote if ``config.pre_vote`` is set and there are other
    voters."""
    if s.config.pre_vote and s.configuration.voters != (s.id,):
        become_pre_candidate(s)
    else:
        become_candidate(s)


def become_pre_candidate(s: State) -> None:
    """Ask whether the next term could be won. Term and vote stay the same."""
    s.change_role(Role.PRE_CANDIDATE)
    s.set_leader(None)
    s.restart_election_timer(retry=True)
    request_votes(s, pre=True)
    count_vote(s, s.id, True)


def become_candidate(s: State, *, transfer: bool = False) -> None:
    """Raise the term, vote for this member, and ask the others for their votes.

    The member's own vote is counted once it is on disk, see :func:`own_vote_stored`.
    """
    s.change_role(Role.CANDIDATE)
    s.set_leader(None)
    s.set_term(s.term + 1)
    s.vote = s.id
    s.elections += 1
    s.restart_election_timer(retry=True)
    request_votes(s, transfer=transfer)


def request_votes(s: State, *, pre: bool = False, transfer: bool = False) -> None:
    """Send a vote request to all other voters.

    A pre-vote request goes to the learners as well, though their answers do not count: if this
    member was removed while it was partitioned, the learners may be the only members left that can
    tell it so.
    """
    term = s.term + 1 if pre else s.term
    send = s.send if pre else s.send_after_sync
    for member in s.configuration.ids if pre else s.configuration.voters:
        if member != s.id:
            last = (s.log.last_index, s.log.last_term)
            send(VoteRequest(member, s.id, term, s.epoch, *last, pre, transfer))


def own_vote_stored(s: State, term: int) -> None:
    """Count this member's own vote in ``term``, which is on disk now."""
    if s.role is Role.CANDIDATE and term == s.term:
        count_vote(s, s.id, True)


def count_vote(s: State, voter: int, granted: bool) -> None:
    """Note a voter's first answer, and end the election if it is decided.

    The vote of a candidate that is not a voter (any more) does not count.
    """
    configuration = s.configuration
    s.votes.setdefault(voter, granted)
    granted_count = sum(s.votes.get(id) is True for id in configuration.voters)
    rejected_count = sum(s.votes.get(id) is False for id in configuration.voters)
    if granted_count >= configuration.quorum:
        if s.role is Role.PRE_CANDIDATE:
            become_candidate(s)
        else:
            become_leader(s)
    elif rejected_count > len(configuration.voters) - configuration.quorum:
        s.become_follower(s.term, None, retry=True)


def on_vote_request(s: State, m: VoteRequest) -> None:
    """Grant the vote if this member has not voted for another candidate, and the candidate's log is
    at least as up to date.

    A pre-vote promises nothing: it may be granted to several candidates, and is sent at once.
    (``dispatch`` has already dropped requests that arrive while this member is in contact with a
    leader.) A member that has just started may have voted before, and its disk may have lost that
    vote: see ``starts``.
    """
    if announce_if_unknown(s, m.from_) or s.now < s.silent_until or not is_accepted_by(s, m.from_):
        return
    up_to_date = s.log.is_up_to_date(m.last_index, m.last_term)
    if m.pre:
        granted = up_to_date and m.term > s.term
        s.send(VoteReply(m.from_, s.id, m.term if granted else s.term, s.epoch, granted, True))
        return
    assert m.term == s.term
    may_vote = s.vote == m.from_ or (s.vote is None and s.leader is None)
    if may_vote and up_to_date:
        s.vote = m.from_
        s.restart_election_timer()
        s.send_after_sync(VoteReply(m.from_, s.id, s.term, s.epoch, True))
    else:
        s.send(VoteReply(m.from_, s.id, s.term, s.epoch, False))


def on_vote_reply(s: State, m: VoteReply) -> None:
    """Count an answer if it belongs to the election in progress."""
    wanted = Role.PRE_CANDIDATE if m.pre else Role.CANDIDATE
    requested_term = s.term + 1 if m.pre and m.granted else s.term
    if s.role is wanted and m.term == requested_term and is_accepted_by(s, m.from_):
        count_vote(s, m.from_, m.granted)


def on_timeout_now(s: State, m: TimeoutNow) -> None:
    """Start an election at once, without a pre-vote: the leader transfers leadership (3.10)."""
    if can_campaign(s):
        become_candidate(s, transfer=True)
