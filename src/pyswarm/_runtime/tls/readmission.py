"""Lets a dropped replica return only if it knows the current secret of ``Cluster.form``.

The leader readmits an unknown replica that opens a session as a manager. A certificate is not
enough for that, because it may have been obtained with a secret that has been retired since. The
leader therefore first calls the replica, with the exchange in which both sides prove the secret.
"""

from collections.abc import Sequence
from contextlib import suppress

import attrs
import trio

from pyswarm._core.node import FromPeer
from pyswarm._core.node.formation import NoAnswer, PeerState
from pyswarm._io.failures.errorgroups import contained
from pyswarm._runtime.driver import INBOX_MAX
from pyswarm._runtime.node import RunningNode
from pyswarm._runtime.tls.forming import ask_peer
from pyswarm.errors import SwarmError
from pyswarm.model import Identity, Role
from pyswarm.model.encoding.formats import unsupported_release
from pyswarm.model.session import OpenSession
from pyswarm.model.settings.replicas import replica_policy

PROOF_S = 5.0  # the timeout of the exchange; the replica's agent waits no longer for its session
NO_SECRET = (
    "this leader has no secret to check, because Cluster.form did not start it",
    "restart this manager with Cluster.form, or demote it",
)


class Readmission:
    """Passes requests for sessions to the machine. The role of an unknown replica depends on
    whether it proves one of ``keys``."""

    def __init__(self, node: RunningNode, keys: Sequence[bytes], nursery: trio.Nursery) -> None:
        self._node = node
        self._keys = keys
        self._nursery = nursery
        self._pending: set[str] = set()
        self._last_refusal = "", ""

    def on_request(self, identity: Identity, addr: str, request: OpenSession) -> None:
        """Handle a member's request for a session."""
        machine = self._node.machine
        is_known = machine.manager is not None and machine.store.node(identity.node_id) is not None
        if is_known or replica_policy(request.description) is None:
            self._pass_on(identity, addr, request)
        elif not machine.is_leader:
            self._pass_on(attrs.evolve(identity, role=Role.WORKER), addr, request)
        elif identity.node_id not in self._pending and not self._nursery.cancel_scope.cancel_called:
            self._pending.add(identity.node_id)
            self._nursery.start_soon(self._verify, identity, addr, request)

    @contained
    async def _verify(self, identity: Identity, addr: str, request: OpenSession) -> None:
        answer: PeerState | NoAnswer = NoAnswer("unreachable", "no valid answer")
        # The address is the peer's claim, so it may not even be a valid host name.
        with trio.move_on_after(PROOF_S), suppress(SwarmError, ValueError):
            answer = await ask_peer(addr, self._keys) if self._keys else answer
        self._pending.discard(identity.node_id)
        is_proven = isinstance(answer, PeerState) and answer.node_id == identity.node_id
        if not is_proven:
            self._report(identity.node_id, addr, answer)
        role = Role.MANAGER if is_proven else Role.WORKER
        self._pass_on(attrs.evolve(identity, role=role), addr, request)

    def _report(self, node_id: str, addr: str, answer: PeerState | NoAnswer) -> None:
        """Log why a replica is not readmitted, unless that was also the last refusal."""
        reason, hint = _explained(answer) if self._keys else NO_SECRET
        if self._last_refusal != (node_id, hint):
            self._last_refusal = node_id, hint
            fields = {"replica": node_id, "addr": addr, "reason": reason, "hint": hint}
            self._node.observe("replica.refused", "warning", fields)

    def _pass_on(self, identity: Identity, addr: str, request: OpenSession) -> None:
        if self._node.driver.waiting < INBOX_MAX:
            self._node.driver.post(FromPeer(identity, addr, request))


def _explained(answer: PeerState | NoAnswer) -> tuple[str, str]:
    """Return why an answer is no proof, and what to do about it."""
    if isinstance(answer, NoAnswer) and answer.cause == "wrong-secret":
        return (
            "the replica and this leader have no secret in common",
            "start that replica with the current secret, and give every manager that secret",
        )
    if isinstance(answer, NoAnswer) and answer.cause == "older-release":
        return unsupported_release("the replica").message, "upgrade that replica"
    is_silent = isinstance(answer, NoAnswer) and answer.cause == "unreachable"
    detail = answer.detail if isinstance(answer, NoAnswer) and is_silent else "another node answers"
    return (
        f"this leader cannot reach the replica at its address to check its secret: {detail}",
        "the replica keeps trying; if this lasts, check its advertise_addr and the firewall",
    )
