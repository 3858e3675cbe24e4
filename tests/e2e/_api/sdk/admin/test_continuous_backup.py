"""``backup=`` with a directory: replicas and single nodes that lose their disks."""

from __future__ import annotations

import logging
import shutil
import socket
from datetime import UTC, datetime
from functools import partial

import pytest
import trio

import pyswarm
from pyswarm import BackupPolicy, Cluster
from pyswarm._api.sdk.backends.local.restoring import summarize
from pyswarm._core.backups import founding, writer
from pyswarm._core.node import shutdown
from pyswarm._core.node.base.inputs import RefuseDisk
from pyswarm._core.node.members.divergence import DIVERGED
from pyswarm._runtime.backups import backup_restore, backup_stream
from pyswarm.raft.starts import OUTDATED
from support.backups import OTHER_SECRET, backed_up, names, node, policy, problems, with_configs
from support.held_objects import Member
from support.replicas import SECRET, replicas
from support.swarms import WAIT_S, executor, free_ports, until

pytestmark = pytest.mark.long


@pytest.fixture
def quick(monkeypatch):
    """Shorten the heartbeat, and the silence after which a location counts as abandoned."""
    monkeypatch.setattr(writer, "HEARTBEAT_S", 0.05)
    monkeypatch.setattr(founding, "SILENCE_S", 0.3)
    monkeypatch.setattr(backup_restore, "WATCH_EVERY_S", 0.05)


async def refusal(block) -> pyswarm.SwarmError:
    with pytest.raises(pyswarm.SwarmError) as caught:
        async with block:
            pass
    return caught.value


async def test_a_clean_stop_loses_nothing_and_tokens_keep_growing(tmp_path):
    slow = policy(tmp_path, interval="1h")
    async with node(tmp_path, "first", slow) as cluster:
        swarm_id, node_id = (await cluster.swarm()).id, cluster.node_id
        await cluster.secrets.create("password", b"in the clear")
        async with cluster.lock("job") as lease:
            token = lease.token
        await cluster.configs.create("last-write", b"x")
    stored = b"".join(path.read_bytes() for path in (tmp_path / "backup").glob("*/*"))
    assert b"last-write" not in stored and swarm_id.encode() not in stored
    async with node(tmp_path, "second", slow) as cluster:
        assert await names(cluster) == ["last-write"]
        assert ((await cluster.swarm()).id, cluster.node_id) == (swarm_id, node_id)
        async with cluster.lock("job") as lease:
            assert lease.token > token + 3000e6
        assert await cluster.check() == []
    async with node(tmp_path, "second", slow) as cluster:
        assert await names(cluster) == ["last-write"]


async def test_a_replica_without_a_disk_restores_and_only_the_first_start_warns(tmp_path, caplog):
    addr = f"127.0.0.1:{free_ports(1)[0]}"

    def form(**options):
        options |= {"peers": [addr], "listen_addr": addr, "executor": executor()}
        return Cluster.form(None, secret=SECRET, backup=tmp_path / "backup", **options)

    error = await refusal(form(bootstrap_expect=0, timeout=1.0))
    assert isinstance(error, pyswarm.Unavailable) and not (tmp_path / "backup").exists()
    with caplog.at_level(logging.WARNING):
        for number, options in enumerate([{}, {"bootstrap_expect": 0}, {}]):
            async with form(**options) as cluster:
                await cluster.configs.create(f"run-{number}", b"x")
                assert len(await names(cluster)) == number + 1
                assert [one.id for one in await cluster.nodes.list()] == [cluster.node_id]
    assert caplog.text.count("creating a new, empty swarm") == 1


