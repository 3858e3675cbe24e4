"""Owners, named replicas, secret variables, grants and jobs beside nodes of an earlier release."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest
import trio

from pyswarm import Cluster, Converged, FailedPrecondition, TaskState, Unavailable
from pyswarm.model.format_gates import GRANTS_FORMAT
from released.releases import FORMATS
from released.stored import options
from support.mixed_versions import Lives, Upgrade, before_format_7, release as release
from support.swarms import WAIT_S, until

pytestmark = pytest.mark.long

WEB = {"image": "reader", "env_secrets": {"TOKEN": "token"}, "replicas": 4}


@before_format_7
async def test_each_option_works_or_is_refused_beside_older_nodes(
    release: Path,
    tmp_path: Path,
) -> None:
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        swarm = Upgrade(tmp_path, release, lives)
        addr = await swarm.start("a")
        token, worker = [await swarm.managers["a"].ask(f"token {r}") for r in ("manager", "worker")]
        await swarm.start("c", addr, worker)
        joins = Cluster.join([addr], token, **options("127.0.0.1:0", "b"))
        cluster = await lives.begin("b", joins)
        await cluster.wait_ready(timeout=WAIT_S)
        await cluster.secrets.create("token", "tulip")
        with pytest.raises(FailedPrecondition, match="env_secrets is not known to all managers"):
            await cluster.services.create("web", **WEB)
        plain = await cluster.services.create("plain", image="reader", replicas=3)
        await plain.wait_converged(timeout=WAIT_S)
        with pytest.raises(FailedPrecondition, match="remove is not known to all managers"):
            await plain.scale(2, remove=["plain.1"])
        await plain.remove(wait=True, timeout=WAIT_S)
        assert await cluster.tasks.list() == []
        if FORMATS[release.name] >= 3:  # earlier releases have no locks
            async with cluster.lock("mine") as lease:
                await cluster.services.create("owned", image="reader", owner=lease)
            assert await cluster.services.list() == []

        await swarm.stop("a")
        await swarm.start("a", is_new=True)

        async def is_upgraded() -> bool:
            with suppress(FailedPrecondition, Unavailable):
                return bool(await cluster.services.apply("web", **WEB))
            return False

        await until(is_upgraded)
        web = await cluster.services.get("web")
        assert isinstance(await web.wait_converged(timeout=WAIT_S), Converged)
        assert (await cluster.nodes.get("c")).id not in {t.node_id for t in await web.running()}
        pinned = await cluster.services.create("pin", constraints=["node.hostname==c"], **WEB)
        assert "1.0.0 or later, for env_secrets" in str((await pinned.explain())[0])
        if FORMATS[release.name] < GRANTS_FORMAT:
            keys = {"image": "reader", "grants": "monitor", "constraints": ["node.hostname==c"]}
            granted = await cluster.services.create("granted", **keys)
            assert [task.node_id for task in await granted.tasks()] == [""]
            assert "0.6.0 or later, for grants" in str((await granted.explain())[0])
        await lives.end_all()


@pytest.mark.parametrize("release", ["aa500e071"], indirect=True)
async def test_jobs_are_controlled_beside_nodes_of_format_10(release: Path, tmp_path: Path) -> None:
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        swarm = Upgrade(tmp_path, release, lives)
        addr = await swarm.start("a")
        token, worker = [await swarm.managers["a"].ask(f"token {r}") for r in ("manager", "worker")]
        await swarm.start("c", addr, worker)
        cluster = await lives.begin("b", Cluster.join([addr], token, **options("127.0.0.1:0", "b")))
        await cluster.wait_ready(timeout=WAIT_S)
        on_old_worker = {"mode": "replicated-job", "constraints": ["node.hostname==c"]}
        done = await cluster.services.create("done", image="finisher", **on_old_worker)
        await done.wait_converged(timeout=WAIT_S, check=True)
        await done.update(replicas=2, rerun=False).wait_converged(timeout=WAIT_S, check=True)
        assert len(await done.tasks()) == len((await done.outcome()).tasks) == 2
        async with cluster.transaction() as tx:
            tx.services.update(done, replicas=3, rerun=False)
        assert len((await done.wait_converged(timeout=WAIT_S, check=True)).tasks) == 3
        assert len(await done.tasks()) == 3
        job = await cluster.services.create("job", image="reader", **on_old_worker)
        with pytest.raises(FailedPrecondition, match="cancel is not known to all managers"):
            await job.cancel()
        for setting in (
            {"remove_after": "1h"},
            {"retry_exit_codes": []},
            {"affects_health": False},
        ):
            with pytest.raises(FailedPrecondition, match="is not known to all managers"):
                await job.update(**setting)

        await swarm.stop("a")
        await swarm.start("a", is_new=True)

        async def is_cancelled() -> bool:
            with suppress(FailedPrecondition, Unavailable):
                return bool(await job.running()) and await job.cancel() is None
            return False

        await until(is_cancelled)
        assert (await job.wait_converged(timeout=WAIT_S)).is_cancelled
        assert (await job.tasks())[-1].state is TaskState.SHUTDOWN
        await lives.end_all()


@pytest.mark.parametrize("release", ["23f505582"], indirect=True)
async def test_results_need_new_managers_and_a_new_worker(release: Path, tmp_path: Path) -> None:
    job = {"image": "finisher", "mode": "replicated-job", "replicas": 4, "result_limit": "1k"}
    async with trio.open_nursery() as nursery:
        lives = Lives(nursery)
        swarm = Upgrade(tmp_path, release, lives)
        addr = await swarm.start("a")
        token, worker = [await swarm.managers["a"].ask(f"token {r}") for r in ("manager", "worker")]
        await swarm.start("c", addr, worker)
        cluster = await lives.begin("b", Cluster.join([addr], token, **options("127.0.0.1:0", "b")))
        await cluster.wait_ready(timeout=WAIT_S)
        with pytest.raises(FailedPrecondition, match="result-limit is not known to all managers"):
            await cluster.services.create("job", **job)

        await swarm.stop("a")
        await swarm.start("a", is_new=True)

        async def is_upgraded() -> bool:
            with suppress(FailedPrecondition, Unavailable):
                return bool(await cluster.services.apply("job", **job))
            return False

        await until(is_upgraded)
        created = await cluster.services.get("job")
        await created.wait_converged(timeout=WAIT_S, check=True)
        assert await created.results() == dict.fromkeys(range(4))
        pinned = await cluster.services.create("pin", constraints=["node.hostname==c"], **job)
        assert "1.5.0 or later, for result_limit" in str((await pinned.explain())[0])
        await lives.end_all()
