"""A manager as a process of its own, run by whatever package ``PYTHONPATH`` names.

``python member.py STATE_DIR LISTEN_ADDR [REMOTE TOKEN]`` founds a swarm, joins one, or starts the
node again that is in the directory. With ``--form PEER...`` in place of the last two, it is a
replica of ``Cluster.form``. Each line on standard input is a command, and each answer a JSON line.
"""

from __future__ import annotations

import json
import sys
import tempfile
from pathlib import Path
from typing import Any

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

import pyswarm
from pyswarm import Cluster
from released.objects import SPECS
from released.socket_peer import renew_by_writing
from released.stored import (
    FORM_SECRET,
    STACK,
    WAIT_S,
    all_partitions,
    facts,
    fill_for_release,
    options,
    reconcile,
)


async def exercise(cluster: Cluster) -> None:
    """Use the features of the previous release, so that each writes whatever it writes today."""
    await cluster.update(snapshot_interval=40)
    await cluster.networks.create("used", subnet="10.78.0.0/24")
    await cluster.secrets.create("used", b"1")
    await cluster.configs.create("used", b"1")
    quick = {"update": {"monitor": 0.05}, "rollback": {"monitor": 0.05}, "image": "reader"}
    uses = {"networks": ["used"], "secrets": ["used"], "configs": ["used"]}
    service = await cluster.services.create("used", replicas=2, max_unavailable=1, **quick, **uses)
    await service.wait_converged(timeout=WAIT_S)
    await cluster.secrets.rotate("used", b"2", timeout=WAIT_S)
    await service.refresh()
    await service.update(env={"A": "1"})
    await service.wait_converged(timeout=WAIT_S)
    await service.rollback()
    await service.wait_converged(timeout=WAIT_S)
    await cluster.services.create("scheduled", image="finisher", schedule="0 3 29 2 *")
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "stack.yml").write_text(STACK)
        for key in ("first", "second"):
            Path(folder, "key").write_text(key)
            await cluster.stacks.deploy("used", Path(folder, "stack.yml"))
    job = await cluster.services.create("once", image="finisher", mode="replicated-job")
    await job.wait_converged(timeout=WAIT_S)
    spare = min(await cluster.nodes.list(), key=lambda node: node.id == cluster.node_id)
    with trio.move_on_after(1):  # a stored service may have nowhere else to go
        async with spare.maintenance():
            pass
    for spec in SPECS:
        objects = cluster.objects(type(spec))
        await objects.create("used", spec)
        await objects.apply("used", spec, labels={"applied": "yes"})
        async with cluster.controller(type(spec), reconcile), objects.cache():
            while not (await objects.get("used")).status:
                await trio.sleep(0.05)
    async with cluster.lock("used"), objects.hold("held", spec):
        pass
    started = trio.Event()

    async def lead(*_: object) -> None:
        started.set()
        await trio.sleep_forever()

    async with cluster.singleton("used-once", lead):
        await started.wait()
    async with all_partitions(cluster, "used"):
        pass
    grants = pyswarm.Grants(monitor=True)
    await cluster.credentials.create("used", grants)
    granted = await cluster.services.create("used-grants", grants=grants, **quick)
    await granted.wait_converged(timeout=WAIT_S)
    await cluster.rotate_keys(timeout=WAIT_S)
    await cluster.rotate_join_token("worker")
    await (await cluster.rotate_ca()).wait(timeout=WAIT_S)


async def change_services(cluster: Cluster, name: str) -> None:
    """Send each request that changes a service, and check its effect."""
    quick = {"update": {"monitor": 0.05}, "rollback": {"monitor": 0.05}, "image": "reader"}
    web = await cluster.services.create(name, replicas=2, **quick)
    await web.wait_converged(timeout=WAIT_S)
    first = web.spec.task

    await web.update(env={"A": "1"}, pause_after=1)
    while not (await web.refresh()).update_status.state.is_paused:
        await trio.sleep(0.02)
    await web.resume()
    assert not web.update_status.state.is_paused
    await web.wait_converged(timeout=WAIT_S)

    await web.scale(3, because="the load has grown")
    assert web.value.scaled_at
    await web.rollback()
    assert (web.spec.task, web.spec.mode.replicas) == (first, 3)
    await web.wait_converged(timeout=WAIT_S)
    await web.rollback(last_good=True)
    assert web.spec.task == first

    gone, *kept = await web.running()
    await web.scale(2, remove=[gone])
    await web.wait_converged(timeout=WAIT_S)
    assert {task.id for task in await web.running()} == {task.id for task in kept}

    # These callers conflict, and the losers leave the scaling to the leader.
    handles = {count: await cluster.services.get(name) for count in (3, 4, 5)}
    async with trio.open_nursery() as nursery:
        for count, handle in handles.items():
            nursery.start_soon(handle.scale, count)
    assert all(handle.spec.mode.replicas == count for count, handle in handles.items())

    async with cluster.autoscale(name, lambda load: 1, max=5, every=0.05):
        while not (await web.refresh()).is_autoscaled:
            await trio.sleep(0.02)
    await web.remove()

    job = await cluster.services.create(f"{name}-job", image="reader", mode="replicated-job")
    await job.cancel()
    assert job.job_status.is_cancelled
    await job.remove()


async def obey(cluster: Cluster, command: str, argument: str) -> Any:
    match command:
        case "token":
            return await cluster.join_token(argument)
        case "create":
            return (await cluster.services.create(argument, image="reader")).id
        case "fill":
            await (await cluster.nodes.get(argument)).label(zone="a")
            return await fill_for_release(cluster)
        case "state":
            return str((await cluster.nodes.get(argument)).value.state)
        case "addr":
            return cluster.addr
        case "ready":
            return await cluster.wait_ready(timeout=WAIT_S)
        case "facts":
            return await facts(cluster)
        case "services":
            return sorted(service.name for service in await cluster.services.list())
        case "nodes":
            return sorted(node.id for node in await cluster.nodes.list())
        case "exercise":
            return await exercise(cluster)
        case "change":
            return await change_services(cluster, argument)
        case "renew":
            return await renew_by_writing(cluster)
        case "peers":  # the tasks on this node's networks, and the removed nodes
            node = cluster._store_backend.node
            members = [m for view in node.networks.networks.values() for m in view.members.values()]
            return sorted(m.id for m in members if m.service_id), node.machine.agent.trust.removed
        case "errors":
            problems = (await cluster.health()).problems
            return [one.message for one in problems if one.severity == "error"]
        case "leads":
            return cluster.is_leader
    raise AssertionError(command)


async def main(state_dir: str, addr: str, *join: str) -> None:
    given = {"state_dir": state_dir, **options(addr, Path(state_dir).name)}
    if join[:1] == ("--form",):
        if hasattr(Cluster, "health"):  # the same release introduced continuous backups
            given["backup"] = Path(state_dir).with_name("backup")
        entered = Cluster.form(
            peers=join[1:], managers=min(len(join[1:]), 3), secret=FORM_SECRET, **given
        )
    elif (Path(state_dir) / "state").exists():
        entered = Cluster.open(**given)
    elif join:
        entered = Cluster.join([join[0]], join[1], **given)
    else:
        entered = Cluster.init(**given)
    async with entered as cluster:
        print(json.dumps(cluster.addr), flush=True)
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            command, _, argument = line.strip().partition(" ")
            if command == "stop":
                break
            print(json.dumps(await obey(cluster, command, argument)), flush=True)
    print(json.dumps("stopped"), flush=True)


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
