"""Live swarms under a company's CA: intermediates, rotations of all kinds, and failed joins."""

from __future__ import annotations

import ssl
import threading
import time
from unittest.mock import AsyncMock

import pytest
import trio

from pyswarm import BackupPolicy, Cluster, Grants, TlsNetwork, new_secret, restore
from pyswarm._api.control.authentication import is_manager_of
from pyswarm._api.sdk.backends.local import clients, startup
from pyswarm._core.node.base.messages import JoinRequest
from pyswarm._runtime.tls import Credentials, expiry, external, joining
from pyswarm.ca import RootCA, create_key
from pyswarm.errors import (
    DeadlineExceeded,
    ExternalCAFailed,
    FailedPrecondition,
    InvalidCertificate,
    PermissionDenied,
    Unavailable,
)
from pyswarm.model import NodeDescription
from pyswarm.model.encoding.formats import introduced
from support.credentials import limited_to
from support.pki import CLIENT, Authority, path_length, purposes
from support.swarms import WAIT_S, executor, until

ROOT = Authority.root()
ISSUING = ROOT.child("issuing", path_length(0))


def options(sign=None):
    network = TlsNetwork(external_ca=sign)
    return {"network": network, "listen_addr": "127.0.0.1:0", "executor": executor()}


async def joined(manager, role="worker", sign=None, **more):
    return Cluster.join(manager.addr, await manager.join_token(role), **options(sign), **more)


async def test_both_roles_join_through_a_ca_that_signs_requests_verbatim():
    asked = []

    def sign(request):
        asked.append(request.identity.node_id)
        return ISSUING.sign_verbatim(request) + ROOT.pem.decode()

    async with (
        Cluster.init(root_cert=ROOT.pem, **options(sign)) as first,
        await joined(first, "manager", sign) as second,
        await joined(second) as worker,
    ):
        assert asked == [first.node_id, second.node_id, worker.node_id]


@pytest.mark.long
async def test_a_swarm_rotates_between_all_kinds_of_roots_with_a_worker_absent(tmp_path):
    signers, current = {}, None

    def sign(request):
        return signers[request.root_cert].sign_verbatim(request) + request.root_cert.decode()

    async def have_managers_renewed():
        return (await first.ca_rotation()).renewed == 2

    # Every pair, except from an external CA to a generated root, which nobody could cross-sign.
    kinds = ["generated", "own", "own", "generated", "external", "external", "own", "external"]
    async with Cluster.init(**options(sign)) as first, await joined(first, "manager", sign):
        async with await joined(first, state_dir=tmp_path):
            pass
        for step, kind in enumerate(kinds):
            target, wish = (ROOT.child if step % 2 else Authority.root)(f"step {step}"), {}
            if kind != "generated":
                wish = {"cert": target.pem, "key": target.key_pem if kind == "own" else None}
            if current is not None:
                wish["cross_signed"] = current.certify(target).pem
            signers[target.pem], current = target.child(), target if kind == "external" else None
            rotation = await first.rotate_ca(**wish)
            await until(have_managers_renewed)
            async with Cluster.open(tmp_path, **options()):
                assert (await rotation.wait(timeout=2 * WAIT_S)).renewed == 3
            await first.configs.create(f"after-{step}", b"data")


@pytest.mark.long
async def test_a_swarm_leaves_an_external_root_that_cannot_cross_sign():
    async with (
        Cluster.init(root_cert=ISSUING.pem, **options(ISSUING.sign_verbatim)) as first,
        await joined(first, "manager", ISSUING.sign_verbatim),
        await joined(first),
    ):
        await first.rotate_keys(timeout=2 * WAIT_S)
        async with await joined(first):
            assert len(await first.nodes.list()) == 4


async def test_a_rotation_that_cannot_finish_changes_nothing():
    own, extensions = Authority.root("own", path_length(1)), []

    def sign(request):
        return ISSUING.sign_verbatim(request, *extensions)

    async with (
        Cluster.init(root_cert=own.pem, root_key=own.key_pem, **options(sign)) as manager,
        await joined(manager),
    ):
        before = (await manager.swarm()).root_ca
        with pytest.raises(InvalidCertificate, match="path length"):
            await manager.rotate_ca(cert=ROOT.pem)
        extensions.append(purposes(CLIENT))
        with pytest.raises(ExternalCAFailed, match="serverAuth"):
            await manager.rotate_keys(cert=ROOT.pem)
        assert (await manager.swarm()).root_ca == before


async def test_a_join_that_the_ca_refuses_leaves_no_node():
    def sign(request):
        if not request.identity.is_manager:
            raise PermissionDenied("this CA signs no workers")
        return ISSUING.sign_verbatim(request)

    async with Cluster.init(root_cert=ROOT.pem, **options(sign)) as manager:
        with pytest.raises(PermissionDenied, match="signs no workers"):
            await (await joined(manager)).start()
        assert len(await manager.nodes.list()) == 1


async def test_a_hanging_ca_delays_only_its_join_and_its_late_answer_adds_no_node(monkeypatch):
    monkeypatch.setattr(external, "SIGN_TIMEOUT_S", 10 * WAIT_S)
    is_asked, may_answer = trio.Event(), trio.Event()

    async def sign(request):
        if not request.identity.is_manager and not is_asked.is_set():
            is_asked.set()
            await may_answer.wait()
        return ISSUING.sign_verbatim(request)

    async def join_for_ever():
        async with await joined(manager):
            await trio.sleep_forever()

    async with Cluster.init(root_cert=ROOT.pem, **options(sign)) as manager:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(join_for_ever)
            await is_asked.wait()
            await manager.configs.create("meanwhile", b"data")
            nursery.cancel_scope.cancel()
        async with await joined(manager):
            may_answer.set()
            async with await joined(manager):
                assert len(await manager.nodes.list()) == 3


