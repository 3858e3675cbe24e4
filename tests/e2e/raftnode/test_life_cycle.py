"""Members, logs and directories that are restarted, reused or replaced within one process."""

import asyncio
import os
import subprocess
import sys
import time
from contextlib import suppress
from random import Random
from unittest.mock import AsyncMock

import pytest
import trio
import trio.testing

from pyswarm.errors import ContractViolation, FailedPrecondition, Locked, SwarmError
from pyswarm.raft import HardState, Role
from pyswarm.raftnode import MemoryTransport, RaftNode, run_raft
from pyswarm.secretstore import UnlockKey
from pyswarm.storage import (
    Batch,
    FileDirectory,
    Identity,
    MemoryDirectory,
    MemoryStorage,
    Recovered,
)
from pyswarm.storage.files import SystemFiles
from pyswarm.storage.writer import SyncEstimate, until_done
from pyswarm.testing import LocalSwarm

ME = Identity("counter", "1")
BATCH = Batch(HardState(term=9))


class Counter:
    value = 0

    def apply(self, command):
        self.value += int(command)
        return self.value

    def snapshot(self):
        return b"%d" % self.value

    def restore(self, data):
        self.value = int(data)


class SlowFiles(SystemFiles):
    def sync_directory(self, path):
        time.sleep(0.002)

    def unlink(self, path):
        time.sleep(0.002)
        super().unlink(path)


class Nowhere:
    def load(self):
        return Recovered()

    def submit(self, batch, done, **options):
        trio.lowlevel.current_trio_token().run_sync_soon(done, None)


def member(log, hub=None, **options):
    transport = MemoryTransport({} if hub is None else hub, "a")
    options = {"id": 1, "founders": {1: "a"}, "refusals": (), "tick_seconds": 0.005, **options}
    return RaftNode(Counter(), log, transport, **options)


async def add_one(node):
    async with run_raft(node):
        return await node.propose(b"1", timeout=60)


@pytest.fixture(params=["asyncio", "trio"])
def run(request):
    return (lambda main: asyncio.run(main())) if request.param == "asyncio" else trio.run


@pytest.fixture(params=["files", "memory"])
def directory(request, tmp_path):
    if request.param == "memory":
        yield MemoryDirectory().open()
    else:
        with FileDirectory.open(tmp_path) as opened:
            yield opened


@pytest.mark.parametrize("restarts", [10, pytest.param(200, marks=pytest.mark.long)])
def test_restarts_on_a_slow_disk_lose_no_command_and_no_descriptor(run, tmp_path, restarts):
    async def main():
        rng, total, snapshots, descriptors = Random(1), 0, 0, []
        async with FileDirectory.open(tmp_path, files=SlowFiles()) as directory:
            for _ in range(restarts):
                log = directory.log(ME, segment_bytes=4096)
                async with run_raft(member(log, snapshot_entries=3)) as node:
                    for _ in range(rng.randint(1, 8)):
                        total += 1
                        assert await node.propose(b"1".rjust(700), timeout=60) == total
                    snapshots += node.metrics().snapshots_taken
                descriptors.append(len(os.listdir("/dev/fd")))
        assert snapshots > 0
        assert descriptors[-1] < descriptors[0] + 5
        async with FileDirectory.open(tmp_path) as directory:
            assert await add_one(member(directory.log(ME))) == total + 1

    run(main)


def test_a_load_waits_for_the_writes_in_flight(tmp_path):
    with FileDirectory.open(tmp_path, files=SlowFiles(), deliver=lambda call: call()) as directory:
        first = directory.log(ME)
        first.load()
        directory.disk.run(lambda: time.sleep(0.05))
        first.submit(BATCH, lambda error: None)
        assert directory.log(ME).load().hard_state.term == 9


def test_a_member_restarts_in_a_new_thread_on_a_quick_disk(tmp_path, monkeypatch):
    monkeypatch.setattr(SyncEstimate, "is_quick", lambda self, now: True)
    with FileDirectory.open(tmp_path) as directory:
        for total in (1, 2, 3):
            assert asyncio.run(add_one(member(directory.log(ME)))) == total
            time.sleep(0.01)  # the last reading of the ended thread's statistics expires


async def stopped_node(directory):
    await add_one(node := member(directory.log(ME)))
    await add_one(node)


async def running_node(directory):
    async with run_raft(member(directory.log(ME))) as node:
        await node.propose(b"1", timeout=60)
        await add_one(node)