async def test_a_worker_follows_restores_but_not_a_superseded_swarm(tmp_path):
    addr = f"127.0.0.1:{free_ports(1)[0]}"

    def form(name, **options):
        options = {"backup": tmp_path / "backup", "executor": executor()} | options
        return Cluster.form(
            tmp_path / name, peers=[addr], listen_addr=addr, secret=SECRET, **options
        )

    async def until_with(cluster):
        agent = worker._store_backend.node.machine.agent
        await until(lambda: bool(agent.session_id) and agent.manager.node_id == cluster.node_id)

    options = {"state_dir": tmp_path / "worker", "executor": executor()}
    async with form("first") as cluster:
        await cluster.update(heartbeat_period=0.5)
        token = await cluster.join_token()
        async with Cluster.join([addr], token, listen_addr="127.0.0.1:0", **options) as worker:
            await until_with(cluster)
    async with Cluster.open(tmp_path / "worker", executor=executor()) as worker:
        for name in "second", "third":
            async with form(name) as cluster:
                await until_with(cluster)
        session = worker._store_backend.node.machine.agent._session
        async with form("first", backup=None):
            await until(lambda: "another manager answers" in session.reason)
            assert not session.is_open
        async with form("third") as cluster:
            await until_with(cluster)


async def test_three_replicas_scale_to_zero_and_back(tmp_path, monkeypatch):
    # The last replica closes the backup only if the others have announced their stop in time.
    monkeypatch.setattr(shutdown, "HAND_OVER_S", 5.0)
    backup = policy(tmp_path, interval="1h", secret=None)
    async with replicas(tmp_path, 3) as group:
        for run, order in enumerate([[(0, 1, 2)], [(0,), (1,), (2,)], [(2,), (1, 0)], []]):
            await group.start(0, 1, 2, backup=backup)
            assert len(await names(group.running[1])) == run
            await group.running[2].configs.create(f"run-{run}", b"x")
            assert len(await group.running[0].nodes.list()) == 3
            if not order:
                return
            for numbers in order:
                await group.stop(*numbers)
            assert (await summarize(backup, SECRET, None, verify=True)).is_closed
            for number in range(3):
                shutil.rmtree(tmp_path / str(number))


async def test_of_groups_that_cannot_see_each_other_one_founds_and_the_others_join(tmp_path):
    async with replicas(tmp_path, 3) as group, trio.open_nursery() as nursery:
        for number, addr in enumerate(group.addrs):
            options = {"peers": [addr], "bootstrap_expect": 1, "backup": tmp_path / "backup"}
            nursery.start_soon(lambda n=number, o=options: group.start(n, **o))
        await until(lambda: len(group.running) == 3)
        assert len({(await one.swarm()).id for one in group.running.values()}) == 1


async def test_a_swarm_that_was_replaced_keeps_its_state_and_refuses_writes(tmp_path, quick):
    async with node(tmp_path, "old") as cluster:
        await cluster.configs.create("before", b"x")
        await backed_up(cluster)
        await cluster.crash()
    async with node(tmp_path, "new") as cluster:
        await cluster.configs.create("after", b"x")
    for backup in ({"backup": policy(tmp_path)}, {}):
        async with Cluster.open(tmp_path / "old", executor=executor(), **backup) as cluster:
            assert await names(cluster) == ["before"]
            with pytest.raises(pyswarm.FailedPrecondition, match="accepts no writes"):
                await cluster.configs.create("lost", b"x")
            assert "superseded" in await problems(cluster)
            assert not (await cluster.health()).is_ready
    options = {"backup": policy(tmp_path), "executor": executor(), "force_new_cluster": True}
    async with Cluster.open(tmp_path / "old", **options) as cluster:
        await cluster.wait_ready(timeout=WAIT_S)
        await cluster.configs.create("chosen", b"x")
    async with node(tmp_path, "third") as cluster:
        assert await names(cluster) == ["before", "chosen"]


async def assert_refuses_writes(cluster: Cluster, advice: str) -> None:
    with pytest.raises(pyswarm.FailedPrecondition, match="accepts no writes") as caught:
        await cluster.configs.create("refused", b"x")
    assert advice in caught.value.hint and advice in (await problems(cluster))["superseded"]
    assert not (await cluster.health()).is_ready


