"""The guide to orchestrators, and the example that is built from the five parts."""

import asyncio
import json
import os
import random
import ssl
import subprocess
import sys
import time
from functools import partial
from importlib import import_module
from pathlib import Path

import pytest

from pyswarm import ca
from pyswarm._runtime import bootstrap
from pyswarm.model import Role
from pyswarm.raftnode import tls_contexts
from pyswarm.secretstore import Sealer
from pyswarm.testing import LocalSwarm, VirtualEventLoop
from support.documented import BLOCK
from support.swarms import free_ports

ROOT = Path(__file__).parents[3]


@pytest.fixture
def example(monkeypatch):
    monkeypatch.syspath_prepend(ROOT / "examples")
    return import_module("own_orchestrator")


@pytest.mark.long
def test_the_example_survives_a_loss_and_a_restart():
    env = {**os.environ, "PORTS": ",".join(map(str, free_ports(3)))}
    command = [sys.executable, ROOT / "examples" / "own_orchestrator.py"]
    lines = subprocess.check_output(command, env=env, text=True, timeout=300).splitlines()
    assert [line for line in lines if line.startswith("web.2")] == [
        f"web.2 runs on {node} at 127.9.0.3 with a secret of 7 bytes"
        for node in ("beta", "alpha", "alpha")
    ]


def test_a_member_that_restores_snapshots_has_the_same_state(example):
    sealer = Sealer()
    steady, restored = example.State(sealer), example.State(sealer)
    sealed = sealer.seal(b"hunter2").to_bytes().hex()
    commands = [("add_node", "a", 1), ("add_secret", "web", sealed), ("add_secret", "db", sealed)]
    commands += [("add_task", "web", 1), ("add_task", "web", 2), ("add_node", "b", 2)]
    for method, *arguments in [*commands, ("remove_node", "a")]:
        restored.restore(restored.snapshot())
        for state in (steady, restored):
            state.apply(json.dumps([method, 0, *arguments]).encode())
    assert (restored.tasks, restored.addresses) == (steady.tasks, steady.addresses)
    assert restored.secrets.list() == steady.secrets.list()
    assert restored.secrets.open("web", restored.tasks["web.2"]) == b"hunter2"


def contexts(signer, trusted, role=Role.MANAGER):
    key = ca.create_key()
    chain = signer.sign(ca.create_csr(key), ca.Identity("node", role, "shop"), time.time())
    return tls_contexts(trusted.cert_pem, chain, key)


def shake_hands(server, client):
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up, False, "swarm-manager"), server.wrap_bio(up, down, True)
    for end in ends:
        with pytest.raises(ssl.SSLWantReadError):
            end.do_handshake()
    for end in ends:
        end.do_handshake()


def test_tls_contexts_authenticate_both_ends():
    root, other = ca.RootCA.create(time.time()), ca.RootCA.create(time.time())
    server, client = contexts(root, root)
    shake_hands(server, client)
    foreign_server, foreign_client = contexts(other, root)
    worker, _ = contexts(root, root, Role.WORKER)
    anonymous = ssl.create_default_context(cadata=root.cert_pem.decode())
    for pair in (
        (foreign_server, client),
        (server, foreign_client),
        (worker, client),
        (server, anonymous),
    ):
        with pytest.raises(ssl.SSLError, match="CERTIFICATE"):
            shake_hands(*pair)
    with pytest.raises(ca.InvalidCertificate, match="in that order"):
        tls_contexts(root.cert_pem, root.cert_pem, ca.create_key())


@pytest.mark.long
@pytest.mark.parametrize("hours", [2, pytest.param(168, marks=pytest.mark.release)])
def test_a_pool_of_short_lived_workers_stays_healthy(hours, monkeypatch):
    # Ticks and periodic checks take most of a simulated week's time, and need not be quick here.
    monkeypatch.setattr(bootstrap, "NodeConfig", partial(bootstrap.NodeConfig, tick_s=10.0))
    for interval in (
        "_api.sdk.backends.local.incidents.CHECK_EVERY_S",
        "_api.sdk.backends.local.startup.DESCRIBE_EVERY_S",
        "_api.sdk.leases.locks.SUSPEND_CHECK_S",
        "_runtime.commit_hint.SAVE_EVERY_S",
        "_runtime.host_check.REPAIR_EVERY_S",
        "_runtime.plugins.secret_drivers.WATCH_EVERY_S",
        "_api.sdk.backends.local.startup.CHECK_EVERY_S",
    ):
        monkeypatch.setattr(f"pyswarm.{interval}", 300.0)
    (program,) = BLOCK.findall((ROOT / "docs/how-to/orchestrators.md").read_text(encoding="utf-8"))
    guide, rng = {}, random.Random(1)
    exec(program.replace("asyncio.run(main())", ""), guide)

    async def serve(task):
        await asyncio.Event().wait()

    async def main():
        labels = {f"spot-{hour}": {"pool": "spot"} for hour in range(hours + 1)}
        options = {"images": {"web": serve}, "labels": labels, "heartbeat_period": 60}
        async with LocalSwarm(1, 0, **options) as swarm:
            cluster, worker = await swarm.leader(), await swarm.join("spot-0")
            await cluster.services.create("web", image="web", constraints=["node.role==worker"])
            async with cluster.singleton("pool", guide["remove_departed_workers"], ttl=600):
                for hour in range(1, hours + 1):
                    old, worker = worker, await swarm.join(f"spot-{hour}")
                    if rng.random() < 0.7:
                        await old.leave()
                        problems = (await cluster.health()).problems
                        assert "node-down" not in [problem.code for problem in problems]
                    else:
                        await swarm.crash(old)
                    await swarm.advance(3600)
                    assert (await cluster.health()).problems == ()
                    assert len(await cluster.nodes.list()) == 2
            assert len(await cluster.tasks.list()) < 10

    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        runner.run(main())
