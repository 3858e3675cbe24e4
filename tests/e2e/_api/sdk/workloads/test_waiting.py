"""Waiting for services: the outcome is ``Blocked``, with a reason, only if a change is needed."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from pyswarm import Blocked, CallableExecutor, Converged, Failed
from pyswarm.errors import FailedPrecondition
from pyswarm.testing import LocalSwarm
from support.swarms import IMAGES, one_node

WAIT_S = 20


async def brief(task) -> None:
    await trio.sleep(0.2)


async def crashes_soon(task) -> None:
    await trio.sleep(0.05)
    raise RuntimeError("bad configuration")


def one_cpu(name: str = "") -> CallableExecutor:
    images = {**IMAGES, "brief": brief, "crashes": crashes_soon}
    return CallableExecutor(images, cpus=1, own_thread=False)


@pytest.mark.long
@pytest.mark.parametrize("holder", ["removed", "job", "updated"])
async def test_capacity_that_is_about_to_be_freed_does_not_block(holder: str) -> None:
    async with one_node(executor=one_cpu()) as cluster:
        create = cluster.services.create
        if holder == "job":
            await create("old", image="brief", reserve_cpu=1, mode="replicated-job")
        else:
            old = await create("old", image="sleeper", reserve_cpu=0.5, replicas=2)
            await old.wait_converged(timeout=WAIT_S)
            await (old.remove() if holder == "removed" else old.update(reserve_cpu=0))
        new = await create("new", image="sleeper", reserve_cpu=1)
        assert isinstance(await new.wait_converged(timeout=WAIT_S), Converged)


async def test_a_running_job_does_not_hide_that_a_task_fits_nowhere() -> None:
    async with one_node(executor=one_cpu()) as cluster:
        await cluster.services.create("job", image="sleeper", reserve_cpu=1, mode="replicated-job")
        big = await cluster.services.create("big", image="sleeper", reserve_cpu=2)
        outcome = await big.wait_converged(timeout=WAIT_S, check=False)
        assert isinstance(outcome, Blocked) and "insufficient resources" in outcome.reason


@pytest.mark.parametrize(
    ("options", "changes", "reason"),
    [
        ({"update_order": "start-first"}, {"env_add": "A=1"}, "use stop-first"),
        ({}, {"constraints": ["node.labels.gpu==yes"]}, "constraints not satisfied"),
    ],
)
async def test_an_update_that_finds_no_room_is_blocked(options, changes, reason: str) -> None:
    async with one_node(executor=one_cpu()) as cluster:
        web = await cluster.services.create(
            "web", image="sleeper", replicas=2, reserve_cpu=0.5, **options
        )
        await web.wait_converged(timeout=WAIT_S)
        outcome = await web.update(**changes).wait_converged(timeout=WAIT_S, check=False)
        assert isinstance(outcome, Blocked) and reason in outcome.reason
        assert await web.running(), "the update has not stopped every task"


async def test_a_full_ingress_network_blocks_with_its_subnet() -> None:
    async with one_node() as cluster:
        await (await cluster.networks.get("ingress")).remove()
        await cluster.networks.create("ingress", subnet="192.168.0.0/29", ingress=True)
        web = await cluster.services.create("web", image="sleeper", ports=[80], replicas=4)
        outcome = await web.wait_converged(timeout=WAIT_S, check=False)
        assert isinstance(outcome, Blocked) and "192.168.0.0/29" in outcome.reason
        assert isinstance(await web.scale(3).wait_converged(timeout=WAIT_S), Converged)


async def test_a_paused_node_blocks_a_global_job_and_the_update_of_a_global_service() -> None:
    async with one_node() as cluster:
        agent = await cluster.services.create("agent", image="sleeper", mode="global")
        await agent.wait_converged(timeout=WAIT_S)
        await (await cluster.nodes.get(cluster.node_id)).pause()
        outcome = await agent.update(env_add="A=1").wait_converged(timeout=WAIT_S, check=False)
        assert isinstance(outcome, Blocked) and "node-1 is paused" in outcome.reason
        for mode, expected in (("global", Converged), ("global-job", Blocked)):
            new = await cluster.services.create(mode, image="sleeper", mode=mode)
            assert isinstance(await new.wait_converged(timeout=WAIT_S, check=False), expected)


async def test_a_drained_task_that_is_never_restarted_is_a_failure() -> None:
    async with one_node() as cluster:
        web = await cluster.services.create("web", image="sleeper", restart_condition="none")
        await web.wait_converged(timeout=WAIT_S)
        await (await cluster.nodes.get(cluster.node_id)).drain()
        outcome = await web.wait_converged(timeout=WAIT_S, check=False)
        assert isinstance(outcome, Failed) and "does not replace it" in outcome.reason


async def test_a_service_is_blocked_by_the_one_that_it_starts_after(tmp_path: Path) -> None:
    file = tmp_path / "stack.yml"
    file.write_text(
        "services:\n"
        "  db: {image: sleeper, deploy: {placement: {constraints: [node.labels.disk==ssd]}}}\n"
        "  web: {image: sleeper, depends_on: [db]}\n"
    )
    async with one_node() as cluster:
        await cluster.stacks.deploy("s", file)
        outcome = await (await cluster.services.get("s_web")).wait_converged(
            timeout=WAIT_S, check=False
        )
        assert isinstance(outcome, Blocked)
        assert outcome.reason == "it starts after s_db"


async def test_a_drain_waits_for_a_job_and_reports_a_full_subnet() -> None:
    async with LocalSwarm(managers=1, workers=1, executor=one_cpu) as swarm:
        (cluster,) = swarm.managers
        await cluster.networks.create("small", subnet="192.168.0.0/29")
        web = await cluster.services.create("web", image="sleeper", reserve_cpu=1)
        (task,) = (await web.wait_converged(timeout=WAIT_S)).tasks
        await cluster.services.create("job", image="brief", reserve_cpu=1, mode="replicated-job")
        node = await cluster.nodes.get(task.node_id)
        await node.drain(order="start-first", wait=True, timeout=WAIT_S)
        db = await cluster.services.create("db", image="sleeper", networks=["small"], replicas=3)
        await db.wait_converged(timeout=WAIT_S)
        await web.remove()
        await node.activate()
        other = await cluster.nodes.get((await db.running())[0].node_id)
        with pytest.raises(FailedPrecondition, match="no available addresses"):
            await other.drain(order="start-first", wait=True, timeout=WAIT_S)


async def test_monitoring_covers_the_first_tasks_of_a_service() -> None:
    async with one_node(executor=one_cpu()) as cluster:
        good = await cluster.services.create("good", image="sleeper", update_monitor=0.3)
        assert isinstance(await good.wait_converged(timeout=WAIT_S, monitored=True), Converged)
        # On a busy machine, a crash can take longer than a short period to be reported.
        options = {"update_monitor": WAIT_S, "restart_delay": 0.05}
        bad = await cluster.services.create("bad", image="crashes", **options)
        outcome = await bad.wait_converged(timeout=WAIT_S, monitored=True, check=False)
        assert (
            isinstance(outcome, Failed)
            and "RuntimeError (failed 3 times in a row)" in outcome.reason
        )


async def test_a_crash_is_noticed_before_the_monitor_period_ends() -> None:
    is_watched = trio.Event()

    async def crashes_when_watched(task) -> None:
        await is_watched.wait()
        raise RuntimeError("bad configuration")

    async def crash_later() -> None:
        await trio.sleep(0.1)
        is_watched.set()

    executor = CallableExecutor({"crashes": crashes_when_watched}, own_thread=False)
    async with one_node(executor=executor) as cluster, trio.open_nursery() as nursery:
        options = {"update_monitor": "1h", "restart_delay": 0.05}
        bad = await cluster.services.create("bad", image="crashes", **options)
        await bad.wait_converged(timeout=WAIT_S)
        nursery.start_soon(crash_later)
        with trio.fail_after(WAIT_S):
            assert isinstance(await bad.wait_converged(monitored=True, check=False), Failed)


@pytest.mark.long
@pytest.mark.parametrize("wait", ["service", "drain", "events", "logs"])
async def test_a_wait_ends_when_its_manager_is_demoted(wait: str) -> None:
    async def stop_slowly(task) -> None:
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(9)

    async with LocalSwarm(3, 1, images={"slow": stop_slowly}, virtual_time=True, seed=1) as swarm:
        leader = await swarm.leader()
        follower = next(one for one in swarm.managers if one is not leader)
        service = await follower.services.create("slow", image="slow", replicas=4)
        await service.wait_converged()

        async def demote() -> None:
            await trio.sleep(1)
            await (await leader.nodes.get(follower.node_id)).demote()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(demote)
            with pytest.raises(FailedPrecondition, match="not a swarm manager"), trio.fail_after(8):
                if wait == "service":
                    await service.update(env={"VERSION": "2"})
                    await service.wait_converged()
                elif wait == "drain":
                    await (await follower.nodes.get(swarm.workers[0].node_id)).drain(wait=True)
                else:
                    stream = follower.events() if wait == "events" else service.logs(follow=True)
                    async for _ in stream:
                        pass