@pytest.mark.parametrize("is_used", [False, True])
async def test_a_swarm_that_was_pointed_at_a_copy_works_again_at_its_location(tmp_path, is_used):
    await with_configs(tmp_path, "a")
    copy = BackupPolicy(tmp_path / "copy", secret=SECRET)
    pyswarm.restore(policy(tmp_path), copy)
    await with_configs(tmp_path, "b")
    if is_used:
        async with node(tmp_path, "trial", copy):
            pass
    stored = set((tmp_path / "copy").glob("*/*"))
    async with node(tmp_path, "first", copy) as cluster:
        await assert_refuses_writes(cluster, "change it back" if is_used else "previous location")
    assert set((tmp_path / "copy").glob("*/*")) == stored
    await with_configs(tmp_path, "c")
    async with Cluster.open(tmp_path / "first", executor=executor()) as cluster:
        assert "superseded" not in await problems(cluster)
    async with node(tmp_path, "second") as cluster:
        assert await names(cluster) == ["a", "b", "c"]


async def test_a_swarm_continues_once_the_unused_copy_at_its_location_is_gone(tmp_path):
    await with_configs(tmp_path, "a")
    copy = BackupPolicy(tmp_path / "copy", secret=SECRET)
    pyswarm.restore(policy(tmp_path), copy)
    async with node(tmp_path, "first", copy) as cluster:
        await assert_refuses_writes(cluster, "an empty one")
        (tmp_path / "copy").rename(tmp_path / "away")
        await backed_up(cluster)
        await cluster.configs.create("b", b"x")
    async with node(tmp_path, "second", copy) as cluster:
        assert await names(cluster) == ["a", "b"]


async def test_a_replaced_swarm_stays_superseded_at_an_empty_location(tmp_path):
    await with_configs(tmp_path, "a")
    async with node(tmp_path, "new"):
        pass
    for location in "backup", "mistyped":
        backup = BackupPolicy(tmp_path / location, secret=SECRET)
        async with node(tmp_path, "first", backup) as cluster:
            await assert_refuses_writes(cluster, "take a single backup")
            await cluster.backup(tmp_path / f"single-{location}")
    assert not (tmp_path / "mistyped").exists()


@pytest.mark.parametrize("cause", ["takeover", "takeover after a copy", "old disk"])
async def test_a_replaced_swarm_stays_superseded_at_its_former_location(tmp_path, cause):
    former, copy = (BackupPolicy(tmp_path / name, secret=SECRET) for name in ("former", "copy"))
    async with node(tmp_path, "first", former):
        pass
    await with_configs(tmp_path, "a")
    if cause == "takeover after a copy":
        pyswarm.restore(policy(tmp_path), copy)
        for name in "trial", "first":
            async with node(tmp_path, name, copy):
                pass
    if cause == "old disk":
        shutil.copytree(tmp_path / "first", tmp_path / "new")
    async with node(tmp_path, "new") as cluster:
        await cluster.configs.create("b", b"x")
    for backup in policy(tmp_path), former:
        async with node(tmp_path, "first", backup) as cluster:
            await assert_refuses_writes(cluster, "take a single backup")


@pytest.mark.release
async def test_replicas_without_disks_undo_a_deployment_with_an_unused_copy(tmp_path):
    copy = BackupPolicy(tmp_path / "copy", secret=SECRET)

    async def replace(number: int, backup: BackupPolicy) -> None:
        await group.stop(number)
        shutil.rmtree(tmp_path / str(number))
        await group.start(number, backup=backup)

    async def is_superseded() -> bool:
        return any(["superseded" in await problems(one) for one in group.running.values()])

    async with replicas(tmp_path, 3) as group:
        await group.start(0, 1, 2, backup=policy(tmp_path))
        await backed_up(next(one for one in group.running.values() if one.is_leader))
        pyswarm.restore(policy(tmp_path), copy)
        await group.running[0].configs.create("after-the-copy", b"x")
        for number in range(3):
            await replace(number, copy)
        await until(is_superseded)
        for number in sorted(range(3), key=lambda number: group.running[number].is_leader):
            await replace(number, policy(tmp_path))
        await group.running[0].configs.create("undone", b"x")
        assert await names(group.running[1]) == ["after-the-copy", "undone"]


