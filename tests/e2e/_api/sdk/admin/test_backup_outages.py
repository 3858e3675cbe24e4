"""What the real driver of a backup does during an outage of its store."""

from __future__ import annotations

import errno
import os
import threading
import uuid
from pathlib import Path

import attrs
import pytest
import trio

import pyswarm
from pyswarm import AlreadyExists, BackupPolicy, Cluster, InvalidArgument
from pyswarm._core.backups import layout, reader, writer
from pyswarm._core.backups.requests import PAGE_NAMES, Get, Pause, TimeLimits
from pyswarm._runtime.backups.backup_restore import new_reader
from pyswarm._runtime.backups.object_store import BackupLocation, DirectoryStore
from support.backups import OTHER_SECRET, backed_up, names, node, policy, with_configs
from support.swarms import WAIT_S, executor, until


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


def add_heartbeats(root, count: int, **changes) -> list[Path]:
    location = BackupLocation(policy(root))
    source = new_reader(location, None)
    head, paths = trio.run(location.run, source.head()), []
    for sequence in range(head.sequence + 1, head.sequence + 1 + count):
        paths.append(root / "backup" / layout.record_name(sequence))
        paths[-1].write_bytes(
            source.codec.encode(attrs.evolve(head, sequence=sequence, **changes), source.key)
        )
    return paths


@pytest.mark.parametrize("needs_snapshot", [False, pytest.param(True, marks=pytest.mark.long)])
async def test_no_upload_waits_for_a_listing_of_the_records(tmp_path, monkeypatch, needs_snapshot):
    await with_configs(tmp_path)
    await trio.to_thread.run_sync(add_heartbeats, tmp_path, 150)
    if needs_snapshot:
        async with Cluster.open(tmp_path / "first", executor=executor()) as cluster:
            await cluster.rotate_keys()
            for number in range(8):
                await cluster.configs.create(f"large-{number}", os.urandom(100_000))
        monkeypatch.setattr(layout, "PART_BYTES", 50_000)
    done, list_folder = threading.Event(), DirectoryStore.list

    def list_slowly(store, folder, *arguments):
        while folder == layout.LOG and not done.wait(0.1):
            yield []
        yield from list_folder(store, folder, *arguments)

    monkeypatch.setattr(DirectoryStore, "list", list_slowly)
    async with node(tmp_path, "first") as cluster:
        try:
            for name in "first", "second":
                await cluster.configs.create(name, b"x")
                await backed_up(cluster)
        finally:
            done.set()


@pytest.mark.long
async def test_records_after_a_long_gap_are_not_overlooked(tmp_path):
    await with_configs(tmp_path)
    paths = await trio.to_thread.run_sync(add_heartbeats, tmp_path, 240)
    for path in paths[80:-1]:
        path.unlink()
    newest = layout.sequence_of(f"log/{paths[-1].name}")
    async with node(tmp_path, "first") as cluster:
        with trio.fail_after(WAIT_S):
            while not (tmp_path / "backup" / layout.record_name(newest + 1)).exists():
                await cluster.configs.create(f"config-{uuid.uuid4()}", b"x")
                await backed_up(cluster)
        written = await names(cluster)
    async with node(tmp_path, "second") as cluster:
        assert await names(cluster) == written


@pytest.mark.long
@pytest.mark.parametrize("end", ["stop", "crash"])
async def test_writes_that_went_into_a_gap_are_uploaded_again(tmp_path, monkeypatch, end):
    await with_configs(tmp_path)
    paths = await trio.to_thread.run_sync(add_heartbeats, tmp_path, 240)
    # The newest state needs a record in the gap.
    await trio.to_thread.run_sync(lambda: add_heartbeats(tmp_path, 1, segments=((200, 200),)))
    for path in paths[80:]:
        path.unlink()
    may_list, has_begun, list_folder = threading.Event(), threading.Event(), DirectoryStore.list

    def list_late(store, folder, *arguments):
        is_first = folder == layout.LOG and not has_begun.is_set()
        if is_first:
            has_begun.set()
        while is_first and not may_list.wait(0.1):
            yield []
        yield from list_folder(store, folder, *arguments)

    monkeypatch.setattr(DirectoryStore, "list", list_late)
    async with node(tmp_path, "first") as cluster:
        await cluster.configs.create("in-the-gap", b"x")
        await backed_up(cluster)
        await until(has_begun.is_set)
        if end == "crash":
            may_list.set()
            await cluster.configs.create("later", b"x")
            newest = layout.sequence_of(f"log/{paths[-1].name}") + 1
            await until((tmp_path / "backup" / layout.record_name(newest + 1)).exists)
            await backed_up(cluster)
            await cluster.crash()
    await trio.to_thread.run_sync(pyswarm.restore, policy(tmp_path), tmp_path / "second")
    async with Cluster.open(tmp_path / "second", executor=executor()) as cluster:
        assert await names(cluster) == (
            ["in-the-gap", "later"] if end == "crash" else ["in-the-gap"]
        )


def test_no_head_is_guessed_before_the_newest_snapshot(tmp_path):
    snapshot = f"{layout.snapshot_name(110, bytes(8))}-0"
    for name in snapshot, *map(layout.record_name, (*range(1, 100), 300)):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    assert not DirectoryStore(tmp_path).guess_newest(lambda: None)


def test_parsing_a_long_listing_lets_other_work_run():
    listing = [layout.record_name(number + 1) for number in range(3 * PAGE_NAMES)]
    assert list(reader.numbered(listing)) == [Pause(0.0)] * 2


@pytest.mark.long
@pytest.mark.parametrize("clone", [False, True])
async def test_a_copy_can_be_repeated_until_it_differs_or_is_used(tmp_path, clone):
    await with_configs(tmp_path, "kept")
    source, target = policy(tmp_path), BackupPolicy(tmp_path / "copy", secret=OTHER_SECRET)

    def refuses(target=target, clone=clone):
        with pytest.raises(AlreadyExists):
            pyswarm.restore(source, target, clone=clone)

    time = pyswarm.restore(source, target, clone=clone)
    files = sorted((tmp_path / "copy").glob("*/*"))
    assert pyswarm.restore(source, target, clone=clone) == time
    assert sorted((tmp_path / "copy").glob("*/*")) == files
    refuses(clone=not clone)
    refuses(target=BackupPolicy(target.location, secret=pyswarm.new_secret()))
    part = files[-1].rename(tmp_path / "part")
    refuses()
    part.rename(files[-1])
    async with node(tmp_path, "second", target) as cluster:
        assert await names(cluster) == ["kept"]
    refuses()
    other = BackupPolicy(tmp_path / "other", secret=OTHER_SECRET)
    pyswarm.restore(source, other, clone=clone)
    await with_configs(tmp_path, "later")
    refuses(target=other)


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
