"""Nodes that were switched off until their certificates expired."""

from __future__ import annotations

import time
from contextlib import AsyncExitStack
from pathlib import Path

import attrs
import pytest

from e2e._runtime.tls_nodes import contents, credentials, founded, joined, keep
from pyswarm import Cluster, FailedPrecondition, TlsNetwork, Unauthenticated, Unavailable
from pyswarm._runtime.tls import Credentials, expiry
from pyswarm.ca import RootCA, create_key
from pyswarm.errors import CertificateRejected
from pyswarm.model import NodeState
from support.swarms import WAIT_S, executor, until

DAY_S = 86_400.0


def root_of(manager: Cluster) -> RootCA:
    state = manager._store_backend.node.store.swarm.root_ca
    return RootCA.load(state.cert, state.key)


def issued(root: RootCA, node: Cluster, days_ago: float = 120) -> Credentials:
    identity = credentials(node).identity
    return Credentials.signed_by(root, identity, time.time() - days_ago * DAY_S, 90 * DAY_S)


def is_valid(node: Cluster) -> bool:
    certificate = credentials(node).certificate
    return certificate.not_before < time.time() < certificate.not_after


def reopened(path: Path, **options):
    return Cluster.open(path, executor=executor(), **options)


@pytest.mark.parametrize("days_ago", [120, -120], ids=["expired", "issued by a wrong clock"])
async def test_the_only_manager_renews_itself(tmp_path: Path, days_ago: float) -> None:
    async with founded(state_dir=tmp_path) as manager:
        await manager.configs.create("precious", b"1")
        unusable = issued(root_of(manager), manager, days_ago)
    keep(tmp_path, unusable)
    async with reopened(tmp_path) as manager:
        await manager.wait_ready(timeout=WAIT_S)
        await until(lambda: is_valid(manager))
        assert [config.name for config in await manager.configs.list()] == ["precious"]


@pytest.mark.long
async def test_a_whole_swarm_returns_without_its_removed_node(tmp_path: Path) -> None:
    """The workers start first, and the two managers have no quorum until both have renewed."""
    roles = {"second": "manager", "worker": "worker", "removed": "worker"}
    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(founded(state_dir=tmp_path / "first"))
        nodes = {"first": first}
        for name, role in roles.items():
            joining = joined(first, await first.join_token(role), name, state_dir=tmp_path / name)
            nodes[name] = await stack.enter_async_context(joining)
            await nodes[name].wait_ready(timeout=WAIT_S)
        expired = {name: issued(root_of(first), node) for name, node in nodes.items()}
        await nodes["removed"].crash()
        await (await first.nodes.get("removed")).remove(force=True)
        for name in ("worker", "second", "first"):
            await nodes[name].crash()

    async with AsyncExitStack() as stack:
        for name in reversed(expired):
            keep(tmp_path / name, expired[name])
            nodes[name] = await stack.enter_async_context(reopened(tmp_path / name, name=name))
        for name in ("first", "second", "worker"):
            await nodes[name].wait_ready(timeout=WAIT_S)
            assert is_valid(nodes[name])
        worker = await nodes["first"].nodes.get("worker")
        assert (worker.id, worker.state) == (expired["worker"].identity.node_id, NodeState.READY)
        await until(lambda: nodes["removed"]._store_backend.node.halted is not None)
        assert nodes["removed"]._store_backend.node.halted.reason == "removed"
        assert not is_valid(nodes["removed"])


async def test_an_expired_certificate_alone_proves_nothing() -> None:
    async with (
        founded() as manager,
        joined(manager, await manager.join_token("worker"), "worker") as worker,
    ):
        await worker.wait_ready(timeout=WAIT_S)
        old = issued(root_of(manager), worker)
        forged = attrs.evolve(issued(RootCA.create(time.time()), worker), root_pem=old.root_pem)
        for presented, error, reason in [
            (attrs.evolve(old, key_pem=create_key()), Unauthenticated, "not signed with the key"),
            (forged, CertificateRejected, "not signed by this swarm's root"),
            (old, Unavailable, "still has a session"),
        ]:
            with pytest.raises(error, match=reason):
                await expiry.renew_from_managers(presented, [manager.addr])


async def test_a_manager_without_the_root_key_needs_its_external_ca(tmp_path: Path) -> None:
    root = RootCA.create(time.time())

    def sign(request):
        return root.sign(request.csr, request.identity, time.time(), request.expiry_s)

    external = {"network": TlsNetwork(external_ca=sign)}
    async with founded(state_dir=tmp_path, root_cert=root.cert_pem, **external) as manager:
        await manager.wait_ready(timeout=WAIT_S)
        expired = issued(root, manager)
    keep(tmp_path, expired)
    before = contents(tmp_path)
    with pytest.raises(FailedPrecondition, match="has expired and cannot be renewed") as refused:
        async with reopened(tmp_path):
            pass
    assert "external_ca" in refused.value.hint and contents(tmp_path) == before
    async with reopened(tmp_path, **external) as manager:
        assert is_valid(manager)
