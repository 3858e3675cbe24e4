"""Retired secrets and keys open nothing that is backed up later, and a clone shares no key."""

from __future__ import annotations

import os
from datetime import UTC, datetime
from functools import partial

import pytest
import trio

import pyswarm
from pyswarm import BackupPolicy, Cluster
from pyswarm._api.sdk.backends.local.restoring import summarize
from pyswarm._core.backups import layout
from pyswarm._io.net.shared_secret import derive_keys
from pyswarm.errors import InvalidArgument, WrongSecret
from pyswarm.model.settings.auth import sealed_auth
from support.swarms import WAIT_S, executor, until

OLD, NEW = "old" * 11, "new" * 11
pytestmark = pytest.mark.long


def start(path, secret, name="state", location="backup", **options):
    policy = BackupPolicy(path / location, secret=secret)
    return Cluster.open_or_init(path / name, backup=policy, executor=executor(), **options)


def head_of(location, secret, *known_keys):
    path = min((location / layout.LOG).glob("f*"))
    codec, sequence = layout.Codec(derive_keys(secret), os.urandom), f"{layout.LOG}/{path.name}"
    return codec.decode(layout.sequence_of(sequence), path.read_bytes(), *known_keys)


async def restore(*args, **options):
    await trio.to_thread.run_sync(partial(pyswarm.restore, *args, **options))


async def config_names(state_dir):
    async with Cluster.open(state_dir, executor=executor()) as cluster:
        await cluster.wait_ready(timeout=WAIT_S)
        return sorted(config.name for config in await cluster.configs.list())


@pytest.mark.parametrize("steps", [([OLD, NEW], NEW), (NEW,)], ids=["overlapping", "at once"])
async def test_a_new_secret_opens_the_history_and_the_old_one_nothing_later(tmp_path, steps):
    location = tmp_path / "backup"
    async with start(tmp_path, OLD) as cluster:
        await cluster.configs.create("early", b"x")
    old = head_of(location, OLD)
    for number, secret in enumerate(steps):
        async with start(tmp_path, secret) as cluster:
            await cluster.configs.create(f"later-{number}", b"x")
    with pytest.raises(WrongSecret):
        head_of(location, OLD, old.key)
    assert head_of(location, NEW).snapshot_key != old.key
    assert (await summarize(location, NEW, None, verify=True)).unchecked == 0
    at = datetime.fromtimestamp(old.record.time, UTC)
    await restore(location, tmp_path / "then", secret=NEW, at=at)
    assert await config_names(tmp_path / "then") == ["early"]


async def test_rotate_keys_replaces_the_key_before_the_new_root_is_backed_up(tmp_path):
    location = tmp_path / "backup"
    async with start(tmp_path, OLD) as cluster:
        await until(lambda: head_of(location, OLD).record.snapshot is not None)
        old_key = head_of(location, OLD).key
        await cluster.rotate_keys()
        version = cluster._store_backend.node.store.swarm.keys_version
        await cluster.configs.create("later", b"x")
    codec = layout.Codec(derive_keys(OLD), os.urandom)
    for path in (location / layout.LOG).glob("f*"):
        opened = codec.decode(layout.sequence_of(f"{layout.LOG}/{path.name}"), path.read_bytes())
        assert opened.record.index < version or old_key not in (opened.key, opened.snapshot_key)
    assert (await summarize(location, OLD, None, verify=True)).unchecked == 0
    await restore(location, tmp_path / "copy", secret=OLD)
    assert await config_names(tmp_path / "copy") == ["later"]


@pytest.mark.parametrize("way", ["location", "directory", "single backup"])
async def test_a_clone_has_the_applications_data_but_no_key_of_the_original(tmp_path, way):
    def keys_of(swarm):
        root = swarm.root_ca
        return {swarm.id, root.key, root.worker_token, root.manager_token, *swarm.sealing_keys}

    async with start(tmp_path, OLD, listen_addr="127.0.0.2:0", autolock=True) as cluster:
        await cluster.secrets.create("password", b"hunter2")
        login = {"username": "deploy", "password": "hunter3"}
        web = await cluster.services.create(
            "web", image="sleeper", secrets=["password"], registry_auth=login
        )
        await web.wait_converged(timeout=WAIT_S)
        await cluster.backup(tmp_path / "single")
        original, original_node = cluster._store_backend.node.store.swarm, cluster.node_id
        options = {"clone": True, "unlock_key": await cluster.unlock_key()}
    if way == "location":
        with pytest.raises(InvalidArgument, match="another secret"):
            target = BackupPolicy(tmp_path / "staging", secret=[NEW, OLD])
            await restore(tmp_path / "backup", target, secret=OLD, **options)
        target = BackupPolicy(tmp_path / "staging", secret=NEW)
        await restore(tmp_path / "backup", target, secret=OLD, **options)
    elif way == "directory":
        await restore(tmp_path / "backup", tmp_path / "clone", secret=OLD, **options)
    else:
        await restore(tmp_path / "single", tmp_path / "clone", **options)
    async with start(tmp_path, NEW, "clone", "staging", listen_addr="127.0.0.2:0") as clone:
        node, web = clone._store_backend.node, await clone.services.get("web")
        await web.wait_converged(timeout=WAIT_S)
        assert [task.node_id for task in await web.running()] == [clone.node_id] != [original_node]
        assert len(await clone.nodes.list()) == 1 and await clone.unlock_key() == ""
        assert not keys_of(original) & keys_of(node.store.swarm)
        assert node.open_sealed(node.store.by_name("secret", "password").payload) == b"hunter2"
        auth = node.store.service(web.id).spec.task.container.registry_auth
        assert node.open_sealed(sealed_auth(auth))


