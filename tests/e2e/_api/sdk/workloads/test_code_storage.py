"""How ``code=`` is packed, stored and removed, on swarms in virtual time."""

from __future__ import annotations

import gzip
import io
import json
import os
import random
import sys
import tarfile
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from importlib.util import module_from_spec
from pathlib import Path
from zipfile import ZipFile
from zipimport import zipimporter

import attrs
import pytest
import trio

from pyswarm import (
    AddService,
    CallableExecutor,
    Cluster,
    Converged,
    DeadlineExceeded,
    InvalidArgument,
    LocalSwarm,
    NotFound,
    ResourceExhausted,
    service_spec,
)
from pyswarm._api.sdk.workloads import code as uploads, code_files
from pyswarm._api.web.details import service_details
from pyswarm._core.orchestrator import replicated
from pyswarm.executors.code import checked_archive
from pyswarm.model.settings.code import parts_of
from support.swarms import IMAGES

pytestmark = pytest.mark.long

KEEP_S = 20  # in place of ten minutes, whose heartbeats take long to simulate
COLLECTED = 2 * KEEP_S + 1  # a part is protected for one period, and found within another
STACK = "services: {web: {image: sleeper}, %s}"


def write(root: Path, files: dict[str, str | bytes]) -> Path:
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(os.fsencode(content))
    return root


@pytest.fixture(autouse=True)
def _short_periods(monkeypatch):
    monkeypatch.setattr("pyswarm._core.orchestrator.code.KEEP_S", KEEP_S)
    monkeypatch.setattr("pyswarm._api.sdk.workloads.code.KEEP_S", KEEP_S)


@pytest.fixture
def shop(tmp_path):
    return write(tmp_path / "shop", {"__init__.py": "RELEASE = 1"})


@asynccontextmanager
async def swarm(managers=1, workers=0):
    options = {"images": IMAGES, "virtual_time": True}
    async with LocalSwarm(managers, workers, **options) as local:
        yield local, await local.leader()


def parts(service) -> list[str]:
    return [part.config_name for part in parts_of(service.spec.task)]


async def stored(cluster) -> set[str]:
    return {config.name for config in await cluster.configs.list()}


async def shipped(cluster, *code) -> list[str]:
    service = await cluster.services.apply("web", image="sleeper", code=code)
    data = [await (await cluster.configs.get(name)).data() for name in parts(service)]
    with tarfile.open(fileobj=io.BytesIO(gzip.decompress(b"".join(data)))) as archive:
        return [entry.name for entry in archive if entry.isreg()]


# -- packing


async def test_packages_and_files_keep_their_names_and_other_directories_lose_them(tmp_path, shop):
    junk = {".env": "", "__pycache__/a.pyc": "", "env/pyvenv.cfg": "", "conda/conda-meta/a": ""}
    write(shop, {**junk, "data/grüße.txt": "", os.fsdecode(b"latin-\xfc"): ""})
    write(tmp_path, {"src/a.py": "", "src/b/c.py": "", "tool.py": ""})
    (tmp_path / "current").symlink_to("src")
    in_shop = ["shop/__init__.py", "shop/data/grüße.txt", os.fsdecode(b"shop/latin-\xfc")]
    async with swarm() as (_, cluster):
        assert await shipped(cluster, shop, f"{shop}/") == in_shop
        assert await shipped(cluster, tmp_path / "current") == ["a.py", "b/c.py"]
        assert await shipped(cluster, tmp_path / "tool.py", gzip) == ["gzip.py", "tool.py"]
        assert "json/decoder.py" in await shipped(cluster, json.decoder)


async def test_invalid_code_is_refused_before_anything_is_stored(tmp_path, shop):
    write(tmp_path, {"a/x": "", "b/x": "", "c/x/y": "", "hidden/.x": "", "big/data/2026/a": ""})
    write(tmp_path, {"big/data/2026/b": "", "big/data/2026/c": "", "big/main.py": ""})
    for name in "abc":
        os.truncate(tmp_path / "big/data/2026" / name, 2**30)
    (shop / "link").symlink_to(tmp_path / "a")
    os.mkfifo(tmp_path / "pipe")
    with ZipFile(tmp_path / "app.pyz", "w") as archive:
        archive.writestr("zipped.py", "")
    zipped = module_from_spec(zipimporter(archive.filename).find_spec("zipped"))
    async with swarm() as (_, cluster):
        for code, message in [
            (str(shop), "must be a list"),
            (None, "must be a list"),
            ([zipped], r"from the archive .*app\.pyz"),
            *(([item], "must be a module with a file") for item in (sys, 3, "", "a\0", len)),
            ([tmp_path / "missing"], "missing: No such file"),
            ([tmp_path / "hidden"], "has no files"),
            ([shop], "symbolic link.*shop/link"),
            ([tmp_path / "pipe"], "special file"),
            ([tmp_path / "a", tmp_path / "b"], "has x twice"),
            ([tmp_path / "a", tmp_path / "c"], "has x as a directory"),
            ([tmp_path / "big"], r"too many bytes of code(?s:.*)big/data/2026 takes 3072.0 MiB"),
        ]:
            with pytest.raises(InvalidArgument, match=message):
                await cluster.services.create("web", image="sleeper", code=code)
        assert not await stored(cluster)


