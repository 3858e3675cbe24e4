"""Simulated links with a bandwidth and a queue.

A slow link connects one or several hosts to all others. The connections that cross it take turns,
as TCP flows do, and each chooses its fragments as the TLS transport does. A fragment then waits in
the link's queue, which stands for the buffers of kernels and routers: nothing overtakes it there.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from functools import partial

import attrs

from pyswarm._core.node.base.lanes import (
    FRAGMENT_BYTES,
    Lane,
    LanePicker,
    TransferAdvanced,
    TransferMeter,
    lane_of,
    waiting_lanes,
)
from pyswarm._core.node.base.messages import ForwardBatch, ForwardReply, ForwardRequest, RaftPacket
from pyswarm.model.encoding.assignment_parts import estimated_bytes
from pyswarm.model.rules.limits import size_of
from pyswarm.model.session import Assignments, OpenSession, ReportStatus, SessionOpened
from pyswarm.raft.message import AppendEntries, InstallSnapshot

HEADER_BYTES = 100  # a small message, with the headers of TLS, TCP and IP
PACKET_BYTES = 1500  # a receiver also notices the first packet of a larger fragment


@attrs.frozen
class End:
    """One end of a connection: a run of a node."""

    name: str
    life: int
    node_id: str
    notify: Callable[[TransferAdvanced], None] = attrs.field(eq=False)


@attrs.define
class _Message:
    unsent: int
    deliver: Callable[[], None]


class _Flow:
    """One direction of a connection."""

    def __init__(self, sender: End, receiver: End) -> None:
        self.sender, self.receiver = sender, receiver
        self.queues: list[deque[_Message]] = [deque() for _ in Lane]
        self.picker = LanePicker()
        self.incomplete: dict[int, None] = {}  # the lanes in which a part of a message has arrived
        self.sent, self.received = TransferMeter(is_incoming=False), TransferMeter(is_incoming=True)


@attrs.define(eq=False)
class Bottleneck:
    """One direction of a slow link."""

    bits_per_s: float
    queue_s: float
    _now: Callable[[], float]
    _schedule: Callable[[float, Callable[[], None]], None]
    _is_open: Callable[[End, End], bool]
    carried_bytes: int = 0
    _flows: dict[tuple[End, End], _Flow] = attrs.Factory(dict)
    _turns: deque[_Flow] = attrs.Factory(deque)
    _empty_at: float = 0.0

    def send(
        self, sender: End, receiver: End, message: object, deliver: Callable[[], None]
    ) -> None:
        """Call ``deliver`` once the message has crossed, unless its connection ends before."""
        if (flow := self._flows.get((sender, receiver))) is None:
            flow = self._flows[sender, receiver] = _Flow(sender, receiver)
        if not self._turns:
            self._wait_for_queue()
        if not any(flow.queues):
            self._turns.append(flow)
        flow.queues[lane_of(message)].append(_Message(HEADER_BYTES + _size(message), deliver))

    def _wait_for_queue(self) -> None:
        self._schedule(max(self._empty_at - self.queue_s - self._now(), 0.0), self._send_fragment)

    def _send_fragment(self) -> None:
        flow, now = self._turns.popleft(), self._now()
        lane = flow.picker.pick(flow.queues)
        assert lane is not None
        message = flow.queues[lane][0]
        size = min(message.unsent, FRAGMENT_BYTES)
        message.unsent -= size
        self.carried_bytes += size
        begins_at = max(self._empty_at, now)
        self._empty_at = begins_at + 8 * size / self.bits_per_s
        if size > PACKET_BYTES:
            self._schedule(begins_at - now, partial(self._arrive, flow, lane, None))
        whole = None if message.unsent else flow.queues[lane].popleft()
        self._schedule(self._empty_at - now, partial(self._arrive, flow, lane, whole))
        if not (is_open := self._is_open(flow.sender, flow.receiver)):
            del self._flows[flow.sender, flow.receiver]
        elif any(flow.queues):
            self._turns.append(flow)
        if self._turns:
            self._wait_for_queue()
        report = flow.sent.advance(flow.receiver.node_id, waiting_lanes(flow.queues), now)
        if report is not None and is_open:
            flow.sender.notify(report)

    def _arrive(self, flow: _Flow, lane: int, whole: _Message | None) -> None:
        flow.incomplete[lane] = None
        if whole is not None:
            del flow.incomplete[lane]
        if not self._is_open(flow.sender, flow.receiver):
            return
        if report := flow.received.advance(flow.sender.node_id, [*flow.incomplete], self._now()):
            flow.receiver.notify(report)
        if whole is not None:
            whole.deliver()


@attrs.frozen(eq=False)
class SlowLink:
    """The link between ``hosts`` and all others."""

    hosts: Collection[str]
    inward: Bottleneck
    outward: Bottleneck


def bottleneck_between(links: Collection[SlowLink], sender: str, to: str) -> Bottleneck | None:
    """Return the slowest link that a message crosses. Of equal ones, the sender's counts."""
    crossed = [link.outward for link in links if sender in link.hosts and to not in link.hosts]
    crossed += [link.inward for link in links if to in link.hosts and sender not in link.hosts]
    return min(crossed, key=lambda one: one.bits_per_s, default=None)


def _size(message: object) -> int:
    match message:
        case RaftPacket(AppendEntries(entries=entries)):
            return sum(len(entry.data) for entry in entries)
        case RaftPacket(InstallSnapshot(data=data)):
            return len(data)
        case Assignments():
            return estimated_bytes(message)
        case ForwardRequest(_, content) | ForwardReply(_, content) if attrs.has(type(content)):
            return size_of(content)
        case ForwardBatch(requests):
            return sum(map(_size, requests))
        case OpenSession() | SessionOpened() | ReportStatus():
            return size_of(message)
    return 0
