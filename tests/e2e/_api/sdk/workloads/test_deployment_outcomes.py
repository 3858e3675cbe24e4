"""Ordered deployments, failed rotations, and what a failed deployment reports."""

import json
from contextlib import asynccontextmanager

import pytest
import trio

from pyswarm import (
    AlreadyExists,
    Converged,
    Failed,
    FailedPrecondition,
    InvalidArgument,
    NotConverged,
)
from pyswarm._runtime import bootstrap
from pyswarm.compose import load_stack
from pyswarm.model.formats import fits
from pyswarm.model.requests import UpdateService
from pyswarm.testing import LocalSwarm


@asynccontextmanager
async def running(managers=1):
    """Yield a swarm, its leader, and a list of what its tasks have done."""
    done = []

    async def migrate(task):
        await trio.sleep(5)
        if task.env["V"] == "bad":
            raise RuntimeError("no such table")
        done.append(f"migrated {task.env['V']}")

    async def app(task):
        if task.env["V"] == "bad":
            raise RuntimeError("no such setting")
        done.append(f"app {task.env['V']}")
        await trio.sleep_forever()

    async def proxy(task):
        files = {**task.secrets, **task.configs}
        done.append(b"".join(files.values()))
        await trio.sleep(float(task.env.get("DELAY", 0)))
        if b"bad" in files.values():
            raise RuntimeError("no such key")
        await trio.sleep_forever()

    images = {"migrate": migrate, "app": app, "proxy": proxy}
    async with LocalSwarm(managers, 0, images=images, virtual_time=True, seed=1) as swarm:
        yield swarm, await swarm.leader(), done


async def deploy(cluster, migrate, app, front=None, ordered=True):
    def service(image, version, **conditions):
        return {
            "image": "missing" if version == "missing" else image,
            "environment": {"V": version},
            "depends_on": {name: {"condition": f"service_{c}"} for name, c in conditions.items()},
        }

    services = {
        "migrate": service("migrate", migrate),
        "app": service("app", app, migrate="completed_successfully"),
        **({"front": service("app", front, app="started")} if front else {}),
    }
    services["app"]["deploy"] = {"update_config": {"failure_action": "rollback"}}
    data = json.dumps({"services": services}).encode()
    stack = load_stack("shop", ["/shop.yml"], env={}, read=lambda _: data)
    return await cluster.stacks.deploy("shop", stack, ordered=ordered)


async def converge(cluster, *versions, **options):
    return await (await deploy(cluster, *versions, **options)).wait_converged(check=True)


@pytest.mark.parametrize("ordered", [True, False])
async def test_only_an_ordered_update_waits_for_its_migration(ordered):
    async with running() as (_, cluster, done):
        await converge(cluster, "1", "1")
        await converge(cluster, "2", "2", ordered=ordered)
        assert done[2:] == ["migrated 2", "app 2"][:: 1 if ordered else -1]


@pytest.mark.long
async def test_the_order_survives_the_leader_and_includes_new_services():
    async with running(managers=3) as (swarm, cluster, done):
        await converge(cluster, "1", "1")
        await deploy(cluster, "2", "2", "front")
        await swarm.crash(cluster)
        await swarm.advance(120)
        assert done.index("migrated 2") < done.index("app 2") < done.index("app front")


@pytest.mark.parametrize("way_out", ["fix", "resume", "rollback"])
async def test_a_failed_migration_keeps_the_old_application_through_other_changes(way_out):
    async with running() as (swarm, cluster, done):
        await converge(cluster, "1", "1")
        with pytest.raises(NotConverged, match=r"(?s)no such table.*shop_app blocked") as caught:
            await converge(cluster, "bad", "2")
        assert len(caught.value.outcome.problems) == 2
        app = await cluster.services.get("shop_app")
        await app.scale(2)
        if way_out != "rollback":
            await app.update(env_add={"OTHER": "1"})
        await swarm.advance(5)
        assert done == ["migrated 1", "app 1", "app 1"]

        await (deploy(cluster, "2", "2") if way_out == "fix" else getattr(app, way_out)())
        await app.refresh()
        await app.wait_converged(timeout=60, check=True)
        assert done[-1] == ("app 1" if way_out == "rollback" else "app 2")