async def test_an_edit_is_noticed_although_it_keeps_the_size_and_the_time(shop):
    file, seen = shop / "__init__.py", set()
    async with swarm() as (_, cluster):
        for release in range(10):
            file.write_text(f"RELEASE = {release}")
            os.utime(file, (1e9, 1e9))
            seen.update(parts(await cluster.services.apply("web", image="sleeper", code=[shop])))
        file.chmod(0o755)
        seen.update(parts(await cluster.services.apply("web", image="sleeper", code=[shop])))
    assert len(seen) == 11


async def test_a_small_edit_keeps_the_other_parts(shop):
    write(shop, {f"vendor/{n}.py": f"{n:05}" * 10_000 for n in range(40)})
    write(shop, {"weights": "".join(map(str, range(200_000)))})
    async with swarm() as (_, cluster):
        assert len(await shipped(cluster, shop)) == 42
        before = await stored(cluster)
        write(shop, {"__init__.py": "# a comment\n" * 100})
        assert len(await shipped(cluster, shop)) == 42
        assert len(await stored(cluster) - before) == 1


async def test_configs_and_code_change_independently(shop):
    async with swarm() as (_, cluster):
        await cluster.configs.create("motd", "hello")
        web = await cluster.services.create("web", image="sleeper", code=[shop])
        code = parts(web)
        await web.update(config_add="motd")
        before = web.spec
        await web.update(code=[shop])
        assert web.spec == before
        await web.update(configs=[])
        assert parts(web) == code
        await web.update(configs=["motd"], code=[])
        assert [config.config_name for config in web.spec.task.container.configs] == ["motd"]


@dataclass(frozen=True)
class Tenant:
    pass


async def test_a_controller_reads_unchanged_code_once_and_starts_no_update(shop, monkeypatch):
    reads, read_bytes = [], Path.read_bytes
    monkeypatch.setattr(Path, "read_bytes", lambda path: reads.append(path) or read_bytes(path))
    monkeypatch.setattr(code_files, "wall_time", lambda: shop.stat().st_ctime + 60)

    async def reconcile(tenant, cluster):
        await cluster.services.apply(tenant.name, image="sleeper", code=[shop])

    async with swarm() as (local, cluster):
        tenants = [await cluster.objects(Tenant).create(f"t{n}", Tenant()) for n in range(10)]
        for _ in range(2):
            async with cluster.controller(Tenant, reconcile):
                await local.advance(KEEP_S / 2 + 1)
        assert [service.previous_spec for service in await cluster.services.list()] == [None] * 10
        assert reads.count(shop / "__init__.py") == 2  # for the digest, and for the upload
        assert [config.owner for config in await cluster.configs.list()] == [""]
        for tenant in tenants:
            await tenant.remove()
        await local.advance(COLLECTED)
        assert not await stored(cluster)


# -- removal


async def test_an_abandoned_upload_is_removed_also_by_a_new_leader(shop):
    async with swarm(managers=3) as (local, cluster):
        for changes_leader in (False, True):
            with pytest.raises(NotFound):
                await cluster.services.create("web", code=[shop], secrets=["missing"])
            if changes_leader:
                await local.crash(cluster)
                cluster = await local.leader()
            await local.advance(KEEP_S / 2)
            assert await stored(cluster)
            await local.advance(COLLECTED)
            assert not await stored(cluster)


