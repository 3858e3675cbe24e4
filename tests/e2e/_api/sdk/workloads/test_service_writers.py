"""Who wins when a controller, a rollback, a rotation, an autoscaler and a user change a service."""

import runpy
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
import trio

from pyswarm import AlreadyExists, FailedPrecondition, NotFound
from pyswarm.testing import LocalSwarm

pytestmark = pytest.mark.long


@dataclass
class App:
    image: str = "good"


async def good(task):
    if b"bad" not in task.secrets.values():
        await trio.sleep_forever()
    return 1


async def bad(task):
    return 1


@asynccontextmanager
async def one_node():
    images = {"good": good, "better": good, "bad": bad}
    async with LocalSwarm(1, 0, images=images, virtual_time=True, heartbeat_period=30) as swarm:
        yield swarm, await swarm.leader()


async def spec_of(cluster, name="web"):
    return (await cluster.services.get(name)).spec


async def secrets_of(cluster, name="web"):
    container = (await spec_of(cluster, name)).task.container
    return {one.target or one.secret_name: one.secret_name for one in container.secrets}


async def deploy(app, cluster):
    await cluster.services.apply("web", image=app.spec.image, update_failure_action="rollback")


async def test_a_spec_that_was_rolled_back_is_retried_with_back_off():
    async with one_node() as (swarm, cluster), cluster.controller(App, deploy, ttl=60):
        app = await cluster.objects(App).create("web", App())
        await swarm.advance(10)
        await app.update(App("bad"))
        await swarm.advance("5m")
        await app.refresh()
        web = await cluster.services.get("web")
        assert 3 <= web.value.rolled_back.count <= 6
        assert "was rolled back" in app.error
        await cluster.services.apply("web", image="bad")  # a user is never held back
        await app.update(App("better"))
        await swarm.advance(10)
        await app.refresh()
        assert (app.error, (await spec_of(cluster)).task.container.image) == ("", "better")


async def test_a_manual_rollback_holds_a_controller_back_too():
    async with one_node() as (swarm, cluster), cluster.controller(App, deploy):
        app = await cluster.objects(App).create("web", App())
        await swarm.advance(10)
        await app.update(App("better"))
        await swarm.advance(10)
        await (await cluster.services.get("web")).rollback()
        await swarm.advance(5)
        assert (await spec_of(cluster)).task.container.image == "good"
        await swarm.advance(30)
        assert (await spec_of(cluster)).task.container.image == "better"


async def by_apply(app, cluster):
    with suppress(AlreadyExists):
        await cluster.secrets.create("key", "first")
    await cluster.services.apply("web", image="good", secrets=["key"])


async def by_update(app, cluster):
    try:
        key = await cluster.secrets.get("key")
    except NotFound:
        key = await cluster.secrets.create("key", "first")
    secrets = [{"source": key.name, "target": "key"}]
    if not (found := await cluster.services.list(name="web")):
        await cluster.services.create("web", image="good", secrets=secrets)
    elif app.status.get("key") != key.id:
        await found[0].update(secrets=secrets)
    return {"key": key.id}


@pytest.mark.parametrize("remove_old", [True, False])
@pytest.mark.parametrize("reconcile", [by_apply, by_update])
async def test_a_rotation_lasts_under_a_controller_and_keeps_the_owner(reconcile, remove_old):
    async with one_node() as (swarm, cluster), cluster.controller(App, reconcile):
        app = await cluster.objects(App).create("web", App())
        await swarm.advance(5)
        for number in 2, 3:
            new = await cluster.secrets.rotate("key", str(number), remove_old=remove_old)
            await swarm.advance(10)
            assert await secrets_of(cluster) == {"key": f"key_v{number}"}
            assert new.owner == app.id
        await app.refresh()
        assert not app.error
        await app.remove()
        await swarm.advance(1)
        assert await cluster.secrets.list() == []


async def test_a_rotation_does_not_restart_a_spec_that_was_rolled_back():
    async def reconcile(app, cluster):
        options = {"secrets": ["key"], "replicas": 3, "update_failure_action": "rollback"}
        await cluster.services.apply("web", image=app.spec.image, update_delay=4, **options)

    async with one_node() as (swarm, cluster), cluster.controller(App, reconcile):
        await cluster.secrets.create("key", "first")
        app = await cluster.objects(App).create("web", App())
        await swarm.advance(10)
        await app.update(App("bad"))
        await swarm.advance(7)
        await cluster.secrets.rotate("key", "second")
        await swarm.advance(20)
        assert await secrets_of(cluster) == {"key": "key_v2"}
        assert (await cluster.services.get("web")).value.rolled_back.count == 2


async def test_the_old_name_leads_to_the_version_that_works():
    async with one_node() as (swarm, cluster):
        await cluster.secrets.create("key", "first")
        options = {"image": "good", "secrets": ["key"], "update_failure_action": "rollback"}
        await cluster.services.apply("web", **options)
        await swarm.advance(5)
        await cluster.secrets.rotate("key", "second")
        with pytest.raises(FailedPrecondition):
            await cluster.secrets.rotate("key", "bad")
        await swarm.advance(10)
        await cluster.services.apply("web", **options)
        await cluster.services.create("created", **options)
        async with cluster.transaction() as tx:
            tx.services.create("committed", **options)
        for name in "web", "created", "committed":
            assert await secrets_of(cluster, name) == {"key": "key_v2"}
        await swarm.advance(5)
        await cluster.secrets.rotate("key", "fourth")
        assert await secrets_of(cluster) == {"key": "key_v4"}