@pytest.mark.parametrize("end", ["stop", "crash"])
async def test_a_swarm_that_takes_its_location_back_grants_higher_tokens(tmp_path, quick, end):
    await with_configs(tmp_path, "a")
    async with node(tmp_path, "new") as cluster:
        async with cluster.lock("job") as lease:
            token = lease.token
        if end == "crash":
            await cluster.crash()
    options = {"backup": policy(tmp_path), "executor": executor(), "force_new_cluster": True}
    async with Cluster.open(tmp_path / "first", **options) as cluster:
        if end == "crash":
            await backed_up(cluster)
            await until(lambda: cluster._backend.node.backup._writer.owed_token_time is None)
        async with cluster.lock("job") as lease:
            assert lease.token > token


async def test_a_copied_backup_grants_higher_tokens_than_its_source_did_afterwards(tmp_path):
    await with_configs(tmp_path, "a")
    copy = BackupPolicy(tmp_path / "copy", secret=SECRET)
    pyswarm.restore(policy(tmp_path), copy)
    for name in ("second", "third"):
        async with node(tmp_path, name) as cluster, cluster.lock("job") as lease:
            token = lease.token
    async with node(tmp_path, "switched", copy) as cluster, cluster.lock("job") as lease:
        assert lease.token > token


async def test_an_old_copy_of_the_disk_does_not_overwrite_the_backup(tmp_path):
    await with_configs(tmp_path, "a")
    shutil.copytree(tmp_path / "first", tmp_path / "copy")
    await with_configs(tmp_path, *"bcdefghi")
    async with node(tmp_path, "copy") as cluster:
        with pytest.raises(pyswarm.FailedPrecondition, match="accepts no writes"):
            await cluster.configs.create("lost", b"x")
    async with node(tmp_path, "new") as cluster:
        assert await names(cluster) == list("abcdefghi")


@pytest.mark.parametrize("restarts", [0, 1])
async def test_an_old_copy_that_outgrows_an_unreachable_backup_does_not_overwrite_it(
    tmp_path, restarts
):
    """Both histories use the same Raft term, so only the contents of their entries differ."""
    await with_configs(tmp_path, "a")
    shutil.copytree(tmp_path / "first", tmp_path / "copy")
    await with_configs(tmp_path, "b")
    location = tmp_path / "backup"
    location.rename(tmp_path / "away")
    location.write_text("not a directory")
    for start in range(restarts + 1):
        async with node(tmp_path, "copy") as cluster:
            for number in range(20):
                await cluster.configs.create(f"fork-{start}-{number}", b"x")
            if start < restarts:
                await cluster.crash()
                continue
            location.unlink()
            (tmp_path / "away").rename(location)
            await until(partial(has_read_the_backup, cluster))
            assert "superseded" in await problems(cluster)
    async with node(tmp_path, "new") as cluster:
        assert await names(cluster) == ["a", "b"]


@pytest.mark.parametrize("disk", ["first", "copy"])
async def test_a_backup_directory_that_is_mounted_late_stays_intact(tmp_path, disk):
    await with_configs(tmp_path, "a")
    shutil.copytree(tmp_path / "first", tmp_path / "copy")
    await with_configs(tmp_path, "b")
    location, volume, interim = tmp_path / "backup", tmp_path / "volume", []
    location.rename(volume)
    async with node(tmp_path, disk) as cluster:
        for number in range(len(list(volume.glob("log/*"))) + 1):
            interim.append(f"interim-{number:02}")
            await cluster.configs.create(interim[-1], b"x")
            await backed_up(cluster)
        location.rename(tmp_path / "mount-point")
        volume.rename(location)
        await cluster.configs.create("last", b"x")
        await until(partial(has_read_the_backup, cluster))
        assert ("superseded" in await problems(cluster)) == (disk == "copy")
    await summarize(policy(tmp_path), None, None, verify=True)
    async with node(tmp_path, "new") as cluster:
        assert await names(cluster) == ["a", "b", *([*interim, "last"] if disk == "first" else [])]