async def test_code_stays_for_a_rollback_and_for_the_tasks_of_a_stuck_update(shop):
    async with swarm() as (local, cluster):
        options = {"image": "sleeper", "code": [shop], "update_order": "start-first"}
        web = await cluster.services.apply("web", **options)
        assert isinstance(await web.wait_converged(), Converged)
        releases = [parts(web)]
        for release in (2, 3, 4):
            write(shop, {"__init__.py": f"RELEASE = {release}"})
            web = await cluster.services.apply("web", reserve_cpu=10_000, **options)
            releases.append(parts(web))
        await local.advance(COLLECTED)
        (running,), _, (previous,), (current,) = releases
        assert await stored(cluster) == {running, previous, current}
        for name in (running, previous):
            with pytest.raises(InvalidArgument, match="a rollback or an unfinished task needs"):
                await (await cluster.configs.get(name)).remove()
        with pytest.raises(InvalidArgument, match="cannot be rotated"):
            await cluster.configs.rotate(current, b"other")


async def test_code_stays_for_the_rollback_of_a_stack(shop, tmp_path):
    async with swarm() as (local, cluster):
        file = write(tmp_path, {"stack.yml": STACK % "jobs: {image: sleeper}"}) / "stack.yml"
        await cluster.stacks.deploy("s", file)
        jobs = await cluster.services.get("s_jobs")
        await jobs.update(code=[shop])
        file.write_text(STACK % "")
        await cluster.stacks.deploy("s", file, prune=True)
        await local.advance(COLLECTED)
        await (await cluster.stacks.get("s")).rollback()
        assert parts(await cluster.services.get("s_jobs")) == parts(jobs)


async def test_code_stays_for_a_service_that_is_set_aside(shop, monkeypatch):
    async with swarm() as (local, cluster):
        monkeypatch.setattr(replicated, "_reconcile", lambda *_: 1 / 0)
        web = await cluster.services.create("web", image="sleeper", code=[shop])
        await local.advance(COLLECTED)
        assert (await web.refresh()).set_aside
        assert await stored(cluster) == {*parts(web)}


@pytest.mark.parametrize("age_s", [9, 11, 19, 25, 31, 39])
async def test_a_slow_upload_keeps_the_parts_that_it_found(shop, monkeypatch, age_s):
    store = uploads.CodeParts._store

    async def store_slowly(self, code):
        names = await store(self, code)
        await local.advance(KEEP_S / 2 - 1)
        return names

    async with swarm() as (local, cluster):
        await (await cluster.services.create("old", image="sleeper", code=[shop])).remove()
        await local.advance(age_s)
        monkeypatch.setattr(uploads.CodeParts, "_store", store_slowly)
        web = await cluster.services.create("web", image="sleeper", code=[shop])
        assert isinstance(await web.wait_converged(), Converged)


async def test_a_part_that_is_removed_just_before_its_renewal_is_uploaded_again(shop, monkeypatch):
    async with swarm() as (local, cluster):
        await (await cluster.services.create("old", image="sleeper", code=[shop])).remove()
        await local.advance(KEEP_S / 2 + 1)
        backend = type(cluster._backend)
        request = backend.request

        async def request_late(self, body, *args):
            monkeypatch.undo()
            await local.advance(COLLECTED)
            return await request(self, body, *args)

        monkeypatch.setattr(backend, "request", request_late)
        web = await cluster.services.create("web", image="sleeper", code=[shop])
        assert isinstance(await web.wait_converged(), Converged)


async def test_managers_can_upload_the_same_code_at_once(shop):
    write(shop, {"table": random.Random(1).randbytes(600_000)})
    async with swarm(managers=3) as (local, cluster):
        async with trio.open_nursery() as nursery:
            for number, manager in enumerate(local.managers):
                create = partial(manager.services.create, image="sleeper", code=[shop])
                nursery.start_soon(create, f"web{number}")
        assert [len(await stored(cluster)), len(await cluster.services.list())] == [4, 3]


# -- other features


async def test_only_nodes_whose_executor_supports_code_get_such_tasks(shop, monkeypatch):
    describe = CallableExecutor.describe
    monkeypatch.setattr(
        CallableExecutor, "describe", lambda self: attrs.evolve(describe(self), plugins=())
    )
    async with swarm() as (_, cluster):
        web = await cluster.services.create("web", image="sleeper", code=[shop])
        assert "lacks an executor for code=" in str((await web.explain())[0])
        plan = await cluster.plan(AddService(attrs.evolve(web.spec, name="other")))
        assert "other" in [task.service for task in plan.unmet]
        await web.update(code=[])
        assert isinstance(await web.wait_converged(), Converged)


