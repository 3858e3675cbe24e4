"""Replaces an expired certificate. Normal renewal fails, because peers reject it in the handshake.

A manager has the swarm's certificate authority in its store, so it signs its own certificate and
needs no quorum. Any other node connects to a manager without a certificate, as a joining node does.
It sends the expired certificate and a request for a new certificate, and signs the request with the
old key. The manager answers only if the node is still in the swarm and has no session. A replayed
request gains nothing, because the certificate is for a key that only the node has.
"""

from collections.abc import Iterable
from functools import partial

import attrs

from pyswarm._core.node.members.rights import earliest_start, role_for
from pyswarm._core.node.snapshots import replay_log as replay_log
from pyswarm._core.store import Store
from pyswarm._io.clock import wall_time
from pyswarm._runtime.tls.cfssl import signing_function
from pyswarm._runtime.tls.credentials import Credentials, joining_context
from pyswarm._runtime.tls.endpoint import REMOVED
from pyswarm._runtime.tls.exchange import CertificateResponse, ExpiredCertificateRequest
from pyswarm._runtime.tls.external import SigningFunction, issue, wait_until_valid, with_csr
from pyswarm._runtime.tls.joining import check_issued, connect_to_manager, new_key_and_csr
from pyswarm._runtime.tls.wire import unpack_error
from pyswarm.ca import RootCA, create_key
from pyswarm.ca.certificate import load_bundle
from pyswarm.ca.keys import is_signature_of, public_key_of, sign_bytes
from pyswarm.errors import NotFound, PermissionDenied, SwarmError, Unauthenticated, Unavailable
from pyswarm.model import Identity, NodeState, Role

_PURPOSE = b"pyswarm: replace an expired certificate\0"  # no other use of the key signs this


class NotAMember(Exception):
    """The manager ``peer`` at ``addr`` reports that this node is not in its swarm."""

    def __init__(self, peer: Identity, addr: str, refusal: SwarmError) -> None:
        super().__init__(refusal.message)
        self.peer = peer
        self.addr = addr
        self.refusal = refusal


# -- a manager's own certificate


async def renew_from_store(
    current: Credentials, store: Store, now: float, external: SigningFunction | None
) -> Credentials:
    """Return new credentials from a manager's own store. Raises a ``SwarmError``.

    The store may come from :func:`replay_log`, with entries that are not committed. That does no
    harm, because even a root that never takes effect is cross-signed by the root that peers trust.
    """
    node_id = current.identity.node_id
    node = store.node(node_id) if store.has_swarm else None
    if node is None or role_for(node) is not Role.MANAGER:
        raise Unavailable("this node's log does not list it as a manager")
    swarm = store.swarm
    identity, start = Identity(node_id, Role.MANAGER, swarm.id), earliest_start(swarm, node_id)
    key, csr = new_key_and_csr(identity)
    external = signing_function(external, swarm.spec.ca, current)
    chain = await issue(swarm, csr, identity, now=now, external=external, not_before=start)
    renewed = attrs.evolve(current, key_pem=key, chain_pem=chain)
    renewed.check(wall_time())  # the certificate may have begun after `now`
    return renewed


# -- asking a manager


async def renew_from_managers(current: Credentials, addrs: Iterable[str]) -> Credentials:
    """Return new credentials from the first manager that grants them.

    Raises ``NotAMember``, or the last manager's ``SwarmError``.
    """
    last_error: SwarmError = Unavailable("no manager is known")
    key = create_key()
    for addr in addrs:
        try:
            ask = partial(_renew_from_manager, current, addr, key)
            return await with_csr(key, current.identity, ask)
        except SwarmError as problem:
            last_error = problem
    raise last_error


async def _renew_from_manager(
    current: Credentials, addr: str, key: bytes, csr: bytes
) -> Credentials:
    identity = current.identity
    proof = sign_bytes(current.key_pem, _PURPOSE + csr)
    async with connect_to_manager(
        addr, joining_context(current.root_pem + current.coming_pem)
    ) as manager:
        peer = manager.connection.identity
        if peer is None or not peer.is_manager or peer.swarm_id != identity.swarm_id:
            raise Unavailable(f"the node at {addr} is not a manager of this swarm")
        request = ExpiredCertificateRequest(current.chain_pem, csr, proof)
        response = await manager.ask(request, CertificateResponse)
    if (refusal := unpack_error(response.error)) is not None:
        is_final = isinstance(refusal, NotFound | PermissionDenied)
        raise NotAMember(peer, addr, refusal) if is_final else refusal
    renewed = Credentials(key, response.chain, response.root, response.coming, response.as_of)
    await wait_until_valid(response.chain, wall_time())
    check_issued(renewed, identity.node_id, identity.swarm_id)
    return renewed


# -- the manager's side


def authenticate(request: ExpiredCertificateRequest, own: Credentials, now: float) -> Identity:
    """Return the sender's identity. Raises a ``SwarmError`` unless a trusted root has issued its
    certificate and the sender has that certificate's key."""
    roots = RootCA.load(own.root_pem + own.coming_pem)
    identity = roots.verify(request.chain, now, allow_expired=True).identity
    key = public_key_of(load_bundle(request.chain)[0])
    if not is_signature_of(key, request.proof, _PURPOSE + request.csr):
        raise Unauthenticated("the request is not signed with the key of the expired certificate")
    if identity.swarm_id != own.identity.swarm_id:
        raise Unauthenticated("the expired certificate belongs to another swarm")
    return identity


def check_no_session(store: Store, node_id: str) -> None:
    """Raise an error unless a node may use an expired certificate. A node with a session has a
    valid certificate, so the request would come from somebody else who has its old key."""
    if any(revoked.node_id == node_id for revoked in store.swarm.revoked):
        raise PermissionDenied(REMOVED.format(node_id))
    node = store.node(node_id)
    if node is not None and node.state is NodeState.READY:
        raise Unavailable(f"node {node_id} still has a session")
