"""Nodes with a continuous backup, and waits for its progress."""

from __future__ import annotations

from pathlib import Path

import trio

import pyswarm
from pyswarm import BackupPolicy, Cluster
from support.replicas import SECRET
from support.swarms import WAIT_S, executor

OTHER_SECRET = pyswarm.new_secret()


def policy(root: Path, **fields) -> BackupPolicy:
    return BackupPolicy(root / "backup", **{"secret": SECRET, "interval": 0.02, **fields})


def node(root: Path, name: str, backup=None, **options):
    backup = backup or policy(root)
    return Cluster.open_or_init(root / name, backup=backup, executor=executor(), **options)


async def names(cluster: Cluster) -> list[str]:
    await cluster.wait_ready(timeout=WAIT_S)
    return sorted(config.name for config in await cluster.configs.list())


async def backed_up(cluster: Cluster) -> None:
    with trio.fail_after(WAIT_S):
        while (await cluster.status()).backup_lag_s != 0:  # noqa: ASYNC110
            await trio.sleep(0.01)


async def problems(cluster: Cluster) -> dict[str, str]:
    return {problem.code: problem.message for problem in (await cluster.health()).problems}


async def with_configs(root: Path, *created: str) -> None:
    async with node(root, "first") as cluster:
        for name in created:
            await cluster.configs.create(name, b"x")
            await backed_up(cluster)