async def test_an_empty_replica_says_that_it_waits_for_a_superseded_peer(tmp_path, caplog):
    options = {"backup": policy(tmp_path), "managers": 1}
    async with replicas(tmp_path, 2) as group:
        await group.start(0, peers=group.addrs[:1], **options)
        await group.stop(0)
        await with_configs(tmp_path, "later")
        await group.start(0, peers=group.addrs[:1], **options)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(group.refusal, 1, timeout=None, **options))
            await until(lambda: "their backup has continued without them" in caplog.text)
            nursery.cancel_scope.cancel()
        assert isinstance(
            await group.refusal(1, timeout=1, **options), pyswarm.errors.PeerUnreachable
        )


async def has_read_the_backup(cluster: Cluster) -> bool:
    return "superseded" in await problems(cluster) or (await cluster.status()).backup_lag_s == 0


async def test_a_running_swarm_keeps_its_location(tmp_path, quick, monkeypatch):
    monkeypatch.setattr(founding, "SILENCE_S", WAIT_S)
    async with node(tmp_path, "first") as cluster:
        await cluster.configs.create("mine", b"x")
        assert "a running swarm" in (await refusal(node(tmp_path, "second"))).message
    error = await refusal(Cluster.init(backup=policy(tmp_path), executor=executor()))
    assert isinstance(error, pyswarm.AlreadyExists)
    async with Cluster.init(state_dir=tmp_path / "other", executor=executor()):
        pass
    async with node(tmp_path, "other") as cluster:
        assert "another swarm" in (await problems(cluster))["backup"]
    async with node(tmp_path, "third") as cluster:
        assert await names(cluster) == ["mine"]


@pytest.mark.parametrize("fault", ["flip", "truncate", "remove", "swap"])
async def test_damage_is_an_error_and_never_an_older_or_empty_state(tmp_path, fault):
    await with_configs(tmp_path, "a", "b")
    location = tmp_path / "backup"
    paths = sorted(location.glob("*/*"))
    for path in paths:
        if fault == "remove" and path == paths[0]:
            continue  # nothing can show that a newer record once existed
        data, other = path.read_bytes(), paths[paths.index(path) - 1].read_bytes()
        middle = len(data) // 2
        flipped = data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :]
        path.unlink()
        if fault != "remove":
            path.write_bytes({"flip": flipped, "truncate": data[:middle], "swap": other}[fault])
        with pytest.raises((pyswarm.FailedPrecondition, pyswarm.WrongSecret)):
            await summarize(location, SECRET, None, verify=True)
        if path in (paths[0], paths[-1]):
            await refusal(node(tmp_path, "second"))
        path.write_bytes(data)
    shutil.rmtree(location / "log")
    assert "log/ is missing" in (await refusal(node(tmp_path, "second"))).message


@pytest.mark.parametrize("folder", ["", "log", "snapshots"])
@pytest.mark.parametrize("end", ["stop", "crash"])
async def test_the_leader_replaces_a_deleted_backup(tmp_path, monkeypatch, caplog, folder, end):
    if end == "crash":
        monkeypatch.setattr(writer, "LIST_EVERY_S", 0.05)
    async with node(tmp_path, "first") as cluster:
        await cluster.configs.create("before", b"x")
        await backed_up(cluster)
        (tmp_path / "backup" / folder).rename(tmp_path / "deleted")
        await cluster.configs.create("after", b"x")
        await backed_up(cluster)
        if end == "crash":
            await until(lambda: "uploading the state again" in caplog.text)
            await backed_up(cluster)
            await cluster.crash()
    await summarize(policy(tmp_path), None, None, verify=True)
    pyswarm.restore(policy(tmp_path), tmp_path / "second")
    async with Cluster.open(tmp_path / "second", executor=executor()) as cluster:
        assert await names(cluster) == ["after", "before"]


