"""What the real driver of a backup does during an outage of its store."""

from __future__ import annotations

import errno

import pytest

from e2e.sdk.test_continuous_backup import backed_up, names, node, with_configs
from pyswarm import BackupPolicy, InvalidArgument
from pyswarm.backups import layout, writer
from pyswarm.backups.requests import Get, TimeLimits
from pyswarm.runtime.object_store import DirectoryStore


async def test_a_store_that_is_full_of_an_unfinished_snapshot_recovers(tmp_path, monkeypatch):
    await with_configs(tmp_path, "before")
    leftover = tmp_path / "backup" / (layout.snapshot_name(1000, bytes(8)) + "-1")
    leftover.write_bytes(b"part")
    create = DirectoryStore.create

    def create_if_there_is_room(*arguments):
        if leftover.exists():
            raise OSError(errno.ENOSPC, "No space left on device")
        return create(*arguments)

    monkeypatch.setattr(DirectoryStore, "create", create_if_there_is_room)
    monkeypatch.setattr(writer, "SOLE_WRITER_S", 0.05)
    async with node(tmp_path, "first") as cluster:
        await cluster.configs.create("after", b"x")
        await backed_up(cluster)
    async with node(tmp_path, "second") as cluster:
        assert await names(cluster) == ["after", "before"]


@pytest.mark.parametrize("earlier_timeouts", [0, 5])
def test_requests_that_hang_leave_a_stop_another_attempt_near_its_end(earlier_timeouts):
    limits, request, left_s = TimeLimits(), Get(["name"]), 24.0
    for _ in range(earlier_timeouts):
        limits.note_wait(request, limits.seconds(request), is_answered=False)
    while (limit_s := limits.seconds(request, left_s)) + 1.0 < left_s:
        limits.note_wait(request, limit_s, is_answered=False)
        left_s -= limit_s + 1.0
    assert left_s <= 3.5


def test_a_stop_still_waits_for_a_store_that_is_known_to_be_slow():
    limits, request = TimeLimits(), Get(["name"])
    limits.note_wait(request, 9.0, is_answered=True)
    assert limits.seconds(request, 12.0) > 9.0


@pytest.mark.parametrize("place", ["s3;//bucket/app", "$(BACKUP)", "${BACKUP}/app"])
def test_a_mistyped_scheme_or_an_unexpanded_variable_is_no_directory(place):
    with pytest.raises(InvalidArgument, match="mangled URL"):
        BackupPolicy(place)