async def test_an_exported_stack_refers_to_its_code_and_carries_it_along(shop, tmp_path):
    write(shop, {"table": random.Random(1).randbytes(600_000), "zeros": bytes(6_000_000)})
    file = write(tmp_path, {"stack.yml": STACK % ""}) / "stack.yml"
    async with swarm() as (_, cluster):
        await cluster.stacks.deploy("s", file)
        web = await cluster.services.get("s_web")
        await web.update(code=[shop])
        details = await service_details(cluster, web.id, [])
        (digest,) = dict(details["settings"])["Code"]
        assert f"web: code -{digest}\n" in str(await cluster.stacks.diff("s", file))
        exported = await cluster.stacks.export("s")
        assert [note for note in exported.by_hand if "configs/pyswarm-code-*" not in note] == []
        file.write_text(json.dumps(exported.data))
        assert not await cluster.stacks.diff("s", file)
    async with swarm() as (_, cluster):
        for path, content in exported.files.items():
            await cluster.configs.create(Path(path).name, content)
        await cluster.stacks.deploy("s", file)
        assert parts(await cluster.services.get("s_web")) == parts(web)


async def test_a_full_state_refuses_new_code_whole_and_still_renews_stored_code(shop, tmp_path):
    large = write(tmp_path / "large", {"table": random.Random(1).randbytes(1_500_000)})
    async with swarm() as (local, cluster):
        web = await cluster.services.create("web", image="sleeper", code=[shop])
        await cluster.update(state_quota="1MiB")
        with pytest.raises(ResourceExhausted, match="quota"):
            await web.update(code=[large])
        assert await stored(cluster) == {*parts(web)}
        await cluster.update(state_quota="2MiB")
        await cluster.services.create("large", image="sleeper", code=[large])
        await cluster.update(state_quota="1MiB")
        await local.advance(COLLECTED)
        await cluster.services.apply("web", image="sleeper", code=[shop])


async def test_a_job_with_code_waits_for_a_leader_like_any_other(shop):
    async with swarm(managers=2) as (local, leader), trio.open_nursery() as nursery:
        cluster = next(node for node in local.managers if node is not leader)
        name = local.name_of(leader)
        await local.crash(leader)
        await local.advance(20)
        with pytest.raises(DeadlineExceeded):
            await cluster.run(["report"], image="finisher", code=[shop], timeout=40)

        async def restart_later():
            await trio.sleep(40)
            await local.restart(name)

        nursery.start_soon(restart_later)
        assert (await cluster.run(["report"], image="finisher", code=[shop])).exit_code == 0


async def test_a_controller_uploads_code_for_an_object_that_a_credential_lets_expire(shop):
    @dataclass
    class Report:
        rows: int = 0

    results = []

    async def submit(task):
        async with Cluster.connect() as limited:
            await limited.objects(Report).create("daily", Report(), ttl=60)
        await trio.sleep_forever()

    async def reconcile(report, cluster):
        results.append(await cluster.run(["report"], image="finisher", code=[shop]))

    async with LocalSwarm(1, 0, images={**IMAGES, "submit": submit}, virtual_time=True) as local:
        cluster = local["node-1"]
        async with cluster.controller(Report, reconcile):
            await cluster.services.create("user", image="submit", grants="write=Report")
            await local.advance(5)
    assert [result.exit_code for result in results] == [0]


async def test_files_in_containers_are_as_new_as_their_task(shop):
    """Web servers and bytecode caches take a file with the same time and size to be unchanged."""
    times = []

    async def app(task):
        with tarfile.open(fileobj=io.BytesIO(checked_archive(task))) as archive:
            times.append((archive.getmember("shop/__init__.py").mtime, int(task.task.created_at)))

    async with LocalSwarm(1, 0, images={"app": app}, virtual_time=True) as local:
        for release in (2, 3):
            write(shop, {"__init__.py": f"RELEASE = {release}"})
            await local["node-1"].run(["report"], image="app", code=[shop])
            await local.advance(2)
    (first, first_created), (second, second_created) = times
    assert first == first_created < second == second_created


async def test_a_timeout_covers_the_upload(shop):
    async with swarm(managers=2) as (local, cluster):
        await local.crash(next(node for node in local.managers if node is not cluster))
        with pytest.raises(DeadlineExceeded):
            await cluster.with_timeout("1s").services.create("web", image="sleeper", code=[shop])


async def test_specs_and_transactions_refuse_code_that_needs_an_upload(shop):
    with pytest.raises(InvalidArgument, match="must be uploaded"):
        service_spec("web", code=[shop])
    async with swarm() as (_, cluster):
        web = await cluster.services.create("web", image="sleeper")
        async with cluster.transaction() as tx:
            with pytest.raises(InvalidArgument, match="must be uploaded"):
                tx.services.update(web, code=[gzip])
