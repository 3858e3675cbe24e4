"""Signs the certificates of nodes. Any manager can do this, since every manager's store has the
CA's key.

A :class:`Registrar` answers nodes that join or renew. For a join, it checks the token and signs
first, so that a failing CA leaves no node behind. The node's machine then has the leader create the
node, and the registrar adds the certificate to the leader's answer. The *request id* lets a
repeated attempt find the node that the first attempt created. The id alone must not be enough to
get a certificate, so every attempt needs the token, and the id becomes invalid once the node has
presented its certificate. A renewal is for the node in the caller's certificate, in its current
role.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import attrs
import trio

from pyswarm._core.node import FromPeer
from pyswarm._core.node.base.join import JOINED_AND_REMOVED, node_id_for
from pyswarm._core.node.base.messages import JoinReply, JoinRequest
from pyswarm._core.node.handlers.nodes import role_of
from pyswarm._core.node.members.rights import earliest_start, role_for
from pyswarm._io.failures.errorgroups import contained
from pyswarm._runtime.node import RunningNode
from pyswarm._runtime.tls import expiry
from pyswarm._runtime.tls.cfssl import signing_function
from pyswarm._runtime.tls.endpoint import TlsEndpoint
from pyswarm._runtime.tls.exchange import (
    CertificateRequest,
    CertificateResponse,
    ExpiredCertificateRequest,
    Ping,
)
from pyswarm._runtime.tls.external import PLUGIN, issue
from pyswarm._runtime.tls.wire import pack_error
from pyswarm.errors import (
    AlreadyExists,
    Cancelled,
    ExternalCAFailed,
    FailedPrecondition,
    NotFound,
    PermissionDenied,
    SwarmError,
    Unavailable,
)
from pyswarm.model import Identity, Swarm, TLSInfo
from pyswarm.model.rules.stored_texts import NOT_A_MANAGER
from pyswarm.model.trust import uses_cfssl

CONCURRENT_REQUESTS_MAX = 64
"""The limit of concurrent certificate requests. Signing takes about 0.3 ms; waiting for the leader
takes longer."""

JOIN_REQUEST_S = 7.0
"""How long this manager waits for the leader during a join. It is shorter than the time for which
the joining node waits for this manager."""

TOO_MANY = "too many nodes are requesting certificates"


@attrs.frozen
class _SignedJoin:
    """A join whose certificate has been signed, while the swarm had the roots ``trusted``."""

    request: JoinRequest
    identity: Identity
    trusted: tuple[bytes, bytes]
    chain: bytes


class Registrar:
    """Answers certificate requests on a manager."""

    def __init__(self, node: RunningNode, endpoint: TlsEndpoint, nursery: trio.Nursery) -> None:
        self._node = node
        self._endpoint = endpoint
        self._nursery = nursery
        self._pending_requests = 0
        self._joining: dict[str, _SignedJoin] = {}  # by request id, until the machine answers
        node.message_handlers[JoinRequest] = self._on_join_request
        node.message_completers[JoinReply] = self._complete
        node.message_handlers[CertificateRequest] = self._on_renewal_request
        node.message_handlers[ExpiredCertificateRequest] = self._on_expired_request
        endpoint.present_root = self.present_root

    def present_root(self) -> bytes:
        """Return the root for joining nodes: the root whose digest is in the swarm's tokens, even
        before this node has learned that a rotation is over.
        """
        manager = self._node.machine.manager
        if manager is None or not manager.store.has_swarm:
            return self._endpoint.credentials.root_pem
        return manager.store.swarm.root_ca.cert

    def _on_join_request(self, identity: Identity | None, addr: str, request: JoinRequest) -> None:
        if identity is not None:
            return  # the reply would go to whatever address this member claims
        if self._node.machine.manager is None:
            self._endpoint.send(addr, _join_refusal(request, Unavailable(NOT_A_MANAGER)))
            return
        work = partial(self._begin_join, addr, request)
        self._answer(addr, "", work, partial(_join_refusal, request))

    async def _begin_join(self, addr: str, request: JoinRequest) -> None:
        """Sign the certificate, and pass the request to the machine with an empty ``TLSInfo``.

        The empty value makes a root rotation wait until the node reports its certificate. With
        ``tls=None``, the node would count as a node that needs no certificate.
        """
        store = await self._current_store()
        swarm, identity = store.swarm, _joining_identity(store, request)
        chain = await self._sign(swarm, request.csr, identity)
        if not self._endpoint.send(addr, Ping()):
            return  # the node has given up while the CA was signing
        signed = _SignedJoin(request, identity, swarm.root_ca.trusted, chain)
        while len(self._joining) >= CONCURRENT_REQUESTS_MAX:
            del self._joining[next(iter(self._joining))]  # the oldest request was never answered
        self._joining[request.request_id] = signed
        description = attrs.evolve(request.description, tls=TLSInfo())
        request = attrs.evolve(request, description=description)
        self._node.driver.post(FromPeer(None, addr, request))

    def _complete(self, addr: str, reply: JoinReply) -> None:
        """Send the machine's reply to a join, with a certificate if the join succeeded."""
        signed = self._joining.pop(reply.request_id, None)
        if reply.error is not None:
            self._endpoint.send(addr, reply)
        elif signed is None:  # the certificate was dropped, or sent to an earlier attempt
            error = Unavailable(TOO_MANY, outcome="unknown")
            self._endpoint.send(addr, JoinReply(reply.request_id, error=error))
        else:
            work = partial(self._add_certificate, signed, reply)
            self._answer(addr, "", work, partial(_join_refusal, signed.request))

    def _on_renewal_request(
        self, identity: Identity | None, addr: str, request: CertificateRequest
    ) -> None:
        assert identity is not None, "the endpoint accepts this request only from members"
        work = partial(self._renew, identity, request)
        self._answer(addr, identity.node_id, work, partial(_renewal_refusal, request.number))

    def _on_expired_request(
        self, identity: Identity | None, addr: str, request: ExpiredCertificateRequest
    ) -> None:
        node_id = "" if identity is None else identity.node_id
        work = partial(self._replace_expired, request)
        self._answer(addr, node_id, work, partial(_renewal_refusal, 0))

    def _answer(
        self,
        addr: str,
        node_id: str,
        work: Callable[[], Awaitable[object]],
        refusal: Callable[[SwarmError], object],
    ) -> None:
        """Send the result of ``work`` if it has one, or the ``refusal`` for its error."""

        @contained
        async def run() -> None:
            try:
                if (answer := await work()) is not None:
                    self._endpoint.send(addr, answer, node_id)
            except Cancelled as error:  # only this node stops, so the peer can ask another
                stopped = Unavailable(error.message, outcome="unknown")
                self._endpoint.send(addr, refusal(stopped), node_id)
            except SwarmError as error:
                self._endpoint.send(addr, refusal(error), node_id)
            finally:
                self._pending_requests -= 1

        is_full = self._pending_requests >= CONCURRENT_REQUESTS_MAX
        if is_full or self._nursery.cancel_scope.cancel_called:
            self._endpoint.send(addr, refusal(Unavailable(TOO_MANY)), node_id)
        else:
            self._pending_requests += 1
            self._nursery.start_soon(run)

    async def _renew(self, identity: Identity, request: CertificateRequest) -> CertificateResponse:
        return await self.issue_for_member(await self._current_store(), identity.node_id, request)

    async def _replace_expired(self, request: ExpiredCertificateRequest) -> CertificateResponse:
        own, now = self._endpoint.credentials, self._node.clock.realtime()
        node_id = expiry.authenticate(request, own, now).node_id
        store = await self._current_store()
        expiry.check_no_session(store, node_id)
        return await self.issue_for_member(store, node_id, CertificateRequest(0, request.csr))

    async def _current_store(self) -> Any:
        if self._node.machine.manager is None:
            raise FailedPrecondition(NOT_A_MANAGER)
        return await self._node.barrier(timeout_s=JOIN_REQUEST_S)

    async def _add_certificate(self, signed: _SignedJoin, reply: JoinReply) -> JoinReply:
        """Return the answer with the new member's certificate."""
        store = await self._current_store()
        identity, chain = _joining_identity(store, signed.request), signed.chain
        (root, coming), as_of = store.swarm.root_ca.trusted, store.as_of
        if (identity, (root, coming)) != (signed.identity, signed.trusted):
            chain = await self._sign(store.swarm, signed.request.csr, identity)
        return attrs.evolve(
            reply, role=identity.role, chain=chain, root=root, coming=coming, as_of=as_of
        )

    async def issue_for_member(
        self, store: Any, node_id: str, wanted: CertificateRequest
    ) -> CertificateResponse:
        """Return a member's next certificate. Raises ``NotFound`` and ``Unavailable``."""
        node = store.node(node_id)
        if node is None:
            raise NotFound(f"node {node_id} not found when attempting to renew certificate")
        identity = Identity(node_id, role_for(node), store.swarm.id)
        trusted = store.swarm.root_ca.trusted
        try:
            chain = await self._sign(store.swarm, wanted.csr, identity)
        except (NotFound, PermissionDenied) as refusal:  # the node would take these for its removal
            raise ExternalCAFailed(f"the external CA refused: {refusal}") from None
        node, (root, coming) = store.node(node_id), store.swarm.root_ca.trusted
        if node is None or role_for(node) is not identity.role or (root, coming) != trusted:
            raise Unavailable("the node or the swarm's root changed while its CA was signing")
        return CertificateResponse(wanted.number, chain, root, coming=coming, as_of=store.as_of)

    async def _sign(self, swarm: Swarm, csr: bytes, identity: Identity) -> bytes:
        now, endpoint = self._node.clock.realtime(), self._endpoint
        external = signing_function(endpoint.external_ca, swarm.spec.ca, endpoint.credentials)
        if uses_cfssl(swarm.root_ca, swarm.spec.ca):  # a key that was kept is only for recovery
            swarm = attrs.evolve(swarm, root_ca=attrs.evolve(swarm.root_ca, key=b""))
        start = earliest_start(swarm, identity.node_id)
        faults = self._node.plugin_faults
        try:
            chain = await issue(swarm, csr, identity, now=now, external=external, not_before=start)
        except ExternalCAFailed as error:
            faults.note_failure(PLUGIN, error.message)
            raise
        faults.clear(PLUGIN)
        return chain


def _joining_identity(store: Any, request: JoinRequest) -> Identity:
    """Return the identity that a join grants. Raises a ``SwarmError`` if it grants none."""
    role, record = role_of(store, request.token), store.get("request", request.request_id)
    is_repeated = record is not None and bool(record.written)
    node_id = node_id_for(request.request_id)
    node = store.node(node_id)
    if node is None:
        if is_repeated or any(revoked.node_id == node_id for revoked in store.swarm.revoked):
            raise PermissionDenied(JOINED_AND_REMOVED)
    elif not is_repeated or (node.description and node.description.tls not in (None, TLSInfo())):
        raise AlreadyExists(f"node {node.id} joined with this request, and has a certificate")
    return Identity(node_id, role, store.swarm.id)


def _join_refusal(request: JoinRequest, error: SwarmError) -> JoinReply:
    return JoinReply(request.request_id, error=error)


def _renewal_refusal(number: int, error: SwarmError) -> CertificateResponse:
    return CertificateResponse(number, error=pack_error(error))
