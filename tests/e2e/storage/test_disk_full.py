"""Disks that fill up, and disks that fail, under running managers."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest
import trio

from pyswarm import Cluster, MemoryNetwork
from pyswarm.errors import DeadlineExceeded, Unavailable
from pyswarm.model import TaskState, service_spec
from pyswarm.model.requests import CreateService, Request
from pyswarm.raft.starts import unanswered_peers
from pyswarm.storage import directory
from pyswarm.storage.files import SystemFiles
from pyswarm.testing import LocalSwarm
from support.swarms import IMAGES, WAIT_S, executor, one_node, until

pytestmark = pytest.mark.long


class Disk(SystemFiles):
    """While ``code`` is set, each write stores half of its data and fails with that errno."""

    def __init__(self) -> None:
        self.code = 0

    def fail(self) -> None:
        if self.code:
            raise OSError(self.code, os.strerror(self.code))

    def create(self, path: Path) -> int:
        self.fail()
        return super().create(path)

    def write(self, fd: int, data: bytes, offset: int, *, sync: bool) -> None:
        if self.code:
            super().write(fd, data[: len(data) // 2], offset, sync=sync)
        self.fail()
        super().write(fd, data, offset, sync=sync)


@pytest.fixture
def disks(monkeypatch: pytest.MonkeyPatch) -> list[Disk]:
    """The disks of the nodes, in the order of their start."""
    found: list[Disk] = []

    def make() -> Disk:
        found.append(Disk())
        return found[-1]

    monkeypatch.setattr(directory, "SystemFiles", make)
    return found


def the_disk(cluster: Cluster) -> Disk:
    return cluster._store_backend.directory._files


async def one_try(cluster: Cluster, name: str) -> None:
    """Send a request once, without the retries of the public API."""
    body = CreateService(service_spec(name, image="sleeper"))
    await cluster._store_backend.call(Request(name, body))


async def disk_error(cluster: Cluster) -> str:
    log = (await cluster.status()).log
    assert log is not None
    return log.disk_error


async def test_single_manager_resumes_after_its_full_disk_is_freed(
    tmp_path: Path, disks: list[Disk]
) -> None:
    """While the disk is full, the manager rejects writes with the reason, and tasks keep running.

    It resumes by itself when there is space, and applies the pending request exactly once.
    """
    async with one_node(state_dir=tmp_path) as cluster:
        (disk,) = disks
        web = await cluster.services.create("web", image="sleeper")
        await web.wait_converged(timeout=WAIT_S)
        disk.code = errno.ENOSPC
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: cluster.services.create("later", image="sleeper"))

            async def refuses() -> bool:
                return "No space left on device" in await disk_error(cluster)

            await until(refuses)
            assert not cluster.is_leader
            with pytest.raises(Unavailable) as caught:
                await one_try(cluster, "refused")
            assert "No space left on device" in str(caught.value)
            (task,) = await cluster.tasks.list(service="web", stale=True)
            assert task.state is TaskState.RUNNING
            disk.code = 0
        assert await disk_error(cluster) == ""
        assert sorted(one.name for one in await cluster.services.list()) == ["later", "web"]
        counters = (await cluster.status()).counters
        assert counters["events.disk.failed"] == counters["events.disk.recovered"] == 1
        version = (await cluster.status()).version
    options = {"network": MemoryNetwork(), "executor": executor()}
    async with Cluster.open(tmp_path, **options) as cluster:
        await cluster.wait_ready(timeout=WAIT_S)
        assert (await cluster.status()).version > version
        assert sorted(one.name for one in await cluster.services.list()) == ["later", "web"]


async def test_a_node_that_is_not_ready_names_its_full_disk(
    tmp_path: Path, disks: list[Disk]
) -> None:
    async with one_node(state_dir=tmp_path) as cluster:
        disks[0].code = errno.ENOSPC
        with pytest.raises(Unavailable):
            await one_try(cluster, "refused")
        with pytest.raises(DeadlineExceeded, match="No space left on device"):
            await cluster.wait_ready(timeout=0.1)
        disks[0].code = 0


async def test_a_leader_with_a_full_disk_is_replaced(tmp_path: Path, disks: list[Disk]) -> None:
    async with LocalSwarm(3, 0, images=IMAGES, state_dir=tmp_path) as swarm:
        old = await swarm.leader()
        the_disk(old).code = errno.ENOSPC
        others = [node for node in swarm.managers if node is not old]
        await others[0].services.create("one", image="sleeper", replicas=0)
        await until(lambda: any(node.is_leader for node in others))
        assert not old.is_leader and await disk_error(old)
        # The other members commit more batches, which this member cannot write yet.
        for number in range(30):
            await others[0].services.create(f"s{number}", image="sleeper", replicas=0)
        stable = (await old.status()).log.stable_index
        leader = next(node for node in others if node.is_leader)
        lag = {f.node_id: f.lag for f in (await leader.status()).log.followers}
        assert lag[old.node_id] >= 30
        the_disk(old).code = 0

        async def has_caught_up() -> bool:
            log = (await old.status()).log
            return log.stable_index >= stable + 30 and not log.disk_error

        await until(has_caught_up)
        assert len(await old.services.list()) == 31


async def test_failed_disk_stays_unused_until_the_node_restarts(
    tmp_path: Path, disks: list[Disk]
) -> None:
    async with LocalSwarm(3, 0, images=IMAGES, state_dir=tmp_path) as swarm:
        old = await swarm.leader()
        others = [node for node in swarm.managers if node is not old]
        # A leader sends entries only to members that have stored its start.
        states = [node._store_backend.node.machine.manager.replica._s for node in others]
        await until(lambda: not any(map(unanswered_peers, states)))
        the_disk(old).code = errno.EIO
        await others[0].services.create("one", image="sleeper", replicas=0)
        await until(lambda: any(node.is_leader for node in others))
        the_disk(old).code = 0
        await others[0].services.create("two", image="sleeper", replicas=0)
        await until(lambda: old._store_backend.node.store.count("service") == 2)
        stable = (await old.status()).log.stable_index
        assert "Input/output error" in await disk_error(old), "what lies there is uncertain"
        name = await swarm.crash(old)
        again = await swarm.restart(name)

        async def goes_on() -> bool:
            return (await again.status()).log.stable_index > stable

        await until(goes_on)
        assert await disk_error(again) == ""
        assert sorted(one.name for one in await again.services.list()) == ["one", "two"]


async def test_autolock_encrypts_keys_once_the_full_disk_is_freed(
    tmp_path: Path, disks: list[Disk]
) -> None:
    """A manager whose disk is full when autolock is enabled encrypts its keys later."""
    async with LocalSwarm(3, 0, images=IMAGES, state_dir=tmp_path) as swarm:
        leader = await swarm.leader()
        slow = next(node for node in swarm.managers if node is not leader)
        name = swarm.name_of(slow)
        the_disk(slow).code = errno.ENOSPC
        await leader.update(autolock=True)
        await until(lambda: slow._store_backend.node.store.swarm.spec.autolock)
        assert not directory.FileDirectory.is_locked(tmp_path / name)
        the_disk(slow).code = 0
        await until(lambda: directory.FileDirectory.is_locked(tmp_path / name))
        ring = slow._store_backend.directory.ring
        await until(lambda: len(ring.ids) == 1)
