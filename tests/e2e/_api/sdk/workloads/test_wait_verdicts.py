"""A wait raises unless its service has converged, and trusts a task only after it has run."""

import json
from contextlib import asynccontextmanager

import attrs
import pytest
import trio

from pyswarm import Blocked, CallableExecutor, Converged, Failed, NotConverged
from pyswarm.compose import load_stack
from pyswarm.errors import DeadlineExceeded
from pyswarm.testing import LocalSwarm


async def steady(task):
    await trio.sleep_forever()


async def crashes(task):
    await trio.sleep(0.2)
    raise KeyError("DATABASE_URL")


async def exits(task):
    await trio.sleep(0.2)


@asynccontextmanager
async def manager():
    images = {"steady": steady, "crashes": crashes, "exits": exits}

    def executor(name):
        return CallableExecutor(images, checks={"exits": exits}, own_thread=False)

    async with LocalSwarm(1, 0, executor=executor, virtual_time=True, seed=1) as swarm:
        yield await swarm.leader()


async def deploy(cluster, **service):
    file = json.dumps({"services": {"app": service}}).encode()
    stack = load_stack("shop", ["/shop.yml"], env={}, read=lambda _: file)
    return await cluster.stacks.deploy("shop", stack)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"mode": "replicated-job", "restart_condition": "none"}, Failed),
        ({"constraints": ["node.labels.disk==ssd"]}, Blocked),
    ],
)
async def test_a_wait_raises_the_outcome_that_it_returns_without_check(options, expected):
    async with manager() as cluster:
        service = await cluster.services.create("app", image="crashes", **options)
        with pytest.raises(NotConverged) as caught:
            await service.wait_converged()
        outcome = await service.wait_converged(check=False)
        assert isinstance(outcome, expected) and outcome == caught.value.outcome
        assert await service.outcome()


async def test_a_wait_for_a_stack_or_after_a_change_raises_too():
    async with manager() as cluster:
        stack = await deploy(cluster, image="missing")
        with pytest.raises(NotConverged, match="shop_app failed"):
            await stack.wait_converged()
        assert not (await stack.wait_converged(check=False)).is_converged
        web = await cluster.services.create("web", image="steady")
        with pytest.raises(NotConverged, match="web failed"):
            await web.update(image="crashes").wait_converged()


@pytest.mark.parametrize("history", [1, 5])
@pytest.mark.parametrize("image", ["crashes", "exits"])
async def test_a_program_that_ends_at_its_start_fails_the_wait(image, history):
    async with manager() as cluster:
        await cluster.update(task_history_retention_limit=history)
        service = await cluster.services.create("app", image=image)
        with trio.fail_after(120), pytest.raises(NotConverged):
            await service.wait_converged()


@pytest.mark.parametrize("monitored", [False, True])
async def test_a_timeout_does_not_shorten_the_minimum_uptime(monitored):
    async with manager() as cluster:
        service = await cluster.services.create("app", image="crashes")
        with pytest.raises(DeadlineExceeded, match="only just started"):
            await service.wait_converged(timeout=0.15, monitored=monitored)
        stack = await deploy(cluster, image="crashes")
        with pytest.raises(DeadlineExceeded, match=r"shop_app.*only just started"):
            await stack.wait_converged(timeout=0.15, monitored=monitored)


async def test_a_task_that_has_passed_the_check_of_its_image_counts_at_once():
    class Checking(CallableExecutor):
        async def start(self, task_id, /):
            return attrs.evolve(await super().start(task_id), has_passed_check=True)

    def executor(name):
        return Checking({"steady": steady}, own_thread=False)

    async with LocalSwarm(1, 1, executor=executor, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        service = await cluster.services.create("app", image="steady", replicas=2)
        assert len((await service.wait_converged(timeout=0.5)).tasks) == 2


async def test_only_a_task_without_a_health_check_must_run_for_a_second():
    async with manager() as cluster:
        plain = await cluster.services.create("plain", image="steady")
        await trio.sleep(0.5)
        assert await plain.outcome() is None
        (task,) = (await plain.wait_converged()).tasks
        assert cluster.now() - task.running_at == pytest.approx(1, abs=0.1)
        assert isinstance(await plain.outcome(), Converged)

        check = {"test": ["CMD", "exits"], "interval": "1s"}
        checked = await cluster.services.create("checked", image="steady", healthcheck=check)
        (task,) = (await checked.wait_converged()).tasks
        assert cluster.now() - task.running_at < 0.1
        stack = await deploy(cluster, image="steady", healthcheck=check)
        (outcome,) = (await stack.wait_converged()).outcomes
        assert cluster.now() - outcome.tasks[0].running_at < 0.1
