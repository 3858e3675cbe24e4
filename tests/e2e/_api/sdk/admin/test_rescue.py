"""``cluster.recover()`` and ``cluster.backup()`` over ``pyswarm://``, with replicas on loopback."""

import json
import os
import sys

import pytest
import trio

import pyswarm
from pyswarm import Cluster, FailedPrecondition, PermissionDenied
from pyswarm._api.sdk.backends.local import forming
from pyswarm._api.sdk.backends.local.backup import restore
from pyswarm._core.node.base.inputs import RefuseDisk
from pyswarm._core.node.formation import PeerState
from pyswarm._core.replicas import supervisor
from pyswarm._runtime import commit_hint
from pyswarm._runtime.tls.forming import ask_peer
from pyswarm.raft.starts import OUTDATED
from pyswarm.secretstore import UnlockKey
from support.recovery import SECRET, Note, notes, replicas, write
from support.swarms import WAIT_S, executor

pytestmark = pytest.mark.long


async def test_a_client_recovers_diskless_replicas_and_keeps_its_connection(caplog):
    async with replicas(None, 3) as group, Cluster.connect(group.url, secret=SECRET) as client:
        await write(group, "kept")
        with pytest.raises(FailedPrecondition, match="has a leader"):
            await client.recover()
        await group.crash(0, 1)
        plan = await client.recover(dry_run=True)
        assert (plan.survivor, plan.followers, plan.missing) == ("r2", (), ("r0", "r1"))
        assert not (await client.health()).is_ready
        assert (await client.recover()).survivor == "r2"
        assert "node.recovering" in caplog.text and "node.failed" not in caplog.text
        assert await notes(client) == await notes(group.running[2]) == {"kept"}
        assert [one.code for one in (await client.health()).problems] == ["few-voters"]
        await group.start(0, 1)
        await group.until_whole()
        assert await notes(group.running[0]) == {"kept"}


@pytest.mark.release
async def test_the_most_recent_survivor_is_chosen_and_the_other_follows(tmp_path):
    async with replicas(tmp_path, 5, managers=5) as group:
        await group.crash(4)
        await group.running[0].update(autolock=True)
        key = await group.running[0].unlock_key()
        await write(group, "recent")
        assert await notes(group.running[3]) == {"recent"}
        await group.crash(0, 1, 2)
        await group.until(lambda: not group.running[3].is_leader)  # or it would send r4 the note
        group.launch(4)  # it lacks the note, and waits for a leader
        async with await group.connection_to(4) as client:
            recovery = await client.recover()
            assert (recovery.survivor, recovery.followers) == ("r3", ("r4",))
            assert await notes(client) == {"recent"}
        await group.until(lambda: 4 in group.running)
        await group.start(0, 1, 2, unlock_key=key)  # a majority of the former voters
        await group.until_whole()
        assert await notes(group.running[0]) == {"recent"}


@pytest.mark.release
async def test_a_replica_that_crashed_right_after_joining_can_be_recovered(tmp_path, monkeypatch):
    monkeypatch.setattr(commit_hint, "SAVE_EVERY_S", 3600)  # the crash precedes any periodic save
    async with replicas(tmp_path, 3) as group:
        founder = min(await group.running[0].nodes.list(), key=lambda node: node.created_at)
        number = 1 if founder.hostname == "r0" else 0
        await group.crash(0, 1, 2)
        group.launch(number)
        async with await group.connection_to(number) as client:
            assert (await client.recover()).survivor == f"r{number}"
        await group.until(lambda: number in group.running)


@pytest.mark.release
async def test_former_voters_that_have_revived_the_old_swarm_yield(tmp_path, monkeypatch):
    monkeypatch.setattr(supervisor, "WATCH_EVERY_S", 0.2)
    async with replicas(tmp_path, 3) as group:
        await group.crash(0, 1)
        await group.running[2].recover()
        await write(group, "new")
        await group.crash(2)
        await group.start(0, 1)
        await write(group, "forked")
        await group.start(2)
        await group.until_whole()
        assert [await notes(one) for one in group.running.values()] == [{"new"}] * 3
        assert len(list((tmp_path / "0").glob("*/raft"))) == 1  # the fork is set aside


@pytest.mark.release
async def test_the_command_recovers_from_a_spare(tmp_path):
    async def command(*words):
        line = [sys.executable, "-m", "pyswarm", "--on", group.url, *words]
        done = await trio.run_process(
            line, env={**os.environ, "PYSWARM_SECRET": SECRET}, capture_stdout=True
        )
        return done.stdout.decode()

    async with replicas(tmp_path, 4) as group:
        await write(group, "kept")
        assert (await command("node", "ls")).count("manager, spare") == 1
        await group.crash(*await group.voters())
        [(number, spare)] = group.running.items()
        await command("backup", "--stale", group.url, str(tmp_path / "backup"))
        assert (tmp_path / "backup" / "backup.json").is_file()
        assert f"Would recover from r{number}" in await command("swarm", "recover", "--dry-run")
        async with Cluster.connect(group.url, secret=SECRET, write=False) as reader:
            with pytest.raises(PermissionDenied):
                await reader.recover()
        assert len(json.loads(await command("swarm", "recover", "--json"))["missing"]) == 3
        assert await notes(spare) == {"kept"}
        assert "warning: only 1 of 3 voters" in await command("status", "--check")


