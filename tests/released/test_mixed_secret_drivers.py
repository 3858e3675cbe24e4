"""Secret drivers in a swarm with workers and managers of an earlier release."""

import json

import pytest
import trio

from pyswarm import Cluster, TaskState
from released.releases import FORMATS
from released.stored import options
from support.mixed_versions import RELEASED, Lives, Upgrade, program, release as release
from support.swarms import WAIT_S, free_ports, until

pytestmark = pytest.mark.long

WEB = {"image": "reader", "secrets": ["key"], "restart_condition": "none"}


async def wait_for_payloads(service, count, payload_of):
    async def have_arrived():
        expected = [f"/run/secrets/key={payload_of(task)}" for task in await service.running()]
        if len(expected) != count:
            return False
        return sorted([line.data.decode() async for line in service.logs()]) == sorted(expected)

    await until(have_arrived)


async def test_an_older_worker_waits_for_each_tasks_own_payload(release, tmp_path, monkeypatch):
    monkeypatch.setattr("pyswarm._runtime.plugins.secret_drivers.DRIVER_SECONDS_MAX", 3600)
    asked, hangs = [], False

    async def vault(request):
        asked.append(request.task_id)
        if hangs:
            await trio.sleep_forever()
        return request.task_id

    addr = f"127.0.0.1:{free_ports(1)[0]}"
    kept = {"state_dir": tmp_path / "new", "secret_drivers": {"vault": vault}}
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        async with Cluster.init(availability="drain", **kept, **options(addr, "new")) as cluster:
            joins = (tmp_path / "old", "127.0.0.1:0", addr, await cluster.join_token("worker"))
            old = await lives.begin("old", program(release, RELEASED / "member.py", *joins))
            assert json.loads(await old.line())
            await cluster.secrets.create("key", driver="vault")
            web = await cluster.services.create("web", replicas=2, **WEB)
            await wait_for_payloads(web, 2, lambda task: task.id)

            hangs = True
            await web.scale(3)
            plain = await cluster.services.create("plain", image="reader")
            await until(plain.running)
            await plain.remove(wait=True, timeout=WAIT_S)
            (waiting,) = [task.id for task in await web.tasks() if task.state < TaskState.READY]

        asked, hangs = [], False
        async with Cluster.open(**kept, **options(addr, "new")) as cluster:
            await wait_for_payloads(await cluster.services.get("web"), 3, lambda task: task.id)
            assert asked == [waiting]
        await lives.end_all()


async def test_an_older_leader_supplies_our_nodes_and_follows_our_leader(release, tmp_path):
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        swarm = Upgrade(tmp_path, release, lives)
        addr = await swarm.start("a")
        await swarm.managers["a"].ask("drive key")
        token = await swarm.managers["a"].ask("token manager")
        cluster = await lives.begin("b", Cluster.join([addr], token, **options("127.0.0.1:0", "b")))
        cluster.secrets.register_driver("vault", lambda request: "driven")
        await cluster.wait_ready(timeout=WAIT_S)
        web = await cluster.services.create("web", constraints=["node.hostname==b"], **WEB)
        await wait_for_payloads(web, 1, lambda task: "driven")

        if FORMATS[release.name] >= 7:
            drivers = {"vault": lambda request: request.task_id}
            joins = Cluster.join(
                [addr], token, secret_drivers=drivers, **options("127.0.0.1:0", "c")
            )
            cluster = await lives.begin("c", joins)

            async def leads():
                return cluster.is_leader

            await until(leads)
            everywhere = await cluster.services.create("all", mode="global", **WEB)
            await wait_for_payloads(everywhere, 3, lambda task: task.id)
        await lives.end_all()