async def second_member(directory):
    async with run_raft(member(directory.log(ME))) as node:
        await node.propose(b"1", timeout=60)
        await add_one(member(directory.log(ME)))


async def early_successor(directory):
    successor = member(directory.log(ME))
    await add_one(member(directory.log(ME)))
    await add_one(successor)


async def direct_write(directory):
    await add_one(member(directory.log(ME)))
    successor, log = member(directory.log(ME)), directory.log(ME)
    await until_done(lambda done: log.submit(Batch(log.load().hard_state), done))
    await add_one(successor)


@pytest.mark.parametrize(
    ("misuse", "message"),
    [
        (stopped_node, "runs only once"),
        (running_node, "already running"),
        (second_member, "already running"),
        (early_successor, "written since"),
        (direct_write, "written since"),
    ],
)
def test_a_second_writer_is_refused_and_nothing_is_lost(run, directory, misuse, message):
    async def main():
        with pytest.raises(FailedPrecondition, match=message):
            await misuse(directory)
        assert await add_one(member(directory.log(ME))) == 2

    run(main)


def test_a_successor_waits_for_a_member_that_was_just_cancelled():
    async def serve(node, task_status):
        with trio.CancelScope() as scope:
            async with run_raft(node):
                task_status.started(scope)
                await trio.sleep_forever()

    async def main():
        log = MemoryStorage()
        async with trio.open_nursery() as nursery:
            for total in range(1, 30):
                scope = await nursery.start(serve, node := member(log))
                assert await node.propose(b"1", timeout=60) == total
                await trio.sleep(0.1)
                scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def test_a_second_writer_of_an_empty_custom_storage_is_refused():
    storage = Nowhere()
    early = member(storage)
    async with run_raft(member(storage)):
        with pytest.raises(FailedPrecondition, match="already running"):
            await add_one(member(storage))
        assert await add_one(member(storage, id=2, founders={2: "a"})) == 1  # another log
    with pytest.raises(FailedPrecondition, match="written since"):
        await add_one(early)


async def test_a_member_whose_transport_did_not_start_can_be_run_again(monkeypatch):
    node = member(MemoryStorage())
    with monkeypatch.context() as patch, pytest.raises(OSError, match="in use"):
        patch.setattr(MemoryTransport, "run", AsyncMock(side_effect=OSError("in use")))
        await add_one(node)
    assert await add_one(node) == 1


async def test_a_custom_storage_that_keeps_its_log_has_one_writer():
    class Wrapper:
        def __init__(self):
            self.inner = MemoryStorage()

        def __getattr__(self, name):
            return getattr(self.inner, name)

    storage = Wrapper()
    async with run_raft(member(storage)) as node:
        await node.propose(b"1")
        with pytest.raises(FailedPrecondition, match="already running"):
            await add_one(member(storage))


async def test_a_look_at_the_log_does_not_disturb_its_running_member(directory):
    async with run_raft(member(directory.log(ME))) as node, trio.open_nursery() as nursery:
        await node.propose(b"1")
        nursery.start_soon(node.propose, b"1")
        for _ in range(10):
            await trio.lowlevel.checkpoint()
            directory.log(ME).load()
    assert await add_one(member(directory.log(ME))) == 3


@pytest.mark.parametrize("is_loaded", [True, False])
def test_new_keys_reach_the_running_member_and_not_a_later_log_object(run, tmp_path, is_loaded):
    key = UnlockKey(bytes(32))

    async def main():
        directory = FileDirectory.open(tmp_path)
        async with directory, run_raft(member(directory.log(ME))) as node:
            await node.propose(b"1", timeout=60)
            look = directory.log(ME)
            if is_loaded:
                look.load()
            await directory.rewrap(key, 1)
            await node.propose(b"1", timeout=60)
        async with FileDirectory.open(tmp_path, unlock_key=key) as directory:
            assert await add_one(member(directory.log(ME))) == 3

    run(main)


@pytest.mark.parametrize("ending", ["block", "failure", "closed directory"])
def test_a_stopped_member_does_not_lead(run, tmp_path, ending):
    async def main():
        async with FileDirectory.open(tmp_path) as directory:
            block = run_raft(node := member(directory.log(ME)))
            await (await block.start()).propose(b"1", timeout=60)
            assert node.is_leader
            if ending == "block":
                await block.aclose()
            elif ending == "closed directory":
                await directory.aclose()
            with pytest.raises(SwarmError):
                await node.propose(b"no number", timeout=60)
            assert (node.is_leader, node.leader) == (False, None)
            for status in (node.status(), node.metrics().status):
                assert (status.role, status.leader) == (Role.FOLLOWER, None)
            with suppress(ExceptionGroup, ContractViolation):
                await block.aclose()

    run(main)