@pytest.mark.parametrize("way_out", ["deploy", pytest.param("resume", marks=pytest.mark.long)])
async def test_removing_a_failed_migration_does_not_start_the_update(way_out):
    async with running() as (swarm, cluster, done):
        await converge(cluster, "1", "1")
        stack = await deploy(cluster, "bad", "2")
        await swarm.advance(6)
        await (await cluster.services.get("shop_migrate")).remove()
        await swarm.advance(2)
        assert done == ["migrated 1", "app 1"]
        with pytest.raises(NotConverged, match="job that was removed"):
            await stack.wait_converged(timeout=60, check=True)

        app = await cluster.services.get("shop_app")
        await (deploy(cluster, "2", "2") if way_out == "deploy" else app.resume())
        await stack.wait_converged(timeout=60, check=True)
        assert done[2:] == (["migrated 2", "app 2"] if way_out == "deploy" else ["app 2"])


@pytest.mark.long
async def test_a_stack_is_rolled_back_after_a_failed_migration():
    async with running() as (_, cluster, done):
        await converge(cluster, "1", "1")
        stack = await deploy(cluster, "bad", "2")
        assert not (await stack.wait_converged(timeout=600)).is_converged
        await stack.rollback()
        await stack.wait_converged(timeout=60, check=True)
        assert done == ["migrated 1", "app 1", "migrated 1"]


@pytest.mark.long
@pytest.mark.parametrize("change", ["scale", "update", "autoscale"])
async def test_a_change_that_keeps_the_previous_spec_does_not_split_a_rollback(change):
    async with running() as (swarm, cluster, _):
        await converge(cluster, "1", "1")
        stack = await deploy(cluster, "2" if change == "autoscale" else "bad", "2")
        await swarm.advance(8)
        app = await cluster.services.get("shop_app")
        if change == "autoscale":
            async with cluster.autoscale("shop_app", lambda _: 2, max=2, every=1):
                await swarm.advance(40)
            assert len(await app.running()) == 2
        else:
            await (app.scale(2) if change == "scale" else app.update(env_add={"OTHER": "1"}))
        await stack.rollback()
        await stack.wait_converged(timeout=60, check=True)
        assert {one.spec.task.container.env for one in await cluster.services.list()} == {("V=1",)}


@pytest.mark.parametrize("fixed", ["1", pytest.param("2", marks=pytest.mark.long)])
async def test_a_rolled_back_dependency_says_why_and_holds_its_dependents(fixed):
    async with running() as (swarm, cluster, done):
        await converge(cluster, "1", "1", "front 1")
        stack = await deploy(cluster, "1", "missing", "front 2")
        await swarm.advance(20)
        outcome = await stack.wait_converged(timeout=60)
        assert "missing" in outcome.problems[0].reason
        assert "its update was rolled back" in str(outcome) and "app front 2" not in done
        app = await cluster.services.get("shop_app")
        for replicas in (2, 1):
            await app.scale(replicas).wait_converged(check=True)
        await swarm.advance(2)
        assert "app front 2" not in done
        await converge(cluster, "1", fixed, "front 2")
        assert done[-1] == "app front 2"


@pytest.mark.long
@pytest.mark.parametrize("versions", [("bad", "1"), ("1", "bad")])
async def test_a_stack_does_not_wait_for_ever_on_crashing_tasks(versions):
    async with running() as (_, cluster, _):
        with trio.fail_after(300), pytest.raises(NotConverged, match="no such"):
            await converge(cluster, *versions, ordered=False)


async def test_a_service_cannot_wait_for_one_that_waits_for_it():
    async with running() as (_, cluster, _):
        await converge(cluster, "1", "1")
        await deploy(cluster, "bad", "2")
        job = (await cluster.services.get("shop_migrate")).value
        request = UpdateService(job.id, job.version, job.spec, after=(("shop_app", "started"),))
        with trio.fail_after(10), pytest.raises(FailedPrecondition, match="waiting for it"):
            await cluster._store_backend.request(request)


async def test_check_raises_with_the_outcome_of_a_rolled_back_service():
    async with running() as (_, cluster, _):
        app = await cluster.services.create(
            "app", image="app", env={"V": "1"}, update_failure_action="rollback"
        )
        assert isinstance(await app.wait_converged(check=True), Converged)
        with pytest.raises(NotConverged, match="no such setting") as caught:
            await app.update(env={"V": "bad"}).wait_converged(monitored=True, check=True)
        outcome = caught.value.outcome
        assert isinstance(outcome, Failed) and outcome.tasks[0].err in caught.value.reason


async def with_pair(cluster, kind="secrets", delay=0):
    payloads = getattr(cluster, kind)
    for name in ("key", "crt"):
        await payloads.create(name, "1")
    options = {kind: ["key", "crt"], "env": {"DELAY": str(delay)}}
    proxy = await cluster.services.create("proxy", image="proxy", **options)
    await proxy.wait_converged(check=True)
    return payloads, proxy


async def names(payloads):
    return sorted(one.name for one in await payloads.list())