async def test_the_swarms_own_key_signs_outside_the_loop(monkeypatch):
    threads, sign = [], RootCA.sign

    def recording(*arguments, **keywords):
        threads.append(threading.current_thread())
        return sign(*arguments, **keywords)

    monkeypatch.setattr(RootCA, "sign", recording)
    async with Cluster.init(**options()) as manager, await joined(manager):
        assert len(threads) == 2
        assert threading.current_thread() not in threads


async def test_a_client_recognises_a_manager_below_an_intermediate(monkeypatch):
    """Only a manager can tell a client that its credential was removed while it was away."""
    accept = AsyncMock(wraps=clients.accept_credential)
    monkeypatch.setattr(clients, "accept_credential", accept)
    async with (
        Cluster.init(root_cert=ROOT.pem, **options(ISSUING.sign_verbatim)) as manager,
        limited_to(manager, Grants()),
    ):
        own = manager._backend.node.endpoint.credentials
        leaf = ssl.PEM_cert_to_DER_cert(ISSUING.leaf(identity=own.identity).decode())
        assert is_manager_of(accept.call_args.args[-1], leaf)


@pytest.mark.parametrize("event", ["refusal", "removal"])
async def test_only_the_swarm_decides_whether_a_renewing_node_is_a_member(event):
    async def sign(request):
        if request.identity.node_id == node_id:
            if event == "refusal":
                raise PermissionDenied("the CA's token has expired")
            await (await manager.nodes.get(node_id)).remove(force=True)
        return ISSUING.sign_verbatim(request)

    node_id = None
    async with Cluster.init(root_cert=ROOT.pem, **options(sign)) as manager:
        request = JoinRequest(
            "r", await manager.join_token(), "", introduced(NodeDescription("worker"))
        )
        reply, credentials = await joining.join([manager.addr], ROOT.pem, request, create_key())
        node_id = reply.node_id
        with pytest.raises(Unavailable, match="token" if event == "refusal" else "changed while"):
            await expiry.renew_from_managers(credentials, [manager.addr])


@pytest.mark.long
async def test_a_join_without_a_session_names_the_cause(monkeypatch):
    async with Cluster.init(**options()) as manager:
        monkeypatch.setattr(startup, "JOIN_TIMEOUT_S", 5.0)
        for name in ("BACKOFF_FIRST_S", "BACKOFF_MAX_S"):  # later attempts then have no reason
            monkeypatch.setattr(f"pyswarm._runtime.tls.endpoint.{name}", 600.0)
        distrusting = joining.joining_context(ROOT.pem)
        monkeypatch.setattr(Credentials, "client_context", lambda *_, **__: distrusting)
        with pytest.raises(DeadlineExceeded, match=r"did not become a member.*certificate"):
            await (await joined(manager)).start()


async def test_a_node_with_a_slow_clock_joins_through_a_ca_that_does_not_backdate(monkeypatch):
    dates = {}

    def sign(request):
        return ISSUING.sign_verbatim(request, **dates)

    async with Cluster.init(root_cert=ROOT.pem, **options(sign)) as manager:
        dates["begin"] = time.time()
        monkeypatch.setattr(joining, "wall_time", lambda: time.time() - 600)
        async with await joined(manager):
            assert len(await manager.nodes.list()) == 2


@pytest.mark.long
async def test_a_restored_manager_gets_its_certificate_from_the_signing_function(tmp_path):
    backup, sign = BackupPolicy(tmp_path / "backup", secret=new_secret()), ISSUING.sign_verbatim
    founding = {"state_dir": tmp_path / "lost", "root_cert": ROOT.pem, "backup": backup}
    async with Cluster.init(**founding, **options(sign)) as manager:
        await manager.configs.create("precious", b"1")
    await trio.to_thread.run_sync(restore, backup, tmp_path / "copy")
    with pytest.raises(FailedPrecondition, match="has no external CA to sign with"):
        async with Cluster.open(tmp_path / "copy", executor=executor()):
            pass
    network = TlsNetwork(external_ca=sign)
    async with Cluster.open(tmp_path / "copy", network=network, executor=executor()) as restored:
        await restored.wait_ready(timeout=WAIT_S)
        async with await joined(restored):
            assert await (await restored.configs.get("precious")).data() == b"1"


@pytest.mark.long
async def test_a_backup_from_the_middle_of_an_unbridged_rotation_is_restored(tmp_path):
    backup = BackupPolicy(tmp_path / "backup", secret=new_secret())
    founding = {"state_dir": tmp_path / "lost", "root_cert": ISSUING.pem, "backup": backup}
    async with Cluster.init(**founding, **options(ISSUING.sign_verbatim)) as manager:
        rotation = await manager.rotate_ca()
    await trio.to_thread.run_sync(restore, backup, tmp_path / "copy")
    async with Cluster.open(tmp_path / "copy", executor=executor()) as restored:
        await restored.wait_ready(timeout=WAIT_S)
        assert (await restored.ca_rotation()).cert == rotation.cert
