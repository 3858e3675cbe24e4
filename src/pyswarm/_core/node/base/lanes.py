"""How messages share a connection, and how a node learns that a long transfer advances.

The TLS transport and the simulator's slow links both follow these rules. Messages are cut into
fragments and travel in *lanes*, so that a large message delays only those of its own lane.
"""

from __future__ import annotations

from collections.abc import Sequence, Sized
from enum import IntEnum

from pyswarm._base.machine import frozen
from pyswarm._core.node.base.messages import (
    ForwardReply,
    ForwardRequest,
    HasLeader,
    ManagerCheck,
    ManagerReport,
    RaftPacket,
)
from pyswarm.model import Lock
from pyswarm.model.requests import RenewLock
from pyswarm.model.session import Heartbeat, HeartbeatAnswer
from pyswarm.raft.message import AppendEntries, AppendReply, InstallSnapshot

FRAGMENT_BYTES = 16_000  # with its headers, it fits into one TLS record; 0.13 s at 1 Mbit/s

YIELD_EVERY = 4  # one in this many fragments goes to a less urgent lane, so that none starves

REPORT_EVERY_S = 0.1  # well below an election timeout, and longer than transfers on a fast link


class Lane(IntEnum):
    """The priority of a message. Messages of one lane stay in order.

    An agent relies on the order within its session, so only its heartbeats use another lane.
    """

    HEARTBEAT = 0
    """Heartbeats, votes, reads and renewals. They are small, and a delay can cause an election or
    cost a lease."""
    LOG = 1
    """Entries and their acknowledgements."""
    COMMON = 2
    BULK = 3
    """Snapshots and task logs."""


_RAFT_LANES = {AppendEntries: Lane.LOG, AppendReply: Lane.LOG, InstallSnapshot: Lane.BULK}
_HEARTBEATS = frozenset((Heartbeat, HeartbeatAnswer, ManagerCheck, ManagerReport, HasLeader))


def lane_of(message: object) -> Lane:
    """Return the lane of a message that a node's machine sends."""
    if type(message) is RaftPacket:
        return _RAFT_LANES.get(type(message.message), Lane.HEARTBEAT)
    if type(message) is ForwardRequest:
        is_urgent = type(message.request.body) is RenewLock
    elif type(message) is ForwardReply:
        is_urgent = type(message.value) is Lock
    else:
        is_urgent = type(message) in _HEARTBEATS
    return Lane.HEARTBEAT if is_urgent else Lane.COMMON


class LanePicker:
    """Chooses the lane of each fragment of one connection."""

    def __init__(self) -> None:
        self._contested = 0

    def pick(self, queues: Sequence[Sized]) -> int | None:
        """Return the next lane, or None if the queues of all lanes are empty."""
        if not (waiting := waiting_lanes(queues)):
            return None
        first, *others = waiting
        if not others or first == Lane.HEARTBEAT:
            return first
        self._contested += 1
        turns, rest = divmod(self._contested, YIELD_EVERY)
        return first if rest else others[turns % len(others)]


def waiting_lanes(queues: Sequence[Sized | None]) -> list[int]:
    """Return the lanes whose queues are not empty."""
    return [lane for lane, queue in enumerate(queues) if queue]


@frozen
class TransferAdvanced:
    """An input of a node's machine: messages in these ``lanes`` have been on their way from or to a
    peer for further ``seconds``, and more of their bytes have just crossed the link.

    That time does not count towards the timeouts which wait for those messages. It proves nothing
    else, so it never confirms a read, extends a lease or acknowledges an entry.
    """

    node_id: str
    lanes: frozenset[int]
    seconds: float
    is_incoming: bool


class TransferMeter:
    """Measures for how long messages are in transit in one direction of a connection."""

    def __init__(self, *, is_incoming: bool) -> None:
        self._is_incoming = is_incoming
        self.lanes: Sequence[int] = ()  # those with a message in transit
        self._unreported: frozenset[int] = frozenset()
        self._seconds = self._advanced_at = 0.0

    def advance(self, node_id: str, lanes: Sequence[int], now: float) -> TransferAdvanced | None:
        """Note that bytes have crossed the link, and that messages in ``lanes`` remain in transit.
        Return the input for the node's machine, if one is due."""
        if self.lanes:
            self._seconds += now - self._advanced_at
            self._unreported = self._unreported.union(self.lanes)
        self.lanes, self._advanced_at = lanes, now
        if self._seconds < REPORT_EVERY_S:
            return None
        report = TransferAdvanced(node_id, self._unreported, self._seconds, self._is_incoming)
        self._unreported, self._seconds = frozenset(), 0.0
        return report