@pytest.mark.parametrize("kind", ["secrets", "configs"])
async def test_rotating_together_is_one_update_and_keeps_nothing_once_that_is_complete(kind):
    async with running() as (swarm, cluster, done):
        payloads, proxy = await with_pair(cluster, kind)
        new = await payloads.rotate_together({"key": "2", "crt": "2"}, timeout=0.5)
        assert await names(payloads) == [new["crt"].name, new["key"].name] == ["crt_v2", "key_v2"]
        assert done == [b"11", b"22"]
        await swarm.advance(35)
        with pytest.raises(InvalidArgument, match="not found"):
            await proxy.rollback()


@pytest.mark.parametrize("wrong", [{}, ["key"], {"key": "2", "KEY": "3"}, {"key": "2", "crt": ""}])
async def test_a_refused_rotation_leaves_nothing_behind(wrong):
    async with running() as (_, cluster, _):
        payloads, _ = await with_pair(cluster)
        with pytest.raises(InvalidArgument):
            await payloads.rotate_together(wrong)
        assert await names(payloads) == ["crt", "key"]


async def test_the_first_new_version_is_removed_if_the_second_is_refused(monkeypatch):
    async with running() as (_, cluster, _):
        payloads, _ = await with_pair(cluster)
        request = cluster._store_backend.request

        async def after_a_rival(body):
            if getattr(body, "replaces", ()) and body.spec.name == "crt_v2":
                await payloads.create("crt_v2", "rival")
            return await request(body)

        monkeypatch.setattr(cluster._store_backend, "request", after_a_rival)
        with pytest.raises(AlreadyExists):
            await payloads.rotate_together({"key": "2", "crt": "2"})
        assert await names(payloads) == ["crt", "crt_v2", "key"]


async def test_a_rotation_fails_with_the_output_of_a_task_that_exits_at_once():
    async with running() as (_, cluster, _):
        payloads, _ = await with_pair(cluster, delay=0.5)
        with pytest.raises(FailedPrecondition, match="no such key"):
            await payloads.rotate("key", "bad")
        assert "key" in await names(payloads)


@pytest.mark.parametrize(("kind", "after"), [("secrets", 40), ("configs", 40), ("secrets", 1)])
async def test_a_rotation_can_be_rolled_back_after_it_has_returned(kind, after):
    async with running() as (swarm, cluster, done):
        payloads, proxy = await with_pair(cluster, kind, delay=20)
        await payloads.rotate("key", "bad")
        assert "key" not in await names(payloads)
        await swarm.advance(after)
        assert ("key" in await names(payloads)) == (after > 20)
        await proxy.rollback()
        await proxy.wait_converged(timeout=60, check=True)
        assert done[-1] == b"11"


async def test_an_update_that_is_not_the_rotation_s_does_not_keep_the_old_version():
    async with running() as (_, cluster, _):
        payloads, proxy = await with_pair(cluster)
        outcome = await proxy.update(secret_rm=["key"], image="missing").wait_converged()
        assert isinstance(outcome, Failed)
        await payloads.rotate("key", "2")
        assert await names(payloads) == ["crt", "key_v2"]


@pytest.mark.long
async def test_a_new_leader_brings_the_old_version_back():
    async with running(managers=3) as (swarm, cluster, _):
        await (await cluster.nodes.get(cluster.node_id)).drain()
        payloads, _ = await with_pair(cluster, delay=15)
        await payloads.rotate("key", "bad")
        await swarm.crash(cluster)
        await swarm.advance(25)
        assert "key" in await names((await swarm.leader()).secrets)


async def test_events_do_not_carry_the_payload_of_a_removed_version():
    async with running() as (_, cluster, _), trio.open_nursery() as nursery:
        payloads, _ = await with_pair(cluster)
        nursery.start_soon(payloads.rotate, "key", "2")
        with trio.fail_after(10):
            async for event in cluster.events():
                if event.kind == "resource":
                    assert event.new.spec.payload == b""
                    break


async def test_only_an_ordered_deployment_moves_a_swarm_from_format_8(monkeypatch):
    monkeypatch.setattr(bootstrap, "FORMAT", 8)
    async with running() as (_, cluster, _):
        store = cluster._store_backend.store
        payloads, _ = await with_pair(cluster)
        await payloads.rotate_together({"key": "2", "crt": "2"})
        assert not list(store.all("resource"))
        for version in "12":
            await deploy(cluster, version, version, ordered=False)
        assert store.swarm.format == 8
        assert all(fits(one, 8) for one in (*store.services(), *store.tasks()))
        await deploy(cluster, "3", "3")
        assert store.swarm.format > 8
