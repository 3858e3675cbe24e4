"""Former members and retired keys lose their power: ``rotate_keys()``, readmission, data keys."""

from __future__ import annotations

import socket
import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from types import SimpleNamespace

import attrs
import pytest
import trio

import pyswarm
from pyswarm import Cluster, TlsNetwork
from pyswarm._core.dispatch.network_table import secret_of
from pyswarm._core.node.handlers.nodes import drop_replica
from pyswarm._core.node.members.rights import earliest_start
from pyswarm._io.clock import wall_time
from pyswarm._io.dataplane.mesh.tunnel import ACCEPT, HEAD, OPEN, StreamRequest
from pyswarm._runtime.tls.endpoint import TlsEndpoint
from pyswarm._runtime.tls.readmission import Readmission
from pyswarm.ca import RootCA
from pyswarm.errors import DeadlineExceeded, InvalidArgument, PayloadDamaged, SwarmError
from pyswarm.executors import ProcessExecutor
from pyswarm.model import Identity, Role
from pyswarm.model.settings.auth import sealed_auth
from pyswarm.secretstore import Sealer
from pyswarm.testing import LocalSwarm
from support.swarms import WAIT_S, executor, free_ports, until

pytestmark = pytest.mark.long

ECHO = """import socket, threading
server = socket.create_server(("", 8000))
def echo(client):
    while data := client.recv(99):
        client.send(data)
while True:
    threading.Thread(target=echo, args=server.accept()[:1]).start()
"""


def options(path, name, **more):
    defaults = {"listen_addr": "127.0.0.2:0", "executor": executor()}
    return {"name": name, "state_dir": path / name, **defaults, **more}


def node_of(cluster):
    return cluster._store_backend.node


def data_keys(cluster):
    return set(node_of(cluster).disk.directory.ring._keys.values())


async def joined(stack, first, role, **options):
    start = Cluster.join(first.addr, await first.join_token(role), **options)
    return await stack.enter_async_context(start)


@asynccontextmanager
async def holder_of(credentials):
    """Yield a bare endpoint with a copy of a node's credentials."""
    with socket.create_server(("127.0.0.2", 0)) as listener:
        listener.setblocking(False)
        addr = f"127.0.0.2:{listener.getsockname()[1]}"
        endpoint = TlsEndpoint(listener, addr, credentials, lambda *_: None)
        async with endpoint.serving(lambda _: None):
            yield endpoint


async def test_rotate_keys_replaces_every_key_and_outlasts_its_leader(tmp_path):
    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(Cluster.init(**options(tmp_path, "a")))
        second = await joined(stack, first, "manager", **options(tmp_path, "b"))
        async with AsyncExitStack() as inner:
            absent = (await joined(inner, first, "worker", **options(tmp_path, "w"))).node_id
        network = await first.networks.create("private", driver_options={"encrypted": ""})

        def keys():
            store = node_of(second).store
            root = store.swarm.root_ca
            network_key = secret_of(store.network(network.id), store)
            return {root.key, root.worker_token, root.manager_token, network_key}

        old_token = await second.join_token()
        old, old_data = keys(), data_keys(first) | data_keys(second)
        assert all(old)
        rotation = await first.rotate_keys(wait=False)
        assert absent in (await rotation.progress()).waiting
        with pytest.raises(InvalidArgument, match="join token"):
            async with Cluster.join(first.addr, old_token, **options(tmp_path, "late")):
                pass
        with pytest.raises(DeadlineExceeded):
            await rotation.wait(timeout=0.01)
        await (await first.nodes.get(first.node_id)).demote()
        await until(lambda: second.is_leader)
        worker = await stack.enter_async_context(Cluster.open(tmp_path / "w", executor=executor()))
        with trio.fail_after(2 * WAIT_S):
            while not (await second.ca_rotation()).is_done:  # noqa: ASYNC110
                await trio.sleep(0.1)
        assert not old & keys()
        for cluster in (first, second, worker):
            assert node_of(cluster).endpoint.credentials.root_pem == rotation.cert
        await until(lambda: not old_data & (data_keys(first) | data_keys(second)))


async def test_rotate_keys_refuses_arguments_that_would_keep_the_root(tmp_path):
    async with Cluster.init(executor=executor()) as cluster:
        before = await cluster.swarm()
        with pytest.raises(InvalidArgument, match="current root"):
            await cluster.rotate_keys(cert=before.root_ca.cert)
        with pytest.raises(InvalidArgument, match="wait=False"):
            await cluster.rotate_keys(wait=False, timeout=1)
        with pytest.raises(InvalidArgument):
            await cluster.rotate_keys(timeout="soon")
        assert (await cluster.swarm()).version == before.version
        assert (await (await cluster.rotate_keys()).progress()).is_done


