"""A replica whose certificate the swarm no longer trusts joins again by itself."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from pyswarm._core.replicas import supervisor
from pyswarm.storage import FileDirectory
from support.replicas import put_back, replicas, until_voters, voters_of
from support.swarms import until


@pytest.mark.long
@pytest.mark.parametrize("has_log", [True, False])
async def test_a_disk_from_before_a_rotation_is_set_aside(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_log: bool
) -> None:
    monkeypatch.setattr(supervisor, "WATCH_EVERY_S", 0.2)
    async with replicas(tmp_path, 3) as group:
        await group.start(0, 1, 2)
        first, old = group.running[0], group.running[2]
        await until_voters(first, 3)
        if not has_log:
            await (await first.nodes.get(old.node_id)).demote()
            await until(lambda: old._backend.node.machine.manager is None)
        await group.stop(2)
        shutil.copytree(tmp_path / "2", tmp_path / "copy")
        await group.start(2)
        await (await first.rotate_ca()).wait()
        await group.stop(2)
        put_back(tmp_path / "copy", tmp_path / "2")

        await group.start(2)
        await until(lambda: (tmp_path / "2" / "set-aside-1").exists())
        assert not FileDirectory.is_blank(tmp_path / "2" / "set-aside-1")
        await until(lambda: group.running[2].is_manager)

        async def all_vote() -> bool:
            return await voters_of(first) == {one.node_id for one in group.running.values()}

        await until(all_vote)
