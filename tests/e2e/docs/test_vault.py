"""``examples/vault.py`` with a real Vault, and a token that has only the example's policy."""

import os
import re
import runpy
import shutil
import signal
import subprocess
import sys
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

import pytest
import trio
from trio.to_thread import run_sync

from pyswarm import CallableExecutor, Cluster, Daemon, TlsNetwork, Unavailable
from pyswarm.ca import RootCA
from pyswarm.model import NodeState
from pyswarm.testing import check_external_ca
from support.ca_servers import vault_server
from support.swarms import WAIT_S, until

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(shutil.which("vault") is None, reason="needs vault"),
]

EXAMPLE = Path(__file__).parents[3] / "examples" / "vault.py"
PLUGINS = runpy.run_path(str(EXAMPLE))
SECRET = {"driver": "vault", "driver_options": {"path": "shop/db", "field": "password"}}


@pytest.fixture
def vault(tmp_path, monkeypatch):
    with vault_server(tmp_path / "vault") as server:
        policy = "\n".join(re.findall(r'path ".*', PLUGINS["__doc__"]))
        monkeypatch.setenv("VAULT_ADDR", server.url)
        monkeypatch.setenv("VAULT_TOKEN", server.token_for(policy))
        server.write("secret/data/shop/db", data={"password": "hunter2"})
        yield server


def test_the_example_runs(vault, tmp_path):
    (tmp_path / "root.pem").write_text(vault.root)
    command = [sys.executable, EXAMPLE, tmp_path / "root.pem"]
    output = subprocess.check_output(command, text=True, timeout=WAIT_S)
    assert output == "The password has 7 characters.\n"


async def test_a_daemon_takes_the_example_as_its_plugins(vault, tmp_path):
    control = tmp_path / "c.sock"
    command = [sys.executable, "-m", "pyswarm", "daemon", "--plugins=vault"]
    command += [f"--state-dir={tmp_path}/state", f"--control={control}"]
    with subprocess.Popen(command, cwd=EXAMPLE.parent) as process:
        try:
            await until(control.exists)
            async with Daemon.connect(control) as daemon:
                await daemon.init(listen_addr="127.0.0.1:0")
            async with Cluster.connect(control) as cluster:
                await (await cluster.rotate_ca(cert=vault.root)).wait(timeout=WAIT_S)
                await cluster.secrets.create("db", **SECRET)
                done = await cluster.run(["printenv", "DB"], env_secrets={"DB": "db"})
                assert done.stdout == "hunter2\n"
            own = RootCA.create(time.time())
            files = {"ca-cert": own.cert_pem, "ca-key": own.key_pem}
            files["cross-signed"] = vault.cross_sign(own.cert_pem).encode()
            command = [
                sys.executable,
                "-m",
                "pyswarm",
                f"--on={control}",
                "swarm",
                "ca",
                "--rotate",
            ]
            for name, pem in files.items():
                (tmp_path / name).write_bytes(pem)
                command.append(f"--{name}={tmp_path / name}")
            assert (await trio.run_process(command, capture_stdout=True)).stdout == own.cert_pem
        finally:
            process.terminate()


async def test_errors_name_their_cause(vault, monkeypatch):
    await check_external_ca(PLUGINS["sign"], vault.root.encode())
    read = partial(run_sync, PLUGINS["call_vault"], "secret/data/shop/missing")
    with pytest.raises(Unavailable, match="shop/missing: Not Found"):
        await read()
    monkeypatch.setenv("VAULT_TOKEN", "expired")
    with pytest.raises(Unavailable, match="permission denied"):
        await read()
    vault.process.send_signal(signal.SIGSTOP)
    os.waitpid(vault.process.pid, os.WUNTRACED)  # until all its threads have stopped, it may answer
    with pytest.raises(Unavailable, match="timed out"):
        await read()


async def test_a_swarm_under_writes_switches_to_vault_and_back(vault, tmp_path):
    passwords, written = [], []

    async def read_password(task):
        passwords.append(task.secrets["db"])
        await trio.sleep_forever()

    def options(name):
        return {
            "name": name,
            "state_dir": tmp_path / name,
            "listen_addr": "127.0.0.1:0",
            "network": TlsNetwork(external_ca=PLUGINS["external_ca"]),
            "secret_drivers": PLUGINS["secret_drivers"],
            "executor": CallableExecutor({"reader": read_password}, own_thread=False),
        }

    def chain_of(name):
        return (tmp_path / name / "certificates" / "swarm-node.crt").read_text()

    async def keep_writing():
        while True:
            name = f"write-{len(written)}"
            await managers[len(written) % 3].configs.create(name, b"1")
            written.append(name)
            await trio.sleep(0.1)

    async def reports(manager, code, pattern):
        problems = (await manager.health()).problems
        return any(one.code == code and re.search(pattern, one.message) for one in problems)

    async def has_no_problems(manager):
        return not (await manager.health()).problems

    async with AsyncExitStack() as stack:
        first = await stack.enter_async_context(Cluster.init(**options("a")))
        nodes = {"a": first}
        for name, role in ("b", "manager"), ("c", "manager"), ("w", "worker"):
            joining = Cluster.join(first.addr, await first.join_token(role), **options(name))
            nodes[name] = await stack.enter_async_context(joining)
            await nodes[name].wait_ready(timeout=WAIT_S)
        managers = [nodes[name] for name in "abc"]
        nursery = await stack.enter_async_context(trio.open_nursery())
        nursery.start_soon(keep_writing)

        await (await nodes["b"].rotate_ca(cert=vault.root)).wait(timeout=WAIT_S)
        assert all(vault.intermediate in chain_of(name) for name in nodes)
        await first.secrets.create("db", **SECRET)
        await first.services.create("early", image="reader", mode="global", secrets=["db"])
        await until(lambda: passwords == [b"hunter2"] * 4)

        # While Vault is sealed, a promotion needs a certificate, and a new task needs the secret.
        await run_sync(partial(vault.write, "secret/data/shop/db", data={"password": "new"}))
        await run_sync(vault.write, "sys/seal")
        before = len(written)
        await (await first.nodes.get("w")).promote()
        await first.services.create("late", image="reader", secrets=["db"])
        for manager in managers:
            await until(partial(reports, manager, "plugin", "external CA[^;]*Vault is sealed"))
            await until(partial(reports, manager, "plugin", "secret driver vault"))
            await until(partial(reports, manager, "certificate-expiring", "node w.*is sealed"))
        assert len(written) > before and len(passwords) == 4
        await run_sync(vault.unseal)
        await until(lambda: nodes["w"].is_manager and len(passwords) > 4)

        intermediate = await run_sync(vault.replace_intermediate)
        await (await first.nodes.get("w")).demote()
        await until(lambda: intermediate in chain_of("w") and not nodes["w"].is_manager)
        await nodes["w"].wait_ready(timeout=WAIT_S)

        own = RootCA.create(time.time())
        signed = await run_sync(vault.cross_sign, own.cert_pem)
        rotation = await first.rotate_ca(cert=own.cert_pem, key=own.key_pem, cross_signed=signed)
        await rotation.wait(timeout=WAIT_S)
        for name, node in nodes.items():
            assert own.verify(chain_of(name), time.time()).identity.node_id == node.node_id
        for manager in managers:
            await until(partial(has_no_problems, manager), 120)
            assert set(written) <= {config.name for config in await manager.configs.list()}
        assert [node.state for node in await first.nodes.list()] == [NodeState.READY] * 4
        assert passwords[4:] == [b"new"], "no task was restarted"
        nursery.cancel_scope.cancel()
