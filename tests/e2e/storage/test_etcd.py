"""Three managers keep their state in a real etcd that has its default limits."""

import json
import os
import shutil
import signal
import subprocess
import time
import urllib.request
from base64 import b64decode, b64encode
from contextlib import AsyncExitStack, suppress

import pytest
import trio

from pyswarm import Cluster, MemoryNetwork, SwarmError, testing
from support.swarms import WAIT_S, executor, free_ports, until

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(not shutil.which("etcd"), reason="needs etcd"),
]


class Etcd:
    def __init__(self, path):
        self.url, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        self.command = [
            *("etcd", f"--data-dir={path}", f"--initial-cluster=default={peer}"),
            *(f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}"),
            *(f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"),
            # This also extends the 7 s after which a thawed etcd fails the requests in progress.
            *("--election-timeout=30000", "--heartbeat-interval=100"),
        ]

    def start(self):
        self.process = subprocess.Popen(self.command, stderr=subprocess.DEVNULL)
        deadline = time.monotonic() + WAIT_S
        while True:
            try:
                return EtcdStorage(self.url, "probe").load()
            except OSError:
                assert self.process.poll() is None and time.monotonic() < deadline
                time.sleep(0.1)

    def kill(self):
        self.process.kill()
        self.process.wait()


@pytest.fixture
def etcd(tmp_path):
    server = Etcd(tmp_path / "etcd")
    try:
        server.start()
        yield server
    finally:
        server.kill()


def text(data):
    return b64encode(data).decode()


class EtcdStorage:
    """Uses etcd's JSON gateway, whose answers are limited to 4 MiB in etcd 3.4."""

    def __init__(self, url, name):
        self.url, self.prefix, self.snapshots = url, f"{name}/".encode(), 0
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def call(self, method, **body):
        url = f"{self.url}/v3/kv/{method}"
        with self.opener.open(url, json.dumps(body).encode(), WAIT_S) as answer:
            return json.load(answer)

    def load(self):
        values, start, end = {}, self.prefix, text(self.prefix + b"\xff")
        while True:
            try:
                page = self.call("range", key=text(start), range_end=end, limit=500)
            except urllib.error.HTTPError as too_large:
                too_large.close()
                page = self.call("range", key=text(start), range_end=end, limit=3)
            for pair in page.get("kvs", ()):
                key = b64decode(pair["key"])
                values[key.removeprefix(self.prefix).decode()] = b64decode(pair.get("value", ""))
                start = key + b"\0"
            if not page.get("more"):
                return values

    def write(self, changes):
        steps = []
        for name, value in changes.items():
            key = {"key": text(self.prefix + name.encode())}
            if value is None:
                steps.append({"requestDeleteRange": key})
            else:
                steps.append({"requestPut": key | {"value": text(value)}})
        self.call("txn", success=steps)
        self.snapshots += changes.get("log/snapshot") is not None


async def test_etcd_passes_the_check(etcd):
    await testing.check_storage(lambda: EtcdStorage(etcd.url, "check"))


async def test_managers_survive_snapshots_a_frozen_etcd_and_a_restart(etcd):
    network, storages = MemoryNetwork(), [EtcdStorage(etcd.url, name) for name in "abc"]
    acknowledged = {}

    def options(storage):
        return {"network": network, "storage": storage, "executor": executor()}

    async def write(size):
        name, data = f"config-{len(acknowledged)}", os.urandom(size)
        await managers[0].configs.create(name, data)
        acknowledged[name] = data

    async def fail_to_write():
        with trio.move_on_after(3), suppress(SwarmError):
            await managers[0].configs.create(os.urandom(8).hex(), b"data")
            pytest.fail("a write was acknowledged without etcd")

    async def all_report(part):
        return all([part in str((await one.health()).problems) for one in managers])

    async def are_healthy():
        return not any([(await one.health()).problems for one in managers])

    async with AsyncExitStack() as stack:
        managers = [first := await stack.enter_async_context(Cluster.init(**options(storages[0])))]
        for storage in storages[1:]:
            joining = Cluster.join(
                first.addr, await first.join_token("manager"), **options(storage)
            )
            managers.append(await stack.enter_async_context(joining))
        await first.update(snapshot_interval=150)
        while min(storage.snapshots for storage in storages) < 2:
            await write(8000)
        assert sum(map(len, acknowledged.values())) > 2_000_000  # too much for one request

        etcd.process.send_signal(signal.SIGSTOP)
        await fail_to_write()
        await until(lambda: all_report("a write to its storage hangs"))
        etcd.process.send_signal(signal.SIGCONT)
        await until(are_healthy)
        await write(10)

        etcd.kill()
        await fail_to_write()
        await until(lambda: all_report("until it is restarted"))

    etcd.start()
    async with AsyncExitStack() as stack:
        managers = [await stack.enter_async_context(Cluster.open(**options(s))) for s in storages]
        await until(are_healthy)
        await write(10)
        for manager in managers:
            configs = {config.name: config for config in await manager.configs.list()}
            assert {name: await configs[name].data() for name in acknowledged} == acknowledged
