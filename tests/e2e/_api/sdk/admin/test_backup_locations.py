"""Replicas that disagree about the backup's location, move it, or are recovered beside it."""

from __future__ import annotations

import shutil
from functools import partial

import pytest
import trio
from click.testing import CliRunner

import pyswarm
from pyswarm import BackupPolicy, Cluster
from pyswarm._api.sdk.backends.local import startup
from pyswarm._runtime import self_check
from pyswarm._runtime.backups import backup_stream
from pyswarm.cli import backups
from support.backups import backed_up, names, node, policy
from support.replicas import SECRET, replicas, until_voters
from support.swarms import until

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def quick_reports(monkeypatch):
    monkeypatch.setattr(backup_stream, "FOLLOW_FIRST_S", 0.05)
    monkeypatch.setattr(backup_stream, "FOLLOW_MAX_S", 0.05)
    monkeypatch.setattr(startup, "CHECK_EVERY_S", 0.05)
    monkeypatch.setattr(self_check, "REPORT_AFTER_S", 0.2)


async def reports(cluster: Cluster, *expected: tuple[str, str]) -> bool:
    found = [one for one in (await cluster.health()).problems if "backup" in one.code]
    return {(one.code, one.severity) for one in found} == set(expected)


@pytest.mark.parametrize("other", [None, pytest.param("elsewhere", marks=pytest.mark.release)])
async def test_a_replica_with_another_location_or_none_is_a_problem(tmp_path, other):
    options = {"managers": 2, "bootstrap_expect": 1, "elastic": True}
    async with replicas(tmp_path, 2) as group:
        await group.start(0, backup=policy(tmp_path), **options)
        await group.start(1, backup=other and tmp_path / other, **options)
        await until_voters(group.running[0], 2)
        for cluster in group.running.values():
            await until(partial(reports, cluster, ("backup-differs", "warning")))
        await group.stop(0)
        await group.start(0, backup=policy(tmp_path), **options)
        assert group.running[1].is_leader
        for cluster in group.running.values():
            await until(partial(reports, cluster, ("backup", "error")))
        await group.stop(1)
        await group.start(1, backup=policy(tmp_path), **options)
        await until(partial(reports, group.running[0]))


@pytest.mark.parametrize("has_disks", [False, pytest.param(True, marks=pytest.mark.release)])
async def test_a_rolling_restart_moves_the_backup(tmp_path, has_disks):
    new = BackupPolicy(tmp_path / "new", secret=SECRET)
    async with replicas(tmp_path, 3) as group:
        await group.start(0, 1, 2, backup=policy(tmp_path))
        for number in sorted(range(3), key=lambda number: group.running[number].is_leader):
            await group.running[number].configs.create(f"write-{number}", b"x")
            await group.stop(number)
            if not has_disks:
                shutil.rmtree(tmp_path / str(number))
            await group.start(number, backup=new, bootstrap_expect=0)
            await until_voters(group.running[number], 3)
        await backed_up(next(one for one in group.running.values() if one.is_leader))
        await until(partial(reports, group.running[0]))
        arguments = [new.location, "--verify"]
        env = {"PYSWARM_SECRET": SECRET}
        run = partial(CliRunner().invoke, backups.backups, arguments, env=env)
        assert "Verified" in (await trio.to_thread.run_sync(run)).stdout
        await group.stop(0, 1, 2)
    shutil.rmtree(tmp_path / "backup")
    async with node(tmp_path, "restored", new) as cluster:
        assert await names(cluster) == ["write-0", "write-1", "write-2"]


@pytest.mark.parametrize("kind", ["continuous", "single"])
async def test_a_copy_moves_the_backup_of_a_stopped_swarm_without_disks(tmp_path, kind):
    async with replicas(tmp_path, 1) as group:
        await group.start(0, backup=policy(tmp_path))
        await group.running[0].configs.create("kept", b"x")
        await group.running[0].backup(tmp_path / "single")
        await group.stop(0)
        (tmp_path / "0").rename(tmp_path / "old-disk")
        source = tmp_path / ("single" if kind == "single" else "backup")
        for _ in range(2):
            pyswarm.restore(source, f"file://{tmp_path}/new", secret=SECRET)
        await group.start(0, backup=tmp_path / "new", bootstrap_expect=0)
        assert await names(group.running[0]) == ["kept"]
        assert await group.running[0].check() == []


async def test_a_recovery_says_whether_the_backup_has_later_writes(tmp_path):
    async def warning() -> str:
        await until(partial(lacks_leader, group.running[0]))
        return (await group.running[0].recover(dry_run=True)).backup_warning

    async def lacks_leader(cluster: Cluster) -> bool:
        return not (await cluster.status()).leader_id

    async with replicas(tmp_path, 3) as group:
        await group.start(0, 1, 2, backup=policy(tmp_path))
        await until_voters(group.running[0], 3)
        await group.stop(0)
        await group.running[1].configs.create("later", b"x")
        await group.stop(1, 2)
        await group.start(0, backup=policy(tmp_path), wait_for_leader=False)
        assert "the backup has writes that the survivor lacks" in await warning()
        (tmp_path / "backup").rename(tmp_path / "away")
        assert await warning() == ""
        (tmp_path / "backup").write_text("not a directory")
        assert "was not checked" in await warning()
        (tmp_path / "backup").unlink()