async def test_replacing_one_deleted_record_keeps_the_earlier_states(tmp_path):
    async with node(tmp_path, "first") as cluster:
        await cluster.configs.create("early", b"x")
        await backed_up(cluster)
        at = datetime.fromtimestamp(cluster.now(), UTC)
        await cluster.configs.create("middle", b"x")
        await backed_up(cluster)
        newest = min((tmp_path / "backup" / "log").iterdir())
        await cluster.configs.create("late", b"x")
        await backed_up(cluster)
        newest.unlink()
    async with node(tmp_path, "second") as cluster:
        assert await names(cluster) == ["early", "late", "middle"]
    pyswarm.restore(policy(tmp_path), tmp_path / "then", at=at)
    async with Cluster.open(tmp_path / "then", executor=executor()) as cluster:
        assert await names(cluster) == ["early"]


async def test_a_restore_reports_the_time_of_its_state_and_a_gap_after_it(tmp_path, caplog):
    async with node(tmp_path, "first") as cluster:
        await cluster.configs.create("early", b"x")
        await backed_up(cluster)
        kept, between = set((tmp_path / "backup/log").iterdir()), cluster.now()
        await cluster.configs.create("lost", b"x")
        await backed_up(cluster)
        lost, at = set((tmp_path / "backup/log").iterdir()) - kept, cluster.now()
    restore = partial(pyswarm.restore, policy(tmp_path), at=datetime.fromtimestamp(at, UTC))
    assert between < restore(tmp_path / "whole").timestamp() <= at + 1e-6
    assert "backup.gap" not in caplog.text
    for path in lost:
        path.unlink()
    assert restore(tmp_path / "older").timestamp() <= between + 1e-6
    assert "is missing or damaged in the backup, so writes after" in caplog.text


async def test_a_restored_leader_does_not_upload_the_state_again(tmp_path):
    await with_configs(tmp_path, "a")
    parts = set((tmp_path / "backup/snapshots").iterdir())
    for name in "bc":
        async with node(tmp_path, name) as cluster:
            await cluster.configs.create(name, b"x")
            await backed_up(cluster)
    assert set((tmp_path / "backup/snapshots").iterdir()) == parts
    async with node(tmp_path, "last") as cluster:
        assert await names(cluster) == ["a", "b", "c"]


@pytest.mark.parametrize("source", ["backup", "single"])
async def test_a_restored_directory_opens_at_any_address_until_it_has_run(tmp_path, source):
    old, new, third = (f"127.0.0.1:{port}" for port in free_ports(3))
    async with node(tmp_path, "first", listen_addr=old) as cluster:
        await cluster.configs.create("kept", b"x")
        await cluster.backup(tmp_path / "single")
    assert pyswarm.restore(tmp_path / source, tmp_path / "second", secret=SECRET)
    reopen = partial(Cluster.open, tmp_path / "second")
    async with reopen(listen_addr=new, executor=executor()) as cluster:
        assert await names(cluster) == ["kept"] and cluster.addr == new
    assert isinstance(await refusal(reopen(listen_addr=third)), pyswarm.errors.ManagerMoved)


async def test_the_key_survives_a_rotation_and_any_time_can_be_restored(tmp_path):
    async with node(tmp_path, "first") as cluster:
        await cluster.configs.create("early", b"x")
        await backed_up(cluster)
        at = datetime.fromtimestamp(cluster.now(), UTC)
        await cluster.configs.create("late", b"x")
    rotated = policy(tmp_path, secret=OTHER_SECRET)
    assert isinstance(await refusal(node(tmp_path, "second", rotated)), pyswarm.WrongSecret)
    async with node(tmp_path, "second", policy(tmp_path, secret=[OTHER_SECRET, SECRET])):
        pass
    pyswarm.restore(rotated, tmp_path / "then", at=at)
    async with Cluster.open(tmp_path / "then", executor=executor()) as cluster:
        assert await names(cluster) == ["early"]
    pyswarm.restore(rotated, f"file://{tmp_path}/copy", at=at)
    async with node(tmp_path, "third", BackupPolicy(tmp_path / "copy", secret=OTHER_SECRET)) as one:
        assert await names(one) == ["early"]
    with pytest.raises(pyswarm.AlreadyExists):
        pyswarm.restore(rotated, f"file://{tmp_path}/copy")
    with pytest.raises(pyswarm.NotFound, match="as early as"):
        pyswarm.restore(rotated, tmp_path / "never", at=datetime(2001, 1, 1, tzinfo=UTC))
    with pytest.raises(pyswarm.InvalidArgument, match="time zone"):
        pyswarm.restore(rotated, tmp_path / "never", at=at.replace(tzinfo=None))


