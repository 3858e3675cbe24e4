"""A failed update or migration holds back what follows it, until somebody deals with it."""

import json
from contextlib import asynccontextmanager

import pytest
import trio

from pyswarm import NotConverged
from pyswarm.compose import load_stack
from pyswarm.errors import FailedPrecondition
from pyswarm.model import UpdateState
from pyswarm.testing import LocalSwarm

COMPLETED = {"migrate": {"condition": "service_completed_successfully"}}


async def web(task):
    if task.env["V"] == "bad":
        raise RuntimeError("this release cannot start")
    await trio.sleep_forever()


async def migrate(task):
    await trio.sleep(5)
    if task.env["V"] == "2":
        raise RuntimeError("the column cannot be added")


@asynccontextmanager
async def manager():
    images = {"web": web, "migrate": migrate}
    async with LocalSwarm(1, 0, images=images, virtual_time=True, seed=1) as swarm:
        yield await swarm.leader()


async def releases(cluster, name):
    return [task.spec.container.env[0][2:] for task in await cluster.tasks.running(service=name)]


async def deploy(cluster, services, method="deploy", **sections):
    file = json.dumps({"services": services, **sections}).encode()
    stack = load_stack("shop", ["/shop.yml"], env={}, read={"/shop.yml": file}.__getitem__)
    return await getattr(cluster.stacks, method)("shop", stack)


async def paused_service(cluster):
    service = await cluster.services.create("web", image="web", env={"V": "1"}, replicas=4)
    await service.wait_converged()
    with pytest.raises(NotConverged):
        await service.update(env={"V": "bad"}).wait_converged()
    return service


async def test_a_failed_update_stays_paused_and_keeps_the_spec_to_roll_back_to():
    async with manager() as cluster:
        service = await paused_service(cluster)
        for change in ({"replicas": 6}, {"label_add": {"a": "b"}}, {"update_delay": 1}, {}):
            await service.update(**change)
            await trio.sleep(8)
        for replicas in (5, 5):
            await service.scale(replicas)
            await trio.sleep(8)
        assert (await service.refresh()).update_status.state is UpdateState.PAUSED
        assert await releases(cluster, "web") == 3 * ["1"]
        await service.rollback().wait_converged()
        assert await releases(cluster, "web") == 5 * ["1"]


async def test_a_placement_that_moves_no_task_leaves_a_failed_update_paused():
    async with manager() as cluster:
        service = await paused_service(cluster)
        for change in {"constraint_add": ["node.labels.a!=b"]}, {"max_replicas_per_node": 9}:
            await service.update(**change)
            await trio.sleep(8)
        assert await releases(cluster, "web") == 3 * ["1"]
        await service.rollback().wait_converged()
        assert await releases(cluster, "web") == 4 * ["1"]


async def test_a_global_service_may_await_nodes_but_no_update_takes_it_off_all_of_them():
    async with manager() as cluster:
        options = {"image": "web", "env": {"V": "1"}, "mode": "global"}
        unused = await cluster.services.create("gpu", constraints=["node.labels.a==b"], **options)
        await unused.update(env={"V": "2"}).wait_converged()
        service = await cluster.services.create("web", **options)
        await service.wait_converged()
        with pytest.raises(NotConverged, match="constraint"):
            await service.update(constraint_add=["node.labels.typo==1"]).wait_converged()
        await service.rollback().wait_converged()


async def test_a_failed_update_can_still_be_resumed_or_corrected():
    async with manager() as cluster:
        service = await paused_service(cluster)
        await service.scale(5)
        await service.resume()
        await trio.sleep(8)
        assert len(await releases(cluster, "web")) < 3
        await service.update(env={"V": "2"}).wait_converged()
        assert await releases(cluster, "web") == 5 * ["2"]


async def test_scaling_a_stack_does_not_resume_its_failed_update():
    async with manager() as cluster:
        for release, replicas in (("1", 3), ("bad", 3), ("bad", 4)):
            app = {"image": "web", "environment": {"V": release}, "deploy": {"replicas": replicas}}
            await deploy(cluster, {"app": app})
            await trio.sleep(8)
        assert await releases(cluster, "shop_app") == 2 * ["1"]


def shop(release, depends_on):
    variables = {"environment": {"V": release}}
    job = {"mode": "replicated-job", "restart_policy": {"condition": "none"}}
    return {
        "migrate": {"image": "migrate", "deploy": job, **variables},
        "app": {"image": "web", "depends_on": depends_on, **variables},
    }


@pytest.mark.parametrize("depends_on", [COMPLETED, ["migrate"]])
async def test_an_update_waits_for_the_job_that_its_service_awaits(depends_on):
    async with manager() as cluster:
        await (await deploy(cluster, shop("1", depends_on))).wait_converged()
        changes = (await deploy(cluster, shop("2", depends_on), "diff")).changes
        assert [change.name for change in changes] == ["shop_migrate", "shop_app"]
        with pytest.raises(NotConverged, match="shop_app blocked"):
            await (await deploy(cluster, shop("2", depends_on))).wait_converged()
        assert await releases(cluster, "shop_app") == ["1"]
        await (await deploy(cluster, shop("3", depends_on))).wait_converged()
        assert await releases(cluster, "shop_app") == ["3"]
        assert not await deploy(cluster, shop("3", depends_on), "diff")


async def test_removing_the_condition_lets_an_update_pass_a_failed_job():
    async with manager() as cluster:
        for release, depends_on in (("1", COMPLETED), ("2", COMPLETED), ("2", [])):
            await deploy(cluster, shop(release, depends_on))
            await trio.sleep(10)
        assert await releases(cluster, "shop_app") == ["2"]


async def test_other_conditions_do_not_delay_an_update():
    async with manager() as cluster:
        for db, app in (("1", "1"), ("bad", "2")):
            services = shop("1", {**COMPLETED, "db": {"condition": "service_started"}})
            services["db"] = {"image": "web", "environment": {"V": db}}
            services["app"]["environment"] = {"V": app}
            await deploy(cluster, services)
            await trio.sleep(10)
        assert await releases(cluster, "shop_app") == ["2"]


@pytest.mark.parametrize(
    ("word", "settings"),
    [("encrypted", {"driver_opts": {"encrypted": ""}}), ("internal", {"internal": True})],
)
async def test_a_protection_that_an_existing_network_lacks_is_refused(word, settings):
    async with manager() as cluster:
        services = {"app": {"image": "web", "networks": ["back"], "deploy": {"replicas": 0}}}
        await deploy(cluster, services, networks={"back": {}})
        changes = await deploy(cluster, services, "diff", networks={"back": settings})
        assert f"is not {word}, so a deployment is refused" in changes.warnings[0]
        with pytest.raises(FailedPrecondition, match=f"shop_back already exists.*not {word}"):
            await deploy(cluster, services, networks={"back": settings})
        for _ in range(2):
            await deploy(cluster, services, networks={"back": {**settings, "name": "safe"}})