def test_every_method_of_a_directory_works_beside_its_running_member(run, directory):
    async def main():
        log = directory.log(ME)
        async with run_raft(member(log)) as node:
            for total in range(1, 20):
                directory.state.save("name", b"%d" % total)
                await directory.state.flush()
                assert await node.propose(b"1", timeout=60) == total
            await until_done(lambda done: directory.state.delete("name", done))
            await directory.rewrap(None, 0)
        await log.aclose()
        await until_done(directory.drop_log)
        assert not directory.has_log()
        await directory.aclose()
        await log.aclose()

    run(main)


MISUSES = """
import tempfile
from pyswarm import ipam, raft, secretstore
from pyswarm.errors import ContractViolation
from pyswarm.raftnode import TcpTransport
from pyswarm.storage import Batch, FileDirectory, Identity

def log():
    return directory.log(Identity("group", "1"))

def write(storage):
    storage.submit(Batch(raft.HardState(term=1)), lambda error: None)

directory = FileDirectory.open(tempfile.mkdtemp(dir="."), deliver=lambda call: call())
first, second = log(), log()
first.load(), second.load(), write(first)
alone = raft.Configuration((raft.Member(1),), next_member_id=2, epoch=7)
replica = raft.Replica(raft.RaftConfig(id=1), raft.Rng("seed"), bootstrap=alone)
replica.advance(ready := replica.ready())
for number, misuse in enumerate([
    first.load,
    first.start_empty,
    lambda: write(log()),
    lambda: write(second),
    lambda: (directory.close(), write(first)),
    lambda: directory.state.save("name", b""),
    lambda: ipam.Journal().rollback(0),
    lambda: TcpTransport("127.0.0.1:1", server_tls=object()),
    lambda: replica.advance(ready),
    lambda: replica.snapshot_at(9, [b"x"]),
    lambda: raft.Replica(raft.RaftConfig(id=2), raft.Rng("seed"), bootstrap=alone),
    lambda: raft.Configuration((raft.Member(2), raft.Member(1)), next_member_id=3, epoch=7),
    lambda: secretstore.new_sealing_key(id=0),
]):
    try:
        misuse()
        print("accepted:", number)
    except ContractViolation:
        pass
print(directory.state.names())
"""


def test_misuse_gets_a_typed_error_without_assertions(tmp_path):
    command = [sys.executable, "-O", "-c", MISUSES]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (result.stdout, result.stderr) == ("[]\n", "")


async def write_after_close(directory):
    await directory.aclose()
    directory.state.save("name", b"")


async def run_after_close(directory):
    await directory.aclose()
    await add_one(member(directory.log(ME)))


async def open_twice(directory):
    directory.open()


async def use_two_identities(directory):
    assert directory.log(ME) is not directory.log(Identity("other", "1"))


async def write_before_load(directory):
    directory.log(ME).submit(BATCH, lambda error: None)


async def share_an_address(directory):
    hub = {}
    async with run_raft(member(MemoryStorage(), hub)):
        await add_one(member(MemoryStorage(), hub))


async def restart_properly(directory):
    for _ in range(2):
        await add_one(member(directory.log(ME)))
        await directory.aclose()
        directory.open()


@pytest.mark.parametrize(
    ("use", "error"),
    [
        (write_after_close, "disk is closed"),
        (run_after_close, "disk is closed"),
        (open_twice, "in use by another node"),
        (use_two_identities, "belongs to"),
        (write_before_load, "written before it was read"),
        (share_an_address, "is in use"),
    ],
)
async def test_a_double_refuses_what_the_real_part_refuses(use, error):
    with pytest.RaisesGroup(
        pytest.RaisesExc(match=error), allow_unwrapped=True, flatten_subgroups=True
    ):
        await use(MemoryDirectory().open())


async def test_a_double_accepts_a_proper_restart():
    await restart_properly(directory := MemoryDirectory().open())
    assert directory.has_log()


async def test_a_local_swarm_in_memory_needs_its_unlock_key():
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        await cluster.update(autolock=True)
        key = await cluster.unlock_key()
        await swarm.advance(1)
        await swarm.stop("node-1")
        with pytest.raises(Locked):
            await swarm.restart("node-1")
        await swarm.restart("node-1", unlock_key=key)
        await swarm.leader()
