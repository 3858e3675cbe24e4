"""The settings of one member, and the reasons for the default times.

**Times.** The replica counts ticks; the driver decides how long one is, by default ``TICK_SECONDS``
= 50 ms. A leader sends heartbeats every 3 ticks (150 ms). A follower that hears nothing for its
*election timeout*, which is chosen at random each time from 12 to 24 ticks (0.6-1.2 s), starts an
election. So after the leader of three members falls silent:

- the first of the two survivors notices after 0.6-1.2 s (0.8 s on average),
- that member leads after two more round trips and one fsync;
- if both notice at almost the same time, their votes split, and the next try comes after 0.3-0.6 s.

That is under 2 s at the 99th percentile. Shorter timeouts would cause needless elections when a
host stalls: a leader that does nothing for 0.6 s (a long garbage collection, a busy loop) steps
down. Where hosts are slow or far apart, raise ``election_timeout_ticks``: it should be ten times
the round trip and a few times the longest stall (Ongaro's Raft dissertation, 9.2), and at least
three heartbeats, so that one lost heartbeat costs nothing.
"""

from __future__ import annotations

from typing import Any

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.raft.entry import MemberID

TICK_SECONDS = 0.05
"""The length of a tick that the defaults below assume."""
ENTRY_BYTES_MAX = 8 * 1024 * 1024
"""The largest command: an entry is sent in one message and sealed as one record, so a large entry
delays all entries after it."""


def _positive(config: RaftConfig, field: attrs.Attribute[Any], value: int) -> None:
    if not isinstance(value, int | float):
        raise InvalidArgument(f"raft: {field.name} must be a number, not {type(value).__name__}")
    if value < 1:
        raise InvalidArgument(f"raft: {field.name} must be at least 1, not {value}")


def _number(default: int) -> Any:
    return attrs.field(default=default, validator=_positive)


@attrs.frozen(kw_only=True)
class RaftConfig:
    """The settings of one :class:`~pyswarm.raft.replica.Replica`. Raises ``InvalidArgument`` for a
    setting outside its range."""

    id: MemberID = attrs.field(validator=_positive)
    """This member's id."""
    election_timeout_ticks: int = _number(12)
    """The shortest election timeout; each timeout is drawn from this value up to twice as much. It
    must be the same on all members: leases and PreVote rely on it."""
    heartbeat_ticks: int = _number(3)
    """Ticks between a leader's heartbeats."""
    max_append_bytes: int = _number(256 * 1024)
    """Entries are gathered in one append up to this size (and always at least one entry)."""
    max_inflight_appends: int = _number(64)
    """The maximum number of unanswered appends to one follower. Together with ``max_append_bytes``
    it limits the memory and traffic that a slow follower costs (dissertation, 10.2)."""
    max_uncommitted_bytes: int = _number(16 * 1024 * 1024)
    """The maximum size in bytes of uncommitted commands; beyond that ``propose`` raises
    ``ResourceExhausted``."""
    max_inflight_chunks: int = _number(4)
    """The maximum number of unanswered snapshot chunks to one follower."""
    max_pending_reads: int = _number(65_536)
    """The maximum number of reads that wait for their index; beyond that ``read_index`` raises
    ``ResourceExhausted``. As many may wait until it is applied; then the oldest is aborted."""
    pre_vote: bool = True
    """Before raising the term, ask whether the election could be won (PreVote, 9.6)."""
    check_quorum: bool = True
    """A leader that has not heard from a majority for an election timeout steps down (6.2)."""
    lease_reads: bool = False
    """Answer reads without a round trip while a majority has answered a heartbeat sent less than
    ``lease_ticks`` ago (6.4.1). This is safe only if the members' clocks advance at the same rate
    within ``1 / 8``, and the driver calls ``Replica.forget_lease`` whenever it skips ticks."""
    batch_learners: bool = False
    """Send learners the committed entries at most once per heartbeat, so that many learners do
    not slow writes. A learner that reads, or that was passed to ``Replica.expedite``, is served at
    once."""

    def __attrs_post_init__(self) -> None:
        if self.election_timeout_ticks < 3 * self.heartbeat_ticks:
            raise InvalidArgument(
                f"raft: election_timeout_ticks {self.election_timeout_ticks} is under three times "
                f"heartbeat_ticks {self.heartbeat_ticks}",
                hint="a single lost heartbeat must not start an election",
            )
        if self.lease_reads and not self.check_quorum:
            raise InvalidArgument("raft: lease_reads needs check_quorum")

    @property
    def lease_ticks(self) -> int:
        """The duration of a leader's lease: the shortest time after which a majority could elect
        another leader, minus an eighth for clock drift and one tick for rounding."""
        return self.election_timeout_ticks - self.election_timeout_ticks // 8 - 2


def invalid_command_error(data: object) -> InvalidArgument:
    """Return the error for a command that is not bytes, or too large. In the log, it could not be
    sent or written, and no entry after it would ever be committed."""
    if type(data) is not bytes:
        return InvalidArgument(f"raft: a command must be bytes, not {type(data).__name__}")
    return InvalidArgument(f"raft: a proposal of {len(data)} bytes is over {ENTRY_BYTES_MAX}")