async def test_a_new_unlock_key_replaces_the_data_keys_and_the_nodes_key(tmp_path):
    async with Cluster.init(autolock=True, **options(tmp_path, "a")) as cluster:
        endpoint = node_of(cluster).endpoint
        old_data, old_key = data_keys(cluster), endpoint.credentials.key_pem
        unlock_key = await cluster.rotate_unlock_key()
        await until(lambda: not old_data & data_keys(cluster))
        await until(lambda: endpoint.credentials.key_pem != old_key)
    async with Cluster.open(tmp_path / "a", unlock_key=unlock_key, executor=executor()) as cluster:
        await cluster.wait_ready(timeout=WAIT_S)


@pytest.mark.parametrize("is_external", [False, True])
async def test_a_demoted_manager_can_be_promoted_again_at_once(tmp_path, is_external):
    root = RootCA.create(wall_time())

    def sign(request):
        return root.sign(request.csr, request.identity, wall_time(), request.expiry_s)

    def network():
        return TlsNetwork(external_ca=sign if is_external else None)

    given = {"root_cert": root.cert_pem} if is_external else {}
    async with AsyncExitStack() as stack:
        start = Cluster.init(**options(tmp_path, "a", network=network(), **given))
        first = await stack.enter_async_context(start)
        second = await joined(stack, first, "manager", **options(tmp_path, "b", network=network()))
        await (await first.nodes.get(second.node_id)).demote()
        await until(lambda: not second.is_manager)
        await (await first.nodes.get(second.node_id)).promote()
        await until(lambda: second.is_manager)
        await second.wait_ready(timeout=WAIT_S)
        await second.configs.create("written", b"by the former manager")
        if not is_external:
            start = earliest_start(node_of(first).store.swarm, second.node_id)
            endpoint = node_of(second).endpoint
            await until(lambda: 0 < start <= endpoint.credentials.certificate.not_before)


async def test_a_dropped_replica_returns_only_with_the_current_secret(tmp_path):
    old, new = pyswarm.new_secret(), pyswarm.new_secret()
    addrs = {name: f"127.0.0.2:{port}" for name, port in zip("ax", free_ports(2), strict=True)}

    def replica(name, secret, **more):
        more = options(tmp_path, name, listen_addr=addrs[name], **more)
        return Cluster.form(more.pop("state_dir"), peers=[addrs["a"]], secret=secret, **more)

    async with replica("a", old) as first:
        async with replica("x", old) as extra:
            extra_id = extra.node_id
        leadership = node_of(first).machine.manager.leadership
        leadership.submit_alone(lambda tx: drop_replica(tx, tx.node(extra_id)), lambda *_: None)
        await first.configs.create("later", b"x")
    events = {}
    observer = SimpleNamespace(event=events.__setitem__, observe=lambda *_: None)
    async with replica("a", new, observer=observer) as first:
        async with trio.open_nursery() as nursery:

            async def try_old_secret():
                with suppress(SwarmError):
                    async with replica("x", old):
                        await trio.sleep_forever()

            nursery.start_soon(try_old_secret)
            await until(lambda: "no secret in common" in str(events.get("replica.refused")))
            nursery.cancel_scope.cancel()
        assert [node.hostname for node in await first.nodes.list()] == ["a"]
        async with replica("x", new) as extra:
            assert [config.name for config in await extra.configs.list()] == ["later"]


