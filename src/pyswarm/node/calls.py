"""Tracks the requests that a node has forwarded to the leader, and defines the local calls other
than requests (``Barrier``, ``Leave`` and ``HandOver``)."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from typing import Any

import attrs

from pyswarm.env import Rng
from pyswarm.errors import SwarmError, Unavailable
from pyswarm.model import Request
from pyswarm.model.requests import SetAttachments
from pyswarm.model.session import ManagerAddress
from pyswarm.node.config import FORWARD_TIMEOUT_S, FORWARDED_MAX
from pyswarm.node.messages import AttachmentRequest, ForwardReply, ForwardRequest
from pyswarm.node.outbox import Outbox

Done = Callable[[Any, SwarmError | None], None]  # called exactly once, with the value or the error

SERVED_MAX = 4096  # how many forwarded requests are remembered, to recognize duplicates


@attrs.frozen
class Barrier:
    """Wait until this member's store has everything that was committed before the call.

    After the reply, a read from this member's store is linearizable.
    """


@attrs.frozen
class Leave:
    """Leave the swarm: notify the leader, stop the tasks, and halt."""


@attrs.frozen
class HandOver:
    """Transfer leadership, if this node leads, because its event loop is lagging."""


@attrs.define
class _Forwarded:
    node_id: str
    addr: str
    done: Done
    deadline: float


class RequestForwarder:
    """Forwarded requests that the leader has not answered yet."""

    def __init__(self, out: Outbox, rng: Rng) -> None:
        self._out = out
        self._last_number = rng.getrandbits(32)
        self.forwarded: dict[int, _Forwarded] = {}
        self._served: OrderedDict[tuple[str, int], None] = OrderedDict()

    def forward(
        self,
        leader: ManagerAddress | None,
        request: Request | SetAttachments,
        done: Done,
        now: float,
        deadline: float | None,
    ) -> None:
        """Forward ``request`` to the leader. If no answer arrives in time, its outcome is
        unknown."""
        if isinstance(request, Request):
            self.ask(leader, lambda number: ForwardRequest(number, request), done, now, deadline)
        else:
            self.ask(leader, lambda number: AttachmentRequest(number, request), done, now, deadline)

    def ask(
        self,
        leader: ManagerAddress | None,
        message: Callable[[int], object],
        done: Done,
        now: float,
        deadline: float | None = None,
    ) -> None:
        """Send ``message(number)`` with a new number, and call ``done`` with the ``ForwardReply``
        that has the same number."""
        if leader is None:
            done(None, Unavailable("this node has no connection to the swarm's leader"))
            return
        if len(self.forwarded) >= FORWARDED_MAX:
            done(
                None,
                Unavailable(f"{FORWARDED_MAX} requests are already in flight", hint="retry later"),
            )
            return
        self._last_number += 1
        expires_at = now + FORWARD_TIMEOUT_S
        if deadline is not None:
            expires_at = min(expires_at, deadline)
        self.forwarded[self._last_number] = _Forwarded(
            leader.node_id, leader.addr, done, expires_at
        )
        self._out.send(leader.node_id, leader.addr, message(self._last_number))

    def is_duplicate(self, node_id: str, number: int) -> bool:
        """Record another node's request, and return whether the network has delivered it before. A
        duplicate must be ignored, since its rejection could overtake the answer to the original,
        which may have been applied."""
        if (node_id, number) in self._served:
            return True
        self._served[node_id, number] = None
        if len(self._served) > SERVED_MAX:
            self._served.popitem(last=False)
        return False

    def replier(self, node_id: str, addr: str, number: int) -> Done:
        """Return the function that answers the request ``number`` of another node."""
        return lambda value, error: self._out.send(
            node_id, addr, ForwardReply(number, value, error)
        )

    def on_reply(self, node_id: str, number: int, value: Any, error: SwarmError | None) -> None:
        """Handle an answer from ``node_id``. A second answer, or an answer from the wrong node, is
        ignored."""
        call = self.forwarded.get(number)
        if call is not None and call.node_id == node_id:
            self._finish(number, value, error)

    def _finish(self, number: int, value: Any, error: SwarmError | None) -> None:
        self.forwarded.pop(number).done(value, error)

    def expire(self, now: float) -> None:
        """Fail the requests whose deadline has passed."""
        self._fail_matching("the leader did not answer in time", lambda call: now >= call.deadline)

    def on_connection_lost(self, addr: str) -> None:
        """Fail all requests forwarded to ``addr``, because the connection broke."""
        self._fail_matching("the connection to the leader was lost", lambda call: call.addr == addr)

    def on_leader_changed(self, leader_addr: str) -> None:
        """Fail requests forwarded to a former leader, which can no longer confirm them."""
        self._fail_matching("leadership changed", lambda call: call.addr != leader_addr)

    def _fail_matching(self, reason: str, matches: Callable[[_Forwarded], bool]) -> None:
        for number, call in list(self.forwarded.items()):
            if matches(call):
                hint = "retry with the same request id"
                error = Unavailable(reason, outcome="unknown", hint=hint)
                self._finish(number, None, error)

    def wake_at(self) -> float:
        """Return the monotonic time of the next deadline. At least one request must be waiting."""
        return min(call.deadline for call in self.forwarded.values())

    def close(self) -> None:
        """Fail all requests, because the node is stopping."""
        for number in list(self.forwarded):
            self._finish(number, None, Unavailable("the node is stopping", outcome="unknown"))
