"""The procedure of docs/reference/ca.md brings back a swarm whose root has expired."""

import shutil
from functools import partial

import pytest
import trio

import pyswarm
from pyswarm import Cluster, FailedPrecondition, TlsNetwork, Unavailable
from pyswarm._api.daemon import HostConfig, open_host
from pyswarm._core.docker_api.host_operations import HostState, InitSwarm
from pyswarm._runtime.tls.keyfiles import CertificateFiles
from pyswarm.errors import WriteFailed
from support.expiring import DAY_S, move_clock as move_clock, root_ending_in, signed_by, with_key
from support.replicas import SECRET, running, until_voters
from support.swarms import WAIT_S, executor, until

LEFT_S, LATER_S = 600, 900


def options(name="first"):
    return {"name": name, "listen_addr": "127.0.0.1:0", "executor": executor()}


def reopened(path, **more):
    return Cluster.open(path, **options(), **more)


async def leave_a_swarm(path, **more):
    more = more if "root_cert" in more else more | with_key(root_ending_in(LEFT_S))
    async with Cluster.init(state_dir=path, **options(), **more) as cluster:
        await cluster.configs.create("precious", b"1")


async def assert_works(cluster):
    await cluster.wait_ready(timeout=WAIT_S)
    token = await cluster.join_token("manager")
    async with Cluster.join(cluster.addr, token, **options("new")) as new:
        await new.wait_ready(timeout=WAIT_S)
        assert await (await new.configs.get("precious")).data() == b"1"
        await new.configs.create("later", b"2")


@pytest.mark.parametrize("is_external", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_only_a_forced_new_cluster_replaces_the_root(tmp_path, move_clock, is_external):
    root = root_ending_in(LEFT_S)
    network = TlsNetwork(external_ca=partial(signed_by, root))
    external = {"root_cert": root.cert_pem, "network": network}
    await leave_a_swarm(tmp_path, **external if is_external else {})
    move_clock(LATER_S)
    with pytest.raises(FailedPrecondition, match="root certificate has expired"):
        async with reopened(tmp_path):
            pass
    async with reopened(tmp_path, force_new_cluster=True):
        pass
    async with reopened(tmp_path) as cluster:
        await assert_works(cluster)


async def test_a_valid_root_is_kept(tmp_path, move_clock):
    root = root_ending_in(LEFT_S)
    await leave_a_swarm(tmp_path, **with_key(root))
    async with reopened(tmp_path, force_new_cluster=True) as cluster:
        assert (await cluster.swarm()).root_ca.cert == root.cert_pem


@pytest.mark.long
@pytest.mark.parametrize("writes", range(7))
async def test_an_interrupted_recovery_can_be_repeated(tmp_path, move_clock, monkeypatch, writes):
    await leave_a_swarm(tmp_path)
    move_clock(LATER_S)
    write, remaining = CertificateFiles._write, iter(range(writes))

    def failing_write(*arguments):
        if next(remaining, None) is None:
            raise OSError("the disk has failed")
        write(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(CertificateFiles, "_write", failing_write)
        with pytest.raises(WriteFailed):
            async with reopened(tmp_path, force_new_cluster=True):
                pass
    async with reopened(tmp_path, force_new_cluster=True) as cluster:
        await assert_works(cluster)


@pytest.mark.long
async def test_the_target_of_an_unfinished_rotation_becomes_the_root(tmp_path, move_clock):
    await leave_a_swarm(tmp_path)
    async with reopened(tmp_path) as cluster:
        token = await cluster.join_token("worker")
        async with Cluster.join(cluster.addr, token, **options("absent")):
            pass
        rotation = await cluster.rotate_ca()
    move_clock(LATER_S)
    async with reopened(tmp_path, force_new_cluster=True) as cluster:
        assert (await cluster.swarm()).root_ca.cert == rotation.cert
        await assert_works(cluster)


@pytest.mark.long
async def test_a_restore_replaces_the_root(tmp_path, move_clock):
    backup = pyswarm.BackupPolicy(f"file://{tmp_path}/backup", secret=SECRET)
    root = root_ending_in(LEFT_S)
    await leave_a_swarm(tmp_path / "lost", backup=backup, **with_key(root))
    move_clock(LATER_S)
    await trio.to_thread.run_sync(pyswarm.restore, backup, tmp_path / "copy")
    async with reopened(tmp_path / "copy") as cluster:
        await assert_works(cluster)
    async with Cluster.open_or_init(tmp_path / "new", backup=backup, **options()) as cluster:
        assert (await cluster.swarm()).root_ca.cert != root.cert_pem
        await assert_works(cluster)


@pytest.mark.long
async def test_replicas_form_again_around_the_recovered_one(tmp_path, move_clock):
    root = root_ending_in(LEFT_S)
    async with running(tmp_path, 3) as swarm:
        await until_voters(swarm.running[0], 3)
        rotation = await swarm.running[0].rotate_ca(cert=root.cert_pem, key=root.key_pem)
        await rotation.wait(timeout=WAIT_S)
        await swarm.running[0].configs.create("precious", b"1")
        await swarm.stop(0, 1, 2)
        move_clock(LATER_S)
        async with Cluster.open(tmp_path / "0", force_new_cluster=True, executor=executor()):
            pass
        for number in "12":
            shutil.rmtree(tmp_path / number)
        await swarm.start(0, 1, 2)
        await until_voters(swarm.running[2], 3)
        assert await (await swarm.running[2].configs.get("precious")).data() == b"1"

        async def is_healthy():
            return (await swarm.running[2].health()).is_healthy

        await until(is_healthy)


@pytest.mark.long
@pytest.mark.parametrize("autolock", [False, True])
async def test_a_daemon_whose_node_cannot_start_is_recovered(tmp_path, move_clock, autolock):
    founding = {"state_dir": tmp_path, "autolock": autolock, **with_key(root_ending_in(LEFT_S))}
    async with Cluster.init(**founding, **options()) as cluster:
        await cluster.configs.create("precious", b"1")
        key = await cluster.unlock_key() if autolock else None
    move_clock(LATER_S)
    async with open_host(HostConfig(state_dir=tmp_path, executor=executor)) as host:
        if autolock:
            with pytest.raises(FailedPrecondition, match="root certificate has expired"):
                await host.unlock(key)
        else:
            assert "root certificate has expired" in host.state().error
            with pytest.raises(FailedPrecondition, match="root certificate has expired") as caught:
                host.member()
            assert "force a new cluster" in caught.value.hint
        await host.init(InitSwarm(listen_addr="127.0.0.1:0", force_new_cluster=True))
    async with reopened(tmp_path, unlock_key=key) as cluster:
        await assert_works(cluster)


@pytest.mark.long
async def test_an_expired_daemon_starts_once_its_ca_is_back(tmp_path, move_clock, monkeypatch):
    root, is_sealed = root_ending_in(1000 * DAY_S), False

    def sign(request):
        if is_sealed:
            raise Unavailable("the CA is sealed")
        return signed_by(root, request)

    monkeypatch.setattr("pyswarm._api.daemon.host.RESUME_S", 0.05)
    network = TlsNetwork(external_ca=sign)
    await leave_a_swarm(tmp_path, root_cert=root.cert_pem, network=network)
    move_clock(91 * DAY_S)
    is_sealed = True
    config = HostConfig(state_dir=tmp_path, executor=executor, network=network)
    async with open_host(config) as host:
        await until(lambda: "the CA is sealed" in host.state().error)
        is_sealed = False
        await until(lambda: host.node() is not None and host.state().state is HostState.ACTIVE)
