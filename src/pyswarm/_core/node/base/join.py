"""Builds a node's join request, and detects that a node was removed."""

from hashlib import sha256

from pyswarm._base.ids import ID_LENGTH, base36
from pyswarm._core.node.base.messages import JoinRequest
from pyswarm.model import RootCAState, TLSInfo
from pyswarm.model.requests import JoinNode, Request
from pyswarm.model.session import SessionRefused

REMOVED_CODE = "permission_denied"  # a manager's error code for a session of a removed node

REMOVED_AFTER_S = 10.0
"""A node considers itself removed once leaders have rejected it as unknown for this long. A deposed
leader steps down much sooner."""

JOINED_AND_REMOVED = "Permission denied: this node has joined before, and was removed from swarm"
"""The error for a removed node that repeats its join under the same request id."""


def node_id_for(request_id: str) -> str:
    """Return the id of a node that joins with a certificate, which is signed before the node is
    created. The id is a hash, so that a joining node cannot choose it."""
    digest = sha256(request_id.encode()).digest()
    return base36(int.from_bytes(digest, "big"))[-ID_LENGTH:]


def join_request(message: JoinRequest) -> Request:
    """Return the request for the leader. It has no identity: the token authenticates it."""
    body = JoinNode(
        token=message.token,
        node_id=node_id_for(message.request_id) if message.csr else "",
        addr=message.addr,
        description=message.description,
        availability=message.availability,
    )
    return Request(message.request_id, body, None)


def has_other_issuer(tls: TLSInfo | None, root: RootCAState) -> bool:
    """Return whether a node reports a certificate that the current signer has not issued."""
    return tls is not None and bool(tls.issuer_public_key) and not root.has_signed(tls)


class RemovalDetector:
    """Decides whether this node was removed, from the sessions that managers refuse.

    The removal is certain if the manager has the node on its list of removed nodes, or if the
    leader ended an open session because it does not know the node. Otherwise the leader may have
    been deposed without noticing yet, so the node waits for :data:`REMOVED_AFTER_S`.
    """

    def __init__(self) -> None:
        self._unknown_since: float | None = None

    def on_accepted(self) -> None:
        """Note that a leader has accepted this node's session."""
        self._unknown_since = None

    def on_refused(self, refusal: SessionRefused, session_id: str, now: float) -> bool:
        """Record a refused session, and return whether the node must stop. ``session_id`` is the id
        of the open session, if any."""
        if refusal.code not in ("not_found", REMOVED_CODE):
            return False
        if self._unknown_since is None:
            self._unknown_since = now
        is_current_session = bool(session_id) and session_id == refusal.session_id
        is_certain = is_current_session or refusal.code == REMOVED_CODE
        return is_certain or now >= self._unknown_since + REMOVED_AFTER_S
