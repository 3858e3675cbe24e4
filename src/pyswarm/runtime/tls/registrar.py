"""Signs and renews certificates. Any manager signs, since every manager's store has the CA's key.

A :class:`Registrar` answers nodes that join or renew. The node's machine forwards a join to the
leader, which checks the token; the registrar adds the certificate to the leader's answer. The
*request id* lets a repeated attempt find the node of the first one, so it must not suffice by
itself: the token is checked again here, and the id becomes invalid once the node has presented its
certificate. A renewal is for the node in the caller's certificate, in its current role.

A :class:`Renewer` renews the node's own certificate: at a random point of its validity, as soon as
the node's role changes, and when the leader asks for it because the root is being replaced. It also
follows the leader's list of trusted roots. That list comes with the session and not from a
manager's own store, which may be far behind after a start; a node that trusted only an old root
could never connect to catch up. If the certificate has expired, see :mod:`.expiry`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

import attrs
import trio

from pyswarm.agent import DescriptionChanged
from pyswarm.ca import Issuer, JoinToken, Renewal, role_of_token
from pyswarm.ca.certificate import load_bundle
from pyswarm.ca.renewal import FORCED_RENEWAL_DELAY_S
from pyswarm.env import Rng, system_entropy
from pyswarm.errors import (
    AlreadyExists,
    FailedPrecondition,
    NotFound,
    PermissionDenied,
    SwarmError,
    Unavailable,
)
from pyswarm.model import Identity, Swarm, TLSInfo
from pyswarm.model.session import SessionRefused
from pyswarm.node import FromExecutor, FromPeer
from pyswarm.node.certificate_policy import (
    needs_new_certificate,
    own_node,
    rejection_reason,
    role_for,
)
from pyswarm.node.join import JOINED_AND_REMOVED
from pyswarm.node.machine import NOT_A_MANAGER
from pyswarm.node.messages import JoinReply, JoinRequest
from pyswarm.runtime.node import RunningNode
from pyswarm.runtime.tls import expiry
from pyswarm.runtime.tls.credentials import Credentials
from pyswarm.runtime.tls.endpoint import TlsEndpoint
from pyswarm.runtime.tls.exchange import (
    CertificateRequest,
    CertificateResponse,
    ExpiredCertificateRequest,
)
from pyswarm.runtime.tls.external import issue
from pyswarm.runtime.tls.joining import check_issued, new_key_and_csr
from pyswarm.runtime.tls.keyfiles import CertificateStore
from pyswarm.runtime.tls.wire import pack_error, unpack_error

CONCURRENT_REQUESTS_MAX = 64
"""The limit of concurrent certificate requests. Signing takes about 0.3 ms; waiting for the leader
takes longer."""

JOIN_REQUEST_S = 7.0
"""How long a join waits for the leader: less than the joining node waits for this manager."""

TOO_MANY = "too many nodes are requesting certificates"

RENEW_ANSWER_S = 5.0
POLL_S = 0.2  # the interval between two checks of this node's own role


class Registrar:
    """Answers certificate requests on a manager."""

    def __init__(self, node: RunningNode, endpoint: TlsEndpoint, nursery: trio.Nursery) -> None:
        self._node = node
        self._endpoint = endpoint
        self._nursery = nursery
        self._pending_requests = 0
        self._joining: dict[str, JoinRequest] = {}  # by request id, until the machine answers
        self._revoked: tuple[Any, frozenset[str]] = ((), frozenset())
        node.message_handlers[JoinRequest] = self._on_join_request
        node.message_completers[JoinReply] = self._complete
        node.message_handlers[CertificateRequest] = self._on_message
        node.message_handlers[ExpiredCertificateRequest] = self._on_expired_request
        endpoint.is_revoked = self.is_revoked
        endpoint.present_root = self.present_root

    def is_revoked(self, node_id: str) -> bool:
        """Return whether the node was removed. A manager knows this from its log, a worker from the
        leader."""
        manager = self._node.machine.manager
        listed: tuple[Any, ...] = self._node.machine.agent.trust.removed
        if manager is not None and manager.store.has_swarm:
            listed = manager.store.swarm.revoked
        if listed is not self._revoked[0]:
            ids = frozenset(one if isinstance(one, str) else one.node_id for one in listed)
            self._revoked = (listed, ids)
        return node_id in self._revoked[1]

    def present_root(self) -> bytes:
        """Return the root for joining nodes: the one in the swarm's tokens, even before this node
        has learned that a rotation is over.
        """
        manager = self._node.machine.manager
        if manager is None or not manager.store.has_swarm:
            return self._endpoint.credentials.root_pem
        return manager.store.swarm.root_ca.cert

    def _on_join_request(self, _: Identity | None, addr: str, request: JoinRequest) -> None:
        """Pass a join to the machine, without TLS info: otherwise a root rotation would wait for
        this node."""
        if self._node.machine.manager is None:
            self._refuse(addr, request.request_id, Unavailable(NOT_A_MANAGER))
            return
        while len(self._joining) >= CONCURRENT_REQUESTS_MAX:
            del self._joining[next(iter(self._joining))]  # the oldest was never answered
        self._joining[request.request_id] = request
        description = attrs.evolve(request.description, tls=TLSInfo())
        request = attrs.evolve(request, description=description)
        self._node.driver.post(FromPeer(None, addr, request))

    def _complete(self, addr: str, reply: JoinReply) -> None:
        request = self._joining.pop(reply.request_id, None)
        if request is None or reply.error is not None:
            self._endpoint.send(addr, reply, "")
        elif self._is_full:
            self._refuse(addr, reply.request_id, Unavailable(TOO_MANY))
        else:
            self._pending_requests += 1
            self._nursery.start_soon(self._certify, addr, request, reply)

    async def _certify(self, addr: str, request: JoinRequest, reply: JoinReply) -> None:
        try:
            reply = await self._add_certificate(request, reply)
        except SwarmError as error:
            self._refuse(addr, reply.request_id, error)
        else:
            self._endpoint.send(addr, reply, "")
        finally:
            self._pending_requests -= 1

    def _refuse(self, addr: str, request_id: str, error: SwarmError) -> None:
        self._endpoint.send(addr, JoinReply(request_id, error=error), "")

    @property
    def _is_full(self) -> bool:
        return (
            self._pending_requests >= CONCURRENT_REQUESTS_MAX
            or self._nursery.cancel_scope.cancel_called
        )

    def _on_message(
        self, identity: Identity | None, addr: str, request: CertificateRequest
    ) -> None:
        assert identity is not None, "the endpoint accepts this request only from members"
        self._answer(
            addr, identity.node_id, request.number, partial(self._renew, identity, request)
        )

    def _on_expired_request(
        self, identity: Identity | None, addr: str, request: ExpiredCertificateRequest
    ) -> None:
        node_id = "" if identity is None else identity.node_id
        self._answer(addr, node_id, 0, partial(self._replace_expired, request))

    def _answer(
        self,
        addr: str,
        node_id: str,
        number: int,
        work: Callable[[], Awaitable[CertificateResponse]],
    ) -> None:
        """Send the result of ``work``, or its error."""

        def refuse(error: SwarmError) -> None:
            self._endpoint.send(addr, CertificateResponse(number, error=pack_error(error)), node_id)

        async def run() -> None:
            try:
                self._endpoint.send(addr, await work(), node_id)
            except SwarmError as error:
                refuse(error)
            finally:
                self._pending_requests -= 1

        if self._is_full:
            refuse(Unavailable(TOO_MANY))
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

    async def _add_certificate(self, request: JoinRequest, reply: JoinReply) -> JoinReply:
        """Return the answer with the new member's certificate."""
        store = await self._current_store()
        role = role_of_token(
            request.token,
            manager=JoinToken.parse(store.swarm.root_ca.manager_token),
            worker=JoinToken.parse(store.swarm.root_ca.worker_token),
        )
        node = store.node(reply.node_id)
        if node is None:
            raise PermissionDenied(JOINED_AND_REMOVED)
        if node.description is not None and node.description.tls not in (None, TLSInfo()):
            raise AlreadyExists(f"node {node.id} joined with this request, and has a certificate")
        root, coming = store.swarm.root_ca.trusted
        return attrs.evolve(
            reply,
            role=role,
            chain=await self._sign(
                store.swarm, request.csr, Identity(node.id, role, store.swarm.id)
            ),
            root=root,
            coming=coming,
            as_of=store.as_of,
        )

    async def issue_for_member(
        self, store: Any, node_id: str, wanted: CertificateRequest
    ) -> CertificateResponse:
        """Return a member's next certificate. Raises ``NotFound`` and ``Unavailable``."""
        node = store.node(node_id)
        if node is None:
            raise NotFound(f"node {node_id} not found when attempting to renew certificate")
        named = Identity(node_id, role_for(node), store.swarm.id)
        chain = await self._sign(store.swarm, wanted.csr, named)
        root, coming = store.swarm.root_ca.trusted
        return CertificateResponse(wanted.number, chain, root, coming=coming, as_of=store.as_of)

    async def _sign(self, swarm: Swarm, csr: bytes, identity: Identity) -> bytes:
        return await issue(
            swarm.root_ca,
            csr,
            identity,
            now=self._node.clock.realtime(),
            expiry_s=swarm.spec.ca.node_cert_expiry,
            external=self._endpoint.external_ca,
        )