STACK = """
services:
  web: {{image: {image}, secrets: [key, shared], deploy: {deploy}}}
secrets:
  key: {{file: key.txt}}
  shared: {{external: true}}
"""


async def deploy_stack(cluster, folder, key="first", image="good", deploy="{}"):
    (folder / "key.txt").write_text(key)
    (folder / "stack.yml").write_text(STACK.format(image=image, deploy=deploy))
    return await cluster.stacks.deploy("shop", folder / "stack.yml")


async def test_a_rotation_lasts_until_the_files_of_a_stack_change(tmp_path):
    async with one_node() as (swarm, cluster):
        await cluster.secrets.create("shared", "first")
        await deploy_stack(cluster, tmp_path)
        await swarm.advance(5)
        for name in "shop_key", "shop_key", "shared":
            await cluster.secrets.rotate(name, str(cluster.now()))
        before = await spec_of(cluster, "shop_web")
        stack = await deploy_stack(cluster, tmp_path)
        assert await spec_of(cluster, "shop_web") == before
        assert "keeps its rotated version shop_key_v3" in stack.warnings[0]
        await deploy_stack(cluster, tmp_path, key="edited")
        assert await secrets_of(cluster, "shop_web") == {
            "key": "shop_key_v4",
            "shared": "shared_v2",
        }


async def test_files_that_have_caught_up_with_a_rotation_can_return_to_the_old_content(tmp_path):
    async with one_node() as (swarm, cluster):
        await cluster.secrets.create("shared", "first")
        await deploy_stack(cluster, tmp_path, key="A")
        await swarm.advance(5)
        await cluster.secrets.rotate("shop_key", "B")
        before = await spec_of(cluster, "shop_web")
        await deploy_stack(cluster, tmp_path, key="B")
        assert await spec_of(cluster, "shop_web") == before
        assert not (await deploy_stack(cluster, tmp_path, key="A")).warnings
        assert (await secrets_of(cluster, "shop_web"))["key"] != "shop_key_v2"


async def test_deployments_keep_autoscaled_replicas_unless_they_name_a_number(tmp_path):
    async with one_node() as (swarm, cluster):

        async def replicas(name):
            return (await spec_of(cluster, name)).mode.replicas

        await cluster.secrets.create("shared", "first")
        stack = await deploy_stack(cluster, tmp_path)
        await deploy_stack(cluster, tmp_path, image="better")
        async with cluster.autoscale("shop_web", lambda load: 4, max=9):
            await swarm.advance(20)
        await stack.rollback()
        await deploy_stack(cluster, tmp_path, image="better")
        assert await replicas("shop_web") == 4
        await deploy_stack(cluster, tmp_path, deploy="{replicas: 1}")
        assert await replicas("shop_web") == 1

        for name in "web", "plain":
            await cluster.services.apply(name, image="good", replicas=3)
        async with cluster.autoscale("web", lambda load: None, max=9):
            for name in "web", "plain":
                await cluster.services.apply(name, image="better")
            assert (await replicas("web"), await replicas("plain")) == (3, 1)
            await cluster.services.apply("web", image="better", replicas=1)
            assert await replicas("web") == 1


async def test_an_autoscaler_reports_a_change_that_is_in_flight_when_its_block_ends():
    async with LocalSwarm(3, 0, images={"good": good}, virtual_time=True) as swarm:
        cluster, decided = await swarm.leader(), trio.Event()

        async def rule(load):
            decided.set()
            return 4, "busy"

        await cluster.services.create("web", image="good")
        async with cluster.autoscale("web", rule, max=9) as scaler:
            await decided.wait()
            await trio.sleep(1e-6)  # less than a commit takes
        assert scaler.last == "scaled from 1 to 4 replicas: busy"
        assert (await spec_of(cluster)).mode.replicas == 4


async def test_new_ports_replace_a_task_that_meets_the_new_constraints():
    async with one_node() as (swarm, cluster):
        web = await cluster.services.create("web", image="good", ports=["18080:80@host"])
        await swarm.advance(10)
        await web.update(ports=["19090:80@host"], constraints=["node.labels.a!=b"])
        (task,) = (await web.wait_converged(timeout=60)).tasks
        assert [port.published_port for port in task.endpoint.ports] == [19090]


async def test_rolling_back_a_forced_update_does_not_run_a_scheduled_job():
    async with one_node() as (_, cluster):
        job = await cluster.services.create("report", image="good", schedule="@yearly")
        before = job.job_status.iteration
        for runs in (1, 2):
            await job.update(force=True)
            for _ in range(3):  # every second rollback restores the forced spec
                await job.rollback()
                assert job.job_status.iteration == before + runs


async def test_the_example_operator_tells_passwords_with_one_prefix_apart():
    example = runpy.run_path(str(Path(__file__).parents[5] / "examples" / "database_operator.py"))
    async with one_node() as (_, cluster):
        await cluster.secrets.create("db-orders-password-policy", "other")
        db = await cluster.objects(example["Database"]).create("orders", example["Database"]("16"))
        for _ in range(2):
            await example["reconcile"](db, cluster)
        assert list(await secrets_of(cluster, "db-orders")) == ["db-orders-password"]