@pytest.mark.skipif(sys.platform != "linux", reason="process tasks need Linux")
async def test_tunnels_follow_rotations_and_removals(tmp_path):
    async def request_stream(tunnel, number):
        request = StreamRequest(task.id, 8000).to_bytes()
        tunnel.send(HEAD.pack(number, OPEN << 24 | len(request)) + request)
        with suppress(OSError, trio.BrokenResourceError):
            return HEAD.pack(number, ACCEPT << 24) in await tunnel.receive()
        return False

    async with AsyncExitStack() as stack:
        start = Cluster.init(**options(tmp_path, "a", executor=ProcessExecutor()))
        first, (port,) = await stack.enter_async_context(start), free_ports(1)
        web = await first.services.create(
            "web", command=[sys.executable, "-c", ECHO], ports=[f"{port}:8000"], stop_grace_period=0
        )
        await web.wait_converged(timeout=WAIT_S)
        (task,) = await web.running()
        far = options(tmp_path, "w", listen_addr="127.0.0.3:0", availability="drain")
        worker = await joined(stack, first, "worker", **far)

        async def connect():
            while True:
                with suppress(OSError, trio.BrokenResourceError):
                    client = await trio.open_tcp_stream("127.0.0.3", port)
                    await stack.enter_async_context(client)
                    if await echoes(client):
                        return client
                await trio.sleep(0.1)

        async def echoes(client):
            await client.send_all(b"x")
            return await client.receive_some() == b"x"

        async def open_tunnel():
            copy = await stack.enter_async_context(holder_of(node_of(worker).endpoint.credentials))
            tunnel = stack.enter_context(await copy.open_tunnel(first.node_id, first.addr))
            assert await request_stream(tunnel, 1)
            return tunnel

        client, tunnel = await connect(), await open_tunnel()
        await first.rotate_keys(timeout=WAIT_S)
        assert not await request_stream(tunnel, 2), "its certificate has a retired root"
        assert await echoes(client), "a rotation interrupts no client"
        await connect()
        tunnel = await open_tunnel()
        await (await first.nodes.get(worker.node_id)).remove(force=True)
        assert not await request_stream(tunnel, 2)
        assert await worker.wait_stopped() == "removed"


async def test_an_earlier_sealing_key_opens_nothing_that_is_sealed_after_rotate_keys():
    async with Cluster.init(executor=executor()) as cluster:
        await cluster.configs.create("earlier", b"1")
        leaked = Sealer(node_of(cluster).store.swarm.sealing_keys)
        await cluster.rotate_keys()
        await cluster.configs.create("later", b"2")
        login = {"username": "deploy", "password": "made up"}
        web = await cluster.services.create("web", image="web", replicas=0, registry_auth=login)
        auth = sealed_auth(web.spec.task.container.registry_auth)
        config = node_of(cluster).store.by_name("config", "later").payload
        for sealed in (auth, config):
            with pytest.raises(PayloadDamaged):
                leaked.open(attrs.evolve(sealed, key_id=leaked.key_id))
        assert config.digest != leaked.digest(b"2")
        assert sorted([await one.data() for one in await cluster.configs.list()]) == [b"1", b"2"]


async def test_a_manager_that_lags_waits_for_the_new_sealing_key(monkeypatch):
    async with LocalSwarm(managers=3, workers=0, virtual_time=True) as swarm:
        leader = await swarm.leader()
        behind = next(one for one in swarm.managers if one is not leader)
        machine = node_of(behind).machine
        monkeypatch.setattr(machine, "_from_replica", lambda *_: None)  # its log stands still
        await leader.rotate_keys()
        sealed = await leader._store_backend.seal(b"1")
        await swarm.advance(0.1)
        assert len(machine.store.swarm.sealing_keys) == 1
        async with trio.open_nursery() as nursery:
            nursery.start_soon(behind.configs.create, "later", b"2")
            await trio.sleep(0.1)
            monkeypatch.undo()
            assert await behind._store_backend.open_sealed(sealed) == b"1"
        assert machine.store.by_name("config", "later").payload.key_id == sealed.key_id == 2


async def test_an_outdated_stack_file_is_still_recognized_after_rotate_keys(tmp_path):
    stack = tmp_path / "stack.yml"
    stack.write_text(
        "services: {web: {image: web, secrets: [key], deploy: {replicas: 0}}}\n"
        "secrets: {key: {file: ./key}}\n"
    )
    (tmp_path / "key").write_text("leaked")
    async with Cluster.init(executor=executor()) as cluster:
        await cluster.stacks.deploy("app", stack)
        await cluster.secrets.rotate("app_key", b"new")
        await cluster.rotate_keys()
        await cluster.stacks.deploy("app", stack)
        assert [secret.name for secret in await cluster.secrets.list()] == ["app_key_v2"]


@pytest.mark.parametrize(("keys", "reason"), [([b"k"], "cannot reach"), ([], "has no secret")])
async def test_a_refused_replica_is_logged_with_the_real_cause(keys, reason):
    logged, (port,) = [], free_ports(1)
    node = SimpleNamespace(observe=lambda *event: logged.append(event[-1]["reason"]))
    readmission = Readmission(node, keys, None)
    readmission._pass_on = lambda *_: None
    for _ in range(2):
        await readmission._verify(Identity("n", Role.MANAGER, "s"), f"127.0.0.1:{port}", None)
    assert len(logged) == 1 and reason in logged[0]
