"""Successive deployments of a stack, compared with those of the docker CLI.

``deployments.jsonl`` has the requests that the CLI 28.2 sent for each of the ``steps``. We arrive
at the same services, with two differences: an unchanged service is not written, and a changed
config becomes a new version where the CLI fails.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from pyswarm import Cluster
from pyswarm._core.docker_api.convert import show_service_spec
from pyswarm.errors import FailedPrecondition, NotFound, Unimplemented
from support.stack_form import differences, normal
from support.swarms import one_node

FOLDER = Path(__file__).parents[4] / "golden" / "stacks"
LINES = (FOLDER / "deployments.jsonl").read_text(encoding="utf-8").splitlines()
CASES = {case["name"]: case for case in map(json.loads, LINES)}
AGAIN = [name for name, case in CASES.items() if case["kind"] == "again"]
NAMES = {
    "again-config-changed": (["shop_web"], ["shop_site", "shop_site_v2"]),
    "again-config-renamed": (["shop_web"], ["site_v1", "site_v2"]),
    "again-new-image-and-pruned": (["shop_new", "shop_web"], []),
    "again-nothing-changed": ([], []),
}
"""The services that the second deployment writes, and the configs that there are then: those of a
previous spec stay."""


async def deploy(cluster: Cluster, case: str, step: dict[str, Any]) -> None:
    files = [FOLDER / case / file for file in step["files"]]
    await cluster.stacks.deploy(
        "shop", files, env={}, prune=step.get("prune", False), resolve_image="never"
    )


async def present(cluster: Cluster) -> dict[str, Any]:
    """The services as the Engine API has them, by name."""
    networks = {one.id: one.name for one in await cluster.networks.list()}
    found = {}
    for service in await cluster.services.list():
        text = json.dumps(show_service_spec(service.spec))
        for id, name in networks.items():
            text = text.replace(id, name)
        found[service.name] = json.loads(text)
    return found


def wanted(step: dict[str, Any]) -> list[dict[str, Any]]:
    return [one["body"] for one in step["requests"] if one["path"].startswith("/services")]


@pytest.mark.parametrize("name", NAMES)
async def test_redeployment_matches_the_docker_cli(name: str) -> None:
    first, second = CASES[name]["steps"]
    async with one_node() as cluster:
        await deploy(cluster, name, first)
        before = {one.name: one.version for one in await cluster.services.list()}
        await deploy(cluster, name, second)
        found = await present(cluster)
        for body in filter(None, wanted(second)):
            asked, is_there = (
                [{"method": "", "path": "", "body": one}] for one in (body, found[body["Name"]])
            )
            assert not differences(normal(asked), normal(is_there))
        services = {one.name: one.version for one in await cluster.services.list()}
        written = sorted(one for one in services if services[one] != before.get(one))
        configs = sorted(one.name for one in await cluster.configs.list())
        assert (written, configs) == NAMES[name]
        assert "shop_old" not in services


async def test_redeployment_cannot_change_a_service_mode() -> None:
    """The CLI asks for it, and a real engine refuses as well."""
    name = "again-mode-changed"
    first, second = CASES[name]["steps"]
    assert {*NAMES, name} == {*AGAIN}
    async with one_node() as cluster:
        await deploy(cluster, name, first)
        with pytest.raises(Unimplemented, match=r"second\.yml:2: services\.agent: service mode"):
            await deploy(cluster, name, second)


async def test_missing_external_resources_are_named_in_the_error() -> None:
    case = CASES["missing-external-network"]
    async with one_node() as cluster:
        with pytest.raises(NotFound) as refused:
            await deploy(cluster, case["name"], case)
        assert all(word in str(refused.value) for word in (*case["says"], "stack.yml:6"))
        assert await cluster.services.list() == []
        await cluster.networks.create("proxy")
        await deploy(cluster, case["name"], case)
        assert [*await present(cluster)] == ["shop_web"]


@pytest.mark.parametrize("kind", ["configs", "secrets"])
async def test_a_rollback_names_the_payloads_that_were_too_large_to_keep(kind, tmp_path) -> None:
    (tmp_path / "data").write_text("x" * 480_000)
    file = tmp_path / "stack.yml"
    async with one_node() as cluster:
        for name in "ab":
            payloads = {f"{name}{number}": {"file": "data"} for number in range(5)}
            service = {"image": "idle", "deploy": {"replicas": 0}, kind: list(payloads)}
            file.write_text(json.dumps({"services": {name: service}, kind: payloads}))
            shop = await cluster.stacks.deploy("shop", file, prune=True, resolve_image="never")
            assert ("rollback" in "".join(shop.warnings)) == (name == "b")
        with pytest.raises(FailedPrecondition, match=r"too large.*shop_a0"):
            await shop.rollback()
        for number in range(5):
            await getattr(cluster, kind).create(f"shop_a{number}", "again")
        await shop.rollback()
        assert [service.name for service in await shop.services()] == ["shop_a"]


@pytest.mark.parametrize("repeats_update", [False, True])
async def test_a_rollback_does_not_run_a_scheduled_job(repeats_update, tmp_path) -> None:
    file = tmp_path / "stack.yml"
    settings = {"mode": "replicated-job", "labels": {"pyswarm.schedule": "@yearly"}}
    async with one_node() as cluster:
        for release in "12":
            service = {"image": "idle", "environment": {"RELEASE": release}, "deploy": settings}
            file.write_text(json.dumps({"services": {"report": service}}))
            shop = await cluster.stacks.deploy("shop", file, resolve_image="never")
        (job,) = await shop.services()
        await job.update(force=True)
        if repeats_update:  # as the docker CLI does; the rollback then undoes the deployment
            await job.update(job.spec)
        runs = job.job_status.iteration
        for release in "121" if repeats_update else "222":
            await shop.rollback()
            await job.refresh()
            assert job.spec.task.container.env == (f"RELEASE={release}",)
            assert job.job_status.iteration == runs