async def test_a_crash_releases_the_state_directory_before_the_cluster_is_closed(tmp_path):
    crashed = await Cluster.open_or_init(tmp_path, executor=executor()).start()
    try:
        await crashed.objects(Note).create("kept", Note("kept"))
        await crashed.crash()
        async with Cluster.open_or_init(tmp_path, executor=executor()) as reopened:
            await reopened.wait_ready(timeout=WAIT_S)
            assert await notes(reopened) == {"kept"}
    finally:
        await crashed.aclose()


async def test_a_swarm_without_replicas_names_its_own_way_of_recovery():
    async with Cluster.init() as cluster:
        with pytest.raises(FailedPrecondition) as caught:
            await cluster.recover()
        assert "force_new_cluster" in caught.value.hint


async def test_a_client_writes_a_locked_backup_on_its_own_host(tmp_path):
    async with (
        replicas(None, 1, managers=1) as group,
        Cluster.connect(group.url, secret=SECRET) as client,
    ):
        await client.update(autolock=True)
        key, names = await client.unlock_key(), {str(number) for number in range(12)}
        for name in names:  # more than one frame
            await client.objects(Note).create(name, Note(os.urandom(100_000).hex()))
        backup = await client.backup(tmp_path / "backup")
        assert backup.locked and backup.path == tmp_path / "backup"
        with pytest.raises(pyswarm.AlreadyExists):
            await client.backup(tmp_path / "backup")
    await restore(tmp_path / "backup", tmp_path / "state", unlock_key=UnlockKey.parse(key))
    async with Cluster.open(tmp_path / "state", unlock_key=key) as restored:
        assert await notes(restored) == names


@pytest.mark.release
async def test_a_replica_whose_disk_is_refused_follows_and_is_not_missing(tmp_path, caplog):
    async with replicas(tmp_path, 3) as group:
        await write(group, "kept")
        assert await notes(group.running[2]) == {"kept"}
        await group.crash(0)
        group.scopes[2].cancel()
        await group.until(lambda: 2 not in group.running)
        group.running[1]._backend.node.driver.act(RefuseDisk(OUTDATED))
        await group.until(lambda: "these do not answer" in caplog.text)
        (problem,) = (await group.running[1].health()).problems
        assert problem.code == "stopped" and "without a restart" in problem.message
        assert group.addrs[0] in problem.message and "recover" not in problem.message
        group.launch(2)
        async with await group.connection_to(2) as client:
            recovery = await client.recover()
            assert (recovery.followers, recovery.missing) == (("r1",), ("r0",))
            assert await notes(client) == {"kept"}


async def test_a_peer_may_ask_just_before_the_node_is_supervised(monkeypatch):
    run = forming.ReplicaStartup._run

    async def run_after_a_question(self, member, *, task_status):
        caller = PeerState("run", node_id="peer", swarm_id=member.swarm_id)
        answer = await ask_peer(member.addr, self._peers.keys, caller=caller)
        assert answer.node_id == member.node_id
        await run(self, member, task_status=task_status)

    monkeypatch.setattr(forming.ReplicaStartup, "_run", run_after_a_question)
    async with replicas(None, 1, managers=1) as group:
        await write(group, "started")


async def test_releasing_a_halted_node_leaves_the_disk_of_its_successor_open(tmp_path):
    async with replicas(tmp_path / "old", 1, managers=1) as old:
        member = old.running[0]._backend
        async with replicas(tmp_path / "new", 1, managers=1) as new:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(member.release_node)  # as `crash()` does during a rejoin
                await trio.lowlevel.checkpoint()
                await trio.lowlevel.checkpoint()
                member.node.crash()
                member.continue_with(new.running[0]._backend)
            await new.running[0].objects(Note).create("note", Note("note"))


@pytest.mark.release
@pytest.mark.parametrize("has_successor", [False, True])
async def test_a_crash_ends_a_rejoin(tmp_path, monkeypatch, has_successor):
    async with replicas(tmp_path, 3) as group:
        cluster, reached = group.running[1], trio.Event()

        async def stall(*arguments):
            reached.set()
            await trio.sleep_forever()

        step = "_wait_ready" if has_successor else "_perform_on_disk"
        with monkeypatch.context() as patch, trio.fail_after(WAIT_S):
            patch.setattr(forming.ReplicaStartup, step, stall)
            cluster._backend.node.driver.act(RefuseDisk(OUTDATED))
            await reached.wait()
            await cluster.crash()
        assert "without a restart" not in (await cluster.health()).problems[0].message
        with trio.fail_after(WAIT_S):
            assert await cluster.wait_stopped() == "crashed"
        del group.running[1]
        await group.start(1)  # its directory and its address are free
        await write(group, "restarted")