class Renewer:
    """Renews this node's certificate before it expires and when its role changes."""

    def __init__(
        self,
        node: RunningNode,
        endpoint: TlsEndpoint,
        registrar: Registrar,
        store: CertificateStore,
        report: Callable[[dict[str, Any]], None],
    ) -> None:
        self._node = node
        self._endpoint = endpoint
        self._registrar = registrar
        self._store = store
        self._report = report
        self._rng = Rng(int.from_bytes(system_entropy(16), "big"))
        self._number = self._rng.getrandbits(32)
        self._answers: trio.MemorySendChannel[CertificateResponse] | None = None
        node.message_handlers[CertificateResponse] = self._on_message
        self._renewal = Renewal(self._rng)
        self._parse_certificate(endpoint.credentials)
        self._schedule_renewal()

    def _schedule_renewal(self) -> None:
        certificate = self._endpoint.credentials.certificate
        self._renewal.issued(certificate.not_before, certificate.not_after)

    def _parse_certificate(self, credentials: Credentials) -> None:
        """Parse the certificate once, for the frequent checks."""
        self._tls, self._certificate = credentials.tls, credentials.certificate
        request = Issuer.of(load_bundle(credentials.coming_pem or credentials.root_pem)[0])
        self._is_outdated = credentials.issuer != request

    async def _adopt(self, credentials: Credentials) -> None:
        await self._store.save(credentials)
        self._endpoint.use(credentials)
        self._parse_certificate(credentials)

    def _on_message(self, _: object, __: str, message: CertificateResponse) -> None:
        if self._answers is not None and message.number == self._number:
            try:
                self._answers.send_nowait(message)
            except (trio.WouldBlock, trio.BrokenResourceError, trio.ClosedResourceError):
                pass

    async def run(self) -> None:
        """Run until cancelled."""
        clock, renewal = self._node.clock, self._renewal
        while True:
            await trio.sleep(POLL_S)
            if self._node.halted is not None:
                continue
            forced = False
            try:
                await self.follow_trust()
                is_unusable = self._is_unusable(clock.realtime())
                forced = is_unusable or self._must_renew_early()
                if not renewal.is_due(clock.realtime(), forced=forced):
                    continue
                if is_unusable:
                    await self._replace_unusable()
                    continue
                if forced:
                    await trio.sleep(FORCED_RENEWAL_DELAY_S)
                    await self.follow_trust()
                await self.renew()
            except (SwarmError, OSError) as problem:  # such as no free file descriptor
                renewal.failed(clock.realtime(), forced=forced)
                self._report({"error": str(problem), "failures": renewal.failures})

    def _is_unusable(self, now: float) -> bool:
        """Return whether peers reject the certificate because of its validity period. A certificate
        that is not yet valid was issued while a clock was wrong, unless this is a worker with an
        open session, which shows that its own clock is slow."""
        machine = self._node.machine
        if now < self._certificate.not_before:
            return machine.manager is not None or not machine.agent.session_id
        return now > self._certificate.not_after

    async def _replace_unusable(self) -> None:
        """Get a certificate without presenting the current one. Raises a ``SwarmError``."""
        machine, current = self._node.machine, self._endpoint.credentials
        renewed = None
        if machine.manager is not None:
            now, external = self._node.clock.realtime(), self._endpoint.external_ca
            with suppress(SwarmError):  # another manager may be able to sign
                renewed = await expiry.renew_from_store(
                    current, machine.manager.store, now, external
                )
        others = [one.addr for one in machine.managers if one.node_id != machine.node_id]
        try:
            await self._adopt(renewed or await expiry.renew_from_managers(current, others))
        except expiry.NotAMember as answer:
            # The machine decides whether that means removal, as for any refused session.
            refused = SessionRefused("", answer.refusal.code, answer.refusal.message)
            self._node.driver.post(FromPeer(answer.peer, answer.addr, refused))
            raise answer.refusal from None
        self._schedule_renewal()

    def _must_renew_early(self) -> bool:
        """Return whether the certificate must be renewed early."""
        node = own_node(self._node.machine)
        if node is None:
            return False
        if self._store.was_unencrypted and self._node.machine.manager is not None:
            return True
        return needs_new_certificate(
            node, self._endpoint.identity.role, is_outdated=self._is_outdated
        )

    async def follow_trust(self) -> None:
        """Trust the roots that the leader names, and report this node's certificate to it."""
        agent, credentials = self._node.machine.agent, self._endpoint.credentials
        trust = credentials.trust.told(agent.trust)
        if trust.root and (trust.root, trust.coming) != (
            credentials.root_pem,
            credentials.coming_pem,
        ):
            await self._adopt(credentials.trusting(trust))
        if agent.description.tls != self._tls:
            described = attrs.evolve(agent.description, tls=self._tls)
            self._node.driver.post(FromExecutor(DescriptionChanged(described)))

    async def renew(self) -> None:
        """Renew key and certificate. Raises a ``SwarmError``, and then keeps the old pair."""
        key, csr = new_key_and_csr()
        current = self._endpoint.credentials
        if self._node.machine.manager is not None and self._signs_itself():
            store = await self._node.barrier(timeout_s=RENEW_ANSWER_S)
            request = CertificateRequest(self._number, csr)
            response = await self._registrar.issue_for_member(
                store, self._node.machine.node_id, request
            )
        else:
            response = await self._request_certificate(csr)
        as_of = max(current.as_of, response.as_of)
        credentials = attrs.evolve(current, key_pem=key, chain_pem=response.chain, as_of=as_of)
        trusted = current.root_pem, current.coming_pem
        roots = response.root, response.coming
        check_issued(credentials, current.identity.node_id, current.identity.swarm_id)
        problem = rejection_reason(self._node.machine, credentials.identity.role, roots, trusted)
        if problem is not None:
            raise Unavailable(problem)
        await self._adopt(credentials)
        self._schedule_renewal()

    def _signs_itself(self) -> bool:
        """Return whether this manager may sign its own certificate, which requires that its current
        certificate has the manager role."""
        return self._endpoint.identity.is_manager

    async def _request_certificate(self, csr: bytes) -> CertificateResponse:
        last_error: SwarmError = Unavailable("no manager is known")
        own = self._node.machine.node_id
        for manager in self._node.machine.managers:
            if manager.node_id == own:
                continue
            self._number += 1
            self._answers, answers = trio.open_memory_channel[CertificateResponse](1)
            last_error = Unavailable(f"the manager at {manager.addr} does not answer")
            request = CertificateRequest(self._number, csr)
            if not self._endpoint.send(manager.addr, request, manager.node_id):
                continue
            with trio.move_on_after(RENEW_ANSWER_S):
                response = await answers.receive()
                problem = unpack_error(response.error)
                if problem is None:
                    return response
                last_error = problem
        raise last_error
