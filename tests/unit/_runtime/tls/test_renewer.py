"""A node's next certificate, asked for over real sockets from a manager that signs."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from pyswarm._io.clock import SystemClock
from pyswarm._runtime.certificate_check import CertificateCheck
from pyswarm._runtime.tls.exchange import CertificateRequest, CertificateResponse
from pyswarm._runtime.tls.keyfiles import CertificateRecord
from pyswarm._runtime.tls.renewer import Renewer
from pyswarm.ca import RootCA
from pyswarm.errors import Unavailable
from pyswarm.model import Identity, NodeDescription, Role
from pyswarm.model.session import ManagerAddress, Trust
from pyswarm.storage import MemoryDirectory
from support.swarms import until
from support.tls_peers import NOW, ROOT, Peer, peers

MEMBERSHIP = SimpleNamespace(store=SimpleNamespace(has_swarm=False))


class Member(Peer):
    """A node that has a manager certificate but is not a Raft member, as after a demotion."""

    def __init__(self, node_id: str, signer: Peer) -> None:
        super().__init__(node_id, Role.MANAGER)
        self.store = CertificateRecord(MemoryDirectory())
        self.store.put(self.door.credentials)
        managers = (ManagerAddress(signer.node_id, signer.door.addr),)
        self.agent = SimpleNamespace(
            node=None, trust=Trust(), description=NodeDescription(tls=self.door.credentials.tls)
        )
        self.machine = SimpleNamespace(
            node_id=node_id, manager=None, managers=managers, agent=self.agent
        )
        self.message_handlers: dict[type, Any] = {}
        node: Any = SimpleNamespace(
            machine=self.machine, message_handlers=self.message_handlers, clock=SystemClock()
        )
        node.disk = SimpleNamespace(certificates=self.store)
        node.certificate_check = CertificateCheck(node.clock, lambda *_: None)
        none: Any = None  # a node outside Raft signs nothing
        self.renewer = Renewer(node, self.door, none)

    def _hear(self, identity: Identity | None, addr: str, message: Any) -> None:
        self.message_handlers[type(message)](identity, addr, message)


async def renewed(
    signer: Peer,
    member: Member,
    role: Role,
    *,
    membership: object = None,
    coming: RootCA | None = None,
    as_of: tuple[float, int] = (0.0, 0),
) -> None:
    """Run one renewal.

    ``membership`` is the node's Raft membership when the response arrives. With ``coming``, the
    certificate is signed by that new root.
    """
    async with trio.open_nursery() as nursery:
        nursery.start_soon(member.renewer.renew)
        await until(lambda: bool(signer.heard))
        member.machine.manager = membership
        _, _, wanted = signer.heard.pop()
        assert isinstance(wanted, CertificateRequest)
        signing = ROOT.rotate(NOW, to=coming).signer if coming is not None else ROOT
        pem = coming.cert_pem if coming is not None else b""
        chain = signing.sign(wanted.csr, Identity(member.node_id, role, "swarm"), NOW)
        given = CertificateResponse(wanted.number, chain, ROOT.cert_pem, coming=pem, as_of=as_of)
        assert signer.say(member, given)


@asynccontextmanager
async def meeting() -> AsyncIterator[tuple[Peer, Member]]:
    async with peers(Peer("signer")) as (signer,):
        member = Member("member", signer)
        async with peers(member):
            yield signer, member


async def refused(signer: Peer, member: Member, role: Role, why: str, **options: Any) -> None:
    """Check that a renewal fails, and that the node keeps its credentials."""
    former = member.door.credentials
    with pytest.RaisesGroup(pytest.RaisesExc(Unavailable, match=why)):
        await renewed(signer, member, role, **options)
    assert member.door.credentials == member.store.load() == former


async def test_a_demoted_node_shows_its_certificate_as_a_worker() -> None:
    async with meeting() as (signer, member):
        await renewed(signer, member, Role.WORKER)
        assert member.door.identity.role is Role.WORKER
        assert member.store.load() == member.door.credentials


async def test_node_promoted_again_does_not_adopt_a_worker_certificate() -> None:
    """The node is promoted again before the response arrives, so it is already a voter.

    With a worker certificate its votes would be rejected, and without a leader it could never get
    another certificate.
    """
    async with meeting() as (signer, member):
        await refused(signer, member, Role.WORKER, "became a Raft member", membership=MEMBERSHIP)


async def test_manager_certificate_is_adopted_with_or_without_raft_membership() -> None:
    """A promoted node requests the certificate before it becomes a Raft member."""
    async with meeting() as (signer, member):
        former = member.door.credentials
        for membership in (None, MEMBERSHIP):
            member.machine.manager = None
            await renewed(signer, member, Role.MANAGER, membership=membership)
            assert member.door.identity.role is Role.MANAGER
            assert member.store.load() == member.door.credentials != former
            former = member.door.credentials


async def test_certificate_from_an_unknown_root_waits_until_the_root_is_trusted() -> None:
    """The rotation stops waiting for a node that presents the new certificate.

    The old root could then be dropped, and the node would trust none of its peers.
    """
    coming = RootCA.create(NOW)
    async with meeting() as (signer, member):
        await refused(signer, member, Role.MANAGER, "currently trusts", coming=coming)
        told = Trust(ROOT.cert_pem, coming.cert_pem)
        member.door.use(member.door.credentials.trusting(told))
        await renewed(signer, member, Role.MANAGER, coming=coming)
        assert member.door.credentials.issuer == coming.issuer


async def test_older_roots_do_not_replace_newer_ones_after_a_restart() -> None:
    """The first leader that a node finds may have been deposed without knowing it."""
    coming = RootCA.create(NOW).cert_pem
    async with meeting() as (_, member):
        newer = Trust(ROOT.cert_pem, coming, as_of=(20.0, 9))
        member.agent.trust = newer
        await member.renewer.follow_trust()
        assert member.door.credentials.trust == newer
        member.agent.trust = Trust(ROOT.cert_pem, as_of=(20.0, 8))
        await member.renewer.follow_trust()
        kept = member.store.load()
        assert kept is not None
        assert kept.trust == member.door.credentials.trust == newer


async def test_roots_older_than_the_certificate_are_ignored() -> None:
    async with meeting() as (signer, member):
        await renewed(signer, member, Role.WORKER, as_of=(20.0, 9))
        member.agent.trust = Trust(ROOT.cert_pem, RootCA.create(NOW).cert_pem, as_of=(20.0, 8))
        await member.renewer.follow_trust()
        assert member.door.credentials.trust == Trust(ROOT.cert_pem, as_of=(20.0, 9))


@pytest.mark.parametrize("is_cross_signed", [False, True])
async def test_roots_that_reject_the_own_certificate_are_not_adopted(is_cross_signed: bool) -> None:
    """A node with an old disk can still connect in the moment after a rotation has ended."""
    async with meeting() as (signer, member):
        if is_cross_signed:
            coming = RootCA.create(NOW)
            member.agent.trust = Trust(ROOT.cert_pem, coming.cert_pem)
            await member.renewer.follow_trust()
            await renewed(signer, member, Role.MANAGER, coming=coming)
        former = member.door.credentials
        member.agent.description = NodeDescription(tls=former.tls)
        member.agent.trust = Trust(RootCA.create(NOW).cert_pem, as_of=(20.0, 9))
        await member.renewer.follow_trust()
        assert member.door.credentials == member.store.load() == former