async def test_a_wrong_source_target_or_kind_of_backup_is_named(tmp_path):
    async with node(tmp_path, "first") as cluster:
        await cluster.backup(tmp_path / "single")
    with pytest.raises(pyswarm.InvalidArgument, match="not a continuous backup"):
        async with node(tmp_path, "second", BackupPolicy(tmp_path / "single", secret=SECRET)):
            pass
    for target in (tmp_path / "backup" / "sub", f"file://{tmp_path}/backup/sub"):
        with pytest.raises(pyswarm.InvalidArgument, match="inside the backup"):
            pyswarm.restore(policy(tmp_path), target)
    with pytest.raises(pyswarm.FailedPrecondition, match="does not exist"):
        pyswarm.restore(tmp_path / "typo", tmp_path / "third", secret=SECRET)


@pytest.mark.parametrize("reason", [OUTDATED, DIVERGED])
async def test_a_node_whose_disk_is_refused_never_writes_the_backup(tmp_path, reason):
    async with node(tmp_path, "first", policy(tmp_path, interval="1h")) as cluster:
        await backed_up(cluster)  # the first upload does not wait for the interval
        await cluster.configs.create("doubtful", b"x")
        running = cluster._backend.node
        manager = running.machine.manager
        assert writer.must_flush(manager, has_led=True)
        await until(lambda: not any((tmp_path / "backup").glob("*/tmp-*")))  # an earlier upload
        stored = set((tmp_path / "backup").glob("*/*"))
        running.driver.post(RefuseDisk(reason))
        await until(lambda: manager.replica.disk_refusal == reason)
        assert not writer.may_write(manager) and not writer.must_flush(manager, has_led=True)
    assert set((tmp_path / "backup").glob("*/*")) == stored


async def test_with_autolock_a_restore_needs_the_current_unlock_key(tmp_path):
    async with node(tmp_path, "first", autolock=True) as cluster:
        old_key = await cluster.unlock_key()
        await cluster.configs.create("a", b"x")
        key = await cluster.rotate_unlock_key()
        await cluster.configs.create("b", b"x")
    for wrong in (None, old_key):
        assert isinstance(await refusal(node(tmp_path, "second", unlock_key=wrong)), pyswarm.Locked)
    async with node(tmp_path, "second", unlock_key=key) as cluster:
        assert await names(cluster) == ["a", "b"]
    assert isinstance(await refusal(node(tmp_path, "second")), pyswarm.Locked)


async def test_a_failing_store_delays_no_write_and_is_caught_up_later(tmp_path, monkeypatch):
    monkeypatch.setattr(writer, "BUFFER_BYTES_MAX", 2000)
    monkeypatch.setattr(writer, "RETRY_MAX_S", 0.1)
    monkeypatch.setattr(writer, "MAINTENANCE_RETRY_MAX_S", 0.1)
    monkeypatch.setattr(backup_stream, "LATE_AFTER_S", 0.0)
    location = tmp_path / "backup"
    async with node(tmp_path, "first") as cluster:
        await cluster.update(snapshot_interval=10, log_entries_for_slow_followers=1)
        await backed_up(cluster)
        location.rename(tmp_path / "away")
        location.write_text("not a directory")
        for number in range(40):
            await cluster.configs.create(f"c{number}", b"x")
        stream = cluster._backend.node.backup
        await until(lambda: "cannot be reached" in stream.progress().problem)
        assert "backup" in await problems(cluster) and (await cluster.health()).is_ready
        assert (await cluster.status()).backup_failures
        assert stream._writer._buffer_bytes <= 2000
        location.unlink()
        (tmp_path / "away").rename(location)
        await backed_up(cluster)
    async with node(tmp_path, "second") as cluster:
        assert len(await names(cluster)) == 40