async def test_a_clone_recognizes_a_stack_file_from_before_a_rotation(tmp_path):
    stack, key = tmp_path / "stack.yml", tmp_path / "key"
    stack.write_text(
        "services: {web: {image: sleeper, secrets: [key]}}\nsecrets: {key: {file: ./key}}\n"
    )
    key.write_text("first")
    async with start(tmp_path, OLD, listen_addr="127.0.0.2:0") as cluster:
        await cluster.stacks.deploy("shop", stack)
        await cluster.rotate_keys(timeout=WAIT_S)
        await cluster.secrets.rotate("shop_key", b"second", timeout=WAIT_S)
        await cluster.stacks.deploy("shop", stack)
    source = tmp_path / "backup"
    for name in "clone", "clone-of-the-clone":
        await restore(source, tmp_path / name, secret=OLD, clone=True)
        async with start(tmp_path, OLD, name, source := tmp_path / f"{name}-backup") as clone:
            await clone.wait_ready(timeout=WAIT_S)
            await clone.stacks.deploy("shop", stack)
            assert [secret.name for secret in await clone.secrets.list()] == ["shop_key_v2"]
            assert (await clone.swarm()).inherited_digest_keys == ()
    key.write_text("third")
    async with start(tmp_path, OLD, name, source) as clone:
        await clone.stacks.deploy("shop", stack)
        assert "shop_key_v3" in [secret.name for secret in await clone.secrets.list()]


@pytest.mark.parametrize("target", ["file://{}/copy", "{}/restored"])
async def test_a_restore_keeps_later_revocations(tmp_path, caplog, target):
    def join(name):
        options = {"listen_addr": "127.0.0.2:0", "executor": executor()}
        return Cluster.join([cluster.addr], token, state_dir=tmp_path / name, name=name, **options)

    async with start(tmp_path, OLD, listen_addr="127.0.0.2:0", autolock=True) as cluster:
        for name in "kept", "leaked":
            await cluster.credentials.create(name, pyswarm.Grants(monitor=True))
        await cluster.secrets.create("password", b"hunter2")
        token, first_key = await cluster.join_token("worker"), await cluster.unlock_key()
        async with join("stolen") as worker:
            worker_id = worker.node_id
    at = datetime.now(UTC)
    async with start(tmp_path, OLD, unlock_key=first_key) as cluster:
        await (await cluster.secrets.get("password")).remove()
        await cluster.credentials.remove("leaked")
        await (await cluster.nodes.get(worker_id)).remove(force=True)
        await cluster.rotate_keys(timeout=WAIT_S)
        await cluster.rotate_unlock_key()
        new_token, key = await cluster.join_token("worker"), await cluster.unlock_key()
        addr = cluster.addr
    go_back = partial(restore, tmp_path / "backup", secret=OLD, at=at)
    with pytest.raises(pyswarm.Locked, match="later revocations"):
        await go_back(target.format(tmp_path), unlock_key=first_key)
    await go_back(tmp_path / "clone", unlock_key=first_key, clone=True)
    await go_back(target.format(tmp_path), unlock_key=[first_key, key])
    async with start(
        tmp_path, OLD, "restored", "copy", unlock_key=key, listen_addr=addr
    ) as cluster:
        assert [one.name for one in await cluster.credentials.list()] == ["kept"]
        assert await cluster.join_token("worker") == new_token
        assert [one.id for one in await cluster.nodes.list()] == [cluster.node_id]
        node = cluster._store_backend.node
        assert node.open_sealed(node.store.by_name("secret", "password").payload) == b"hunter2"
        with pytest.raises(pyswarm.SwarmError, match=r"token|root"):
            async with join("thief"):
                pass
    assert "backup.revived" not in caplog.text
    latest = head_of(tmp_path / "backup", OLD).record.snapshot
    (tmp_path / "backup" / latest.names[0]).write_bytes(b"damaged")
    await go_back(tmp_path / "unknown", unlock_key=[first_key, key])
    assert "it is unknown which credentials" in caplog.text


async def test_a_clone_refuses_a_retired_secret_of_the_original(tmp_path):
    retired = "mid" * 11
    for secret in (OLD, retired, NEW):
        async with start(tmp_path, secret) as cluster:
            await cluster.configs.create(secret, b"x")
    for secret in (OLD, retired):
        target = BackupPolicy(tmp_path / "staging", secret=secret)
        with pytest.raises(InvalidArgument, match="has or had"):
            await restore(tmp_path / "backup", target, secret=NEW, clone=True)


async def test_a_clone_leaves_the_originals_address_free(tmp_path):
    async with start(tmp_path, OLD, listen_addr="127.0.0.1:0") as cluster:
        addr = cluster.addr
    await restore(tmp_path / "backup", tmp_path / "clone", secret=OLD, clone=True)
    async with Cluster.open(tmp_path / "clone", executor=executor()) as clone:
        await clone.wait_ready(timeout=WAIT_S)
        async with start(tmp_path, OLD) as original:
            assert original.addr == addr != clone.addr
