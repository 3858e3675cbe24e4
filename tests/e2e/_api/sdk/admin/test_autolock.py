"""Enabling, disabling and rotating autolock on a running swarm, and its effect on disk."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from pyswarm import BackupPolicy, Cluster, MemoryNetwork, new_secret
from pyswarm.errors import FailedPrecondition, InvalidArgument, Locked
from pyswarm.secretstore import UnlockKey
from pyswarm.storage import FileDirectory, StorageLocked, WrongUnlockKey
from pyswarm.testing import LocalSwarm
from support.swarms import WAIT_S, executor, one_node, until

LOCKED = "Swarm is encrypted and needs to be unlocked before it can be used."
OTHER_KEY = UnlockKey(b"o" * 32).text


def opened(path: Path, **options: Any) -> Any:
    return Cluster.open(path, network=MemoryNetwork(), executor=executor(), **options)


async def refused(path: Path, error: type[Exception], **options: Any) -> str:
    """Check that opening raises ``error`` and changes nothing on disk. Return the message."""
    before = contents(path)
    with pytest.raises(error) as caught:
        async with opened(path, **options):
            pass
    assert contents(path) == before
    return str(caught.value)


def contents(path: Path) -> dict[str, bytes]:
    return {str(p): p.read_bytes() for p in sorted(path.rglob("*")) if p.is_file()}


async def test_swarm_created_with_autolock_needs_its_key_to_restart(tmp_path: Path) -> None:
    async with one_node(state_dir=tmp_path, autolock=True) as cluster:
        key = await cluster.unlock_key()
        assert key.startswith("SWMKEY-1-") and len(key) == 52
        assert (await cluster.swarm()).spec.autolock
        assert (await cluster.swarm()).unlock_key == b"", "it is shown by unlock_key alone"
        await cluster.secrets.create("token", b"s3cret")
        assert FileDirectory.is_locked(tmp_path)
    assert await refused(tmp_path, StorageLocked) == LOCKED
    wrong = await refused(tmp_path, WrongUnlockKey, unlock_key=OTHER_KEY)
    assert wrong == "swarm could not be unlocked: invalid key provided"
    with pytest.raises(InvalidArgument, match="invalid key string"):
        opened(tmp_path, unlock_key="SWMKEY-1-short")
    async with opened(tmp_path, unlock_key=key) as cluster:
        await cluster.wait_ready(timeout=WAIT_S)
        assert [one.name for one in await cluster.secrets.list()] == ["token"]
        assert await cluster.unlock_key() == key


async def test_autolock_can_be_enabled_rotated_and_disabled(tmp_path: Path) -> None:
    async with one_node(state_dir=tmp_path) as cluster:
        assert await cluster.unlock_key() == ""
        assert await cluster.rotate_unlock_key() == "", "nothing to rotate"
        ring = cluster._store_backend.directory.ring
        in_clear = ring._keys[1]
        await cluster.update(autolock=True)
        first = await cluster.unlock_key()
        assert FileDirectory.is_locked(tmp_path)
        # The data key that was stored unencrypted is replaced, and is dropped after a snapshot.
        await until(lambda: ring.ids == (2,))
        assert ring.locked
        await cluster.update(autolock=True)
        assert await cluster.unlock_key() == first, "on stays as it is"
        second = await cluster.rotate_unlock_key()
        assert second == await cluster.unlock_key() != first
        assert (await cluster.status()).counters["events.log.compacted"] == 1
    for path, data in contents(tmp_path).items():
        assert in_clear not in data, path
        for text in (first, second):
            assert UnlockKey.parse(text).key not in data, path
    await refused(tmp_path, WrongUnlockKey, unlock_key=first)
    async with opened(tmp_path, unlock_key=second) as cluster:
        await cluster.wait_ready(timeout=WAIT_S)
        await cluster.update(autolock=False)
        assert await cluster.unlock_key() == ""
        assert not FileDirectory.is_locked(tmp_path)
    async with opened(tmp_path) as cluster:
        await cluster.wait_ready(timeout=WAIT_S)
        await cluster.update(autolock=True)
        third = await cluster.unlock_key()
        assert third not in ("", first, second)
    await refused(tmp_path, StorageLocked)


@pytest.mark.long
async def test_autolock_locks_every_manager_and_no_worker(tmp_path: Path) -> None:
    """Running managers switch to the new key. A manager that was down still needs the old one."""

    def locked(name: str) -> bool:
        return FileDirectory.is_locked(tmp_path / name)

    async with LocalSwarm(managers=3, workers=1, state_dir=tmp_path) as swarm:
        leader = await swarm.leader()
        await leader.update(autolock=True)
        first = await leader.unlock_key()
        await until(lambda: all(locked(f"node-{number}") for number in (1, 2, 3)))
        assert not locked("node-4")
        for manager in swarm.managers:
            assert await manager.unlock_key() == first
        down = swarm.name_of(next(node for node in swarm.managers if not node.is_leader))
        await swarm.crash(down)
        leader = await swarm.leader()
        second = await leader.rotate_unlock_key()
        with pytest.raises(Locked):
            await swarm.restart(down, unlock_key=second)
        back = await swarm.restart(down, unlock_key=first, wait=False)
        await back.wait_ready(timeout=WAIT_S)
        ring = back._store_backend.directory.ring
        await until(lambda: ring.kek == UnlockKey.parse(second))
        assert await back.unlock_key() == second
        # A demoted manager holds no swarm state, so its disk is unlocked.
        node = await leader.nodes.get(back.node_id)
        await node.demote()
        await until(lambda: not back.is_manager and not locked(down))
        await (await leader.nodes.get(back.node_id)).promote()
        await until(lambda: back.is_manager and locked(down))
        joined = await swarm.join("late", "manager")
        await until(lambda: joined.is_manager and locked("late"))


async def test_leaving_leaves_no_lock_behind(tmp_path: Path) -> None:
    async with one_node(state_dir=tmp_path, autolock=True) as cluster:
        await cluster.leave(force=True)
    assert not FileDirectory.is_locked(tmp_path)
    async with one_node(state_dir=tmp_path) as cluster:
        await cluster.update(autolock=True)
        assert FileDirectory.is_locked(tmp_path)
        assert await cluster.unlock_key() != ""
    with pytest.raises(Locked):  # not "invalid key", because no key was given
        async with one_node(state_dir=tmp_path, autolock=True):
            pass


async def test_interrupted_data_key_rotation_completes_after_a_restart(tmp_path: Path) -> None:
    """The node dies right after it generates a data key. The next start retires the old key."""
    async with one_node(state_dir=tmp_path, autolock=True) as cluster:
        await cluster.services.create("web", image="sleeper", replicas=0)
        key = await cluster.unlock_key()
    directory = FileDirectory.open(tmp_path, unlock_key=UnlockKey.parse(key))
    drawn = directory.ring
    drawn._rotate(drawn.kek, drawn.kek_version)
    assert drawn.ids == (1, 2)
    directory.close()
    async with opened(tmp_path, unlock_key=key) as cluster:
        ring = cluster._store_backend.directory.ring
        await until(lambda: ring.ids == (2,))
        assert [one.name for one in await cluster.services.list()] == ["web"]
    async with opened(tmp_path, unlock_key=key) as cluster:
        await cluster.wait_ready(timeout=WAIT_S)
        assert cluster._store_backend.directory.ring.ids == (2,)


async def test_a_setting_can_change_while_another_caller_begins_a_root_rotation() -> None:
    async with LocalSwarm(3, 0, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        for rotations, period in enumerate((6, 7, 8, 9), 1):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(cluster.rotate_ca)
                nursery.start_soon(partial(cluster.update, heartbeat_period=period))
            spec = (await cluster.swarm()).spec
            assert (spec.ca.force_rotate, spec.heartbeat_period) == (rotations, period)


async def test_a_setting_can_change_while_another_caller_switches_autolock_off() -> None:
    async with LocalSwarm(3, 0, virtual_time=True, seed=1) as swarm:
        cluster = await swarm.leader()
        for period in (6, 7, 8, 9):
            await cluster.update(autolock=True)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(partial(cluster.update, autolock=False))
                nursery.start_soon(partial(cluster.update, heartbeat_period=period))
            spec = (await cluster.swarm()).spec
            assert (spec.autolock, spec.heartbeat_period) == (False, period)


@pytest.mark.parametrize("is_restored", [False, True])
async def test_autolock_for_an_existing_swarm_is_in_force_or_refused(tmp_path, is_restored):
    backup = BackupPolicy(tmp_path / "backup", secret=new_secret()) if is_restored else None
    start = partial(Cluster.open_or_init, backup=backup)
    async with start(tmp_path / "state"):
        pass
    directory = tmp_path / ("new" if is_restored else "state")
    with pytest.raises(FailedPrecondition, match="exists already and is not locked"):
        await start(directory, autolock=True).start()
    async with start(directory) as cluster:
        await cluster.wait_ready()
        await cluster.update(autolock=True)
        key = await cluster.unlock_key()
    async with start(directory, autolock=True, unlock_key=key) as cluster:
        await cluster.wait_ready()
        await cluster.update(autolock=False)
    with pytest.raises(FailedPrecondition, match="is not locked"):  # an old key proves nothing
        await start(directory, autolock=True, unlock_key=key).start()