async def test_old_data_is_removed_and_the_rest_can_be_restored(tmp_path, quick):
    short = policy(tmp_path, keep=0.5)
    async with node(tmp_path, "first", short) as cluster:
        first = set((tmp_path / "backup").glob("*/*"))
        await cluster.configs.create("kept", b"x")
        await until(lambda: not any(path.exists() for path in first))
    summary = await summarize(short, None, None, verify=True)
    assert (summary.latest - summary.earliest).total_seconds() >= 0.45
    pyswarm.restore(short, tmp_path / "earliest", at=summary.earliest)
    async with node(tmp_path, "second", short) as cluster:
        assert await names(cluster) == ["kept"]


@pytest.mark.parametrize(
    "make",
    [
        lambda: BackupPolicy(""),
        lambda: BackupPolicy("ftp://host/path"),
        lambda: BackupPolicy("s3://key:hunter2@bucket/app"),
        lambda: BackupPolicy("s3://bucket", interval=0),
        lambda: BackupPolicy("s3://bucket", keep="a week"),
        lambda: BackupPolicy("/mnt/app", options={"endpoint": "x"}),
        lambda: Cluster.init(backup="/mnt/app"),
        lambda: Cluster.init(backup=BackupPolicy("/mnt/app", secret="hunter2")),
        lambda: Cluster.init(backup=5),
    ],
)
def test_an_invalid_policy_is_refused_at_once(make):
    with pytest.raises(pyswarm.InvalidArgument) as caught:
        make()
    assert "hunter2" not in str(caught.value)


def test_missing_ca_certificates_are_named_as_the_cause(tmp_path, monkeypatch):
    pytest.importorskip("obstore")
    for variable in "SSL_CERT_FILE", "SSL_CERT_DIR":
        monkeypatch.setenv(variable, str(tmp_path / "missing"))
    for variable in "AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE":
        monkeypatch.delenv(variable, raising=False)
    options = {"endpoint": f"http://127.0.0.1:{free_ports(1)[0]}", "region": "local"}
    options |= {"access_key_id": "test", "secret_access_key": "test"}
    backup = BackupPolicy("s3://swarms/test", secret=SECRET, options=options)
    with pytest.raises(pyswarm.FailedPrecondition, match="has no CA certificates"):
        pyswarm.restore(backup, tmp_path / "state")


async def test_a_node_without_a_name_or_address_logs_under_its_hosts_name(tmp_path, caplog):
    async with node(tmp_path, "first"):
        [record] = [one for one in caplog.records if getattr(one, "event", "") == "backup.empty"]
    assert record.node.startswith(f"{socket.gethostname()}:")


def test_durations_may_be_given_in_days():
    assert BackupPolicy("s3://bucket", keep="7d") == BackupPolicy("s3://bucket")
    assert BackupPolicy("s3://bucket", keep="1d12h").keep == 36 * 3600


async def test_a_restore_starts_a_ttl_over_only_if_renewals_may_be_lost(tmp_path, monkeypatch):
    def expiry_time(cluster):
        manager = cluster._backend.node.machine.manager
        return manager.clock.at(manager.leadership.timers._deadlines["resource"].next())

    async def ttl_after_restore(root):
        async with node(root, "last") as cluster:
            await cluster.configs.create("resumed", b"x")
            return expiry_time(cluster) - (await cluster.swarm()).resumed_at

    async with node(tmp_path, "first") as cluster:
        await cluster.objects(Member).create("a", Member(), ttl=3600)
    async with node(tmp_path, "second") as cluster:
        await cluster.configs.create("early", b"x")
        await trio.sleep(0.2)
        await cluster.configs.create("late", b"x")
        await backed_up(cluster)
        shutil.copytree(tmp_path / "backup", tmp_path / "crashed/backup")
    monkeypatch.setattr(founding, "SILENCE_S", 0.0)
    assert await ttl_after_restore(tmp_path / "crashed") == pytest.approx(3600, abs=0.1)
    assert await ttl_after_restore(tmp_path) <= 3599.8
