"""A continuous backup in SeaweedFS: what a kill loses, and what writes, restores and idling cost.

It needs the program ``weed`` (``seaweedfs`` on conda-forge), which it runs on the loopback
interface. ``--parts`` selects the measurements:

- ``loss``: how far the backup is behind the last acknowledged write after all replicas have ended.
- ``writes``: the rate of writes with and without a backup, on managers that take turns.
- ``restore``, ``memory``: the time to restore a large state, and the peak memory to upload it.
- ``history``: the longest time from a write to its upload, beside a week of records in a directory.
- ``idle``: the requests that an idle swarm makes.
"""

from __future__ import annotations

import json
import os
import shutil
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import attrs
import trio

import harness
import pyswarm
from harness import Row, row
from harness.processes import answer, command, free_ports, in_new_process
from harness.runner import Unavailable
from pyswarm import BackupPolicy, Cluster, Status
from pyswarm._core.backups import layout
from pyswarm._core.backups.requests import Get, List
from pyswarm._runtime.backups.backup_restore import new_reader
from pyswarm._runtime.backups.object_store import BackupLocation

SECRET = "the secret of this benchmark's swarms"
KEY = "benchmark"  # the access key and its secret
PARTS = ("loss", "writes", "restore", "memory", "history", "idle")
CONFIG_BYTES = 256 * 1024
WAIT_S = 300.0
HISTORY_S = 70.0  # the leader lists the location when it starts, and then once a minute


@dataclass(frozen=True)
class Counter:
    number: int
    written_at: float


@contextmanager
def seaweedfs(directory: Path) -> Iterator[str]:
    """Run a server with the bucket ``swarms``, and yield its endpoint."""
    if shutil.which("weed") is None:
        raise Unavailable("it needs SeaweedFS; install seaweedfs from conda-forge")
    directory.mkdir()
    names = [
        f"-{part}.port{grpc}"
        for part in ("s3", "master", "volume", "filer")
        for grpc in ("", ".grpc")
    ]
    ports = free_ports(len(names))
    options = ["-s3", "-ip=127.0.0.1", "-master.telemetry=false", "-s3.port.iceberg=0"]
    options += [f"-dir={directory}", "-master.volumeSizeLimitMB=512", "-volume.max=64"]
    options += [f"{name}={port}" for name, port in zip(names, ports, strict=True)]
    identities = [
        {"name": "anonymous", "actions": ["Admin", "Write"]},  # to create the bucket
        {"name": KEY, "actions": ["Admin"], "credentials": [{"accessKey": KEY, "secretKey": KEY}]},
    ]
    (directory / "s3.json").write_text(json.dumps({"identities": identities}))
    line = ["weed", "server", *options, f"-s3.config={directory / 's3.json'}"]
    endpoint, environment = f"http://127.0.0.1:{ports[0]}", {"PATH": os.environ["PATH"]}
    with subprocess.Popen(line, env=environment, stderr=subprocess.DEVNULL) as server:
        try:
            put_when_ready(f"{endpoint}/swarms", b"")
            put_when_ready(f"{endpoint}/swarms/ready", b"1")  # this allocates its volumes
            yield endpoint
        finally:
            server.kill()


def put_when_ready(url: str, data: bytes) -> None:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    deadline = time.monotonic() + 60
    while True:
        try:
            opener.open(urllib.request.Request(url, data, method="PUT")).close()
            return
        except OSError as error:
            if time.monotonic() > deadline:
                raise Unavailable(f"SeaweedFS does not start: {error}") from None
        time.sleep(0.2)


def policy(endpoint: str, name: str) -> BackupPolicy:
    options = {
        "endpoint": endpoint,
        "region": "local",
        "access_key_id": KEY,
        "secret_access_key": KEY,
    }
    return BackupPolicy(f"s3://swarms/{name}", secret=SECRET, options=options)


async def replica(endpoint: str, name: str, peers: list[str], number: int, seconds: float) -> None:
    """Run one replica without a disk. The first one writes, and reports each acknowledgement."""
    options = {"listen_addr": peers[number], "backup": policy(endpoint, name)}
    async with Cluster.form(None, peers=peers, secret=SECRET, **options) as cluster:
        with trio.move_on_after(seconds):
            for count in range(10**9 if number == 0 else 0):
                with trio.CancelScope(shield=True):
                    await cluster.objects(Counter).apply("c", Counter(count, now := time.time()))
                    answer([count, now])
                await trio.sleep(0.005)
            await trio.sleep_forever()


async def last_counter(state_dir: Path) -> Counter:
    async with Cluster.open(
        state_dir, listen_addr="127.0.0.1:0", force_new_cluster=True
    ) as cluster:
        await cluster.wait_ready()
        return (await cluster.objects(Counter).get("c")).spec


def lose_replicas(endpoint: str, root: Path, name: str, seconds: float, *, kill: bool) -> Counter:
    """Return how far the backup is behind the last acknowledged write after all replicas end."""
    peers = [f"127.0.0.1:{port}" for port in free_ports(3)]
    with ExitStack() as stack:
        lines = [
            command(replica, endpoint, name, peers, n, 1e6 if kill else seconds) for n in range(3)
        ]
        children = [
            stack.enter_context(
                subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
            )
            for line in lines
        ]
        for child in children if kill else ():
            stack.callback(child.kill)
        began = None
        for line in children[0].stdout:
            last = Counter(*json.loads(line))
            began = began or last.written_at
            if kill and last.written_at > began + seconds:
                for child in children:
                    child.kill()
    pyswarm.restore(policy(endpoint, name), root / name)
    restored = trio.run(last_counter, root / name)
    return Counter(last.number - restored.number, last.written_at - restored.written_at)


def loss(endpoint: str, root: Path, rounds: int) -> Iterator[Row]:
    workload = "3 replicas without disks, one writes every 5 ms"
    kills = [
        lose_replicas(endpoint, root, f"kill-{n}", 3 + n / rounds, kill=True) for n in range(rounds)
    ]
    worst = max(one.written_at for one in kills)
    yield row(f"lost by kill -9 of all, worst of {rounds}", worst, "s", workload)
    stop = lose_replicas(endpoint, root, "stop", 2.5, kill=False)
    yield row("lost by a clean stop of all", stop.number, "writes", workload)


async def write_rates(endpoint: str, root: Path, rounds: int) -> list[Row]:
    """Let two managers take turns, each long enough for several uploads."""
    workload = "1 manager on disk, sequential writes"
    rates: list[list[float]] = [[], []]
    cpu: list[list[float]] = [[], []]
    async with (
        Cluster.init(state_dir=root / "plain") as plain,
        Cluster.init(state_dir=root / "backed", backup=policy(endpoint, "writes")) as backed,
    ):
        for which in [0, 1, 1, 0] * rounds:
            counters, count = (plain, backed)[which].objects(Counter), 0
            began, used = time.perf_counter(), time.process_time()
            while (elapsed := time.perf_counter() - began) < 3:
                await counters.apply("c", Counter(count := count + 1, began))
            rates[which].append(count / elapsed)
            cpu[which].append((time.process_time() - used) / count)
    without, with_backup = map(statistics.median, rates)
    return [
        row("without a backup", without, "writes/s", workload),
        row("with / without", with_backup / without, "x", workload),
        row(
            "CPU for a write, with / without",
            statistics.median(cpu[1]) / statistics.median(cpu[0]),
            "x",
            workload,
        ),
    ]


async def restore_times(endpoint: str, root: Path, mebibytes: int) -> list[Row]:
    workload, backup = f"{mebibytes} MiB of configs", policy(endpoint, "restore")
    count = mebibytes * 2**20 // CONFIG_BYTES
    await fill(str(root / "large"), mebibytes)
    async with Cluster.open(root / "large", backup=backup) as cluster:
        await cluster.wait_ready()

    def download():
        yield Get([*(yield List("snapshots")), *(yield List("log"))])

    began = time.perf_counter()
    await BackupLocation(backup).run(download())
    async with Cluster.open(root / "large") as cluster:
        await cluster.wait_ready()
        floor = time.perf_counter() - began
    began = time.perf_counter()
    async with Cluster.open_or_init(root / "restored", backup=backup) as cluster:
        assert len(await cluster.configs.list()) == count
        restore = time.perf_counter() - began
    return [
        row("download the objects and open the state directory", floor, "s", workload),
        row("restore / that", restore / floor, "x", workload),
    ]


async def fill(state_dir: str, mebibytes: int) -> None:
    async with Cluster.init(state_dir=state_dir) as cluster:
        for number in range(mebibytes * 2**20 // CONFIG_BYTES):
            await cluster.configs.create(f"config-{number}", os.urandom(CONFIG_BYTES))


async def wait_for(cluster: Cluster, condition: Callable[[Status], object]) -> None:
    """Poll the status, which has no watch. A timeout fails the benchmark."""
    with trio.fail_after(WAIT_S):
        while True:
            if condition(await cluster.status()):
                return
            await trio.sleep(0.02)


def is_backed_up(status: Status) -> bool:
    return status.backup_lag_s == 0  # it is None until the leader has a writer


async def compact(state_dir: str) -> None:
    """Take a snapshot now, because one that a node owes would count towards its backup."""
    async with Cluster.open(state_dir) as cluster:
        await cluster.update(snapshot_interval=1)
        await wait_for(cluster, lambda status: status.log.snapshot_index == status.log.commit_index)
        await cluster.update(snapshot_interval=10_000)


async def peak_memory(state_dir: str, endpoint: str | None, mebibytes: int) -> int:
    """Run a node until its backup is complete, and return the peak memory of this process."""
    backup = policy(endpoint, "memory") if endpoint else None
    async with Cluster.open_or_init(state_dir, backup=backup) as cluster:
        await cluster.wait_ready()
        if backup is not None:
            await wait_for(cluster, is_backed_up)
        assert len(await cluster.configs.list()) == mebibytes * 2**20 // CONFIG_BYTES
    words = (await trio.Path("/proc/self/status").read_text()).split()
    return int(words[words.index("VmHWM:") + 1]) * 1024


def memory(endpoint: str, root: Path, mebibytes: int) -> Iterator[Row]:
    workload, state_dir = f"{mebibytes} MiB of configs", str(root / "memory")
    subprocess.run(command(fill, state_dir, mebibytes), check=True)
    subprocess.run(command(compact, state_dir), check=True)
    without = in_new_process(peak_memory, state_dir, None, mebibytes)
    yield row("peak memory without a backup", without / 2**20, "MiB", workload)
    for name, directory in ("uploading", state_dir), ("restoring", str(root / "memory-restored")):
        peak = in_new_process(peak_memory, directory, endpoint, mebibytes)
        yield row(f"peak memory while {name} / that", peak / without, "x", workload)


def add_records(backup: BackupPolicy, count: int) -> None:
    """Extend a closed backup as if it had got a record every second, and a recent snapshot."""
    location = BackupLocation(backup)
    reader = new_reader(location, None)
    head = trio.run(location.run, reader.head())
    for sequence in range(head.sequence + 1, head.sequence + count + 1):
        snapshot = attrs.evolve(head.snapshot, sequence=max(sequence - 600, 1))
        record = attrs.evolve(
            head, sequence=sequence, age=float(sequence), snapshot=snapshot, segments=()
        )
        path = Path(backup.location, layout.record_name(sequence))
        path.write_bytes(reader.codec.encode(record, reader.key))


async def longest_upload(root: Path, keep_s: float, records: int) -> float:
    """Return the longest time from a write to its upload, after this many earlier records."""
    backup = BackupPolicy(root / "backup", secret=SECRET, keep=keep_s)
    async with Cluster.open_or_init(root / "state", backup=backup):
        pass
    await trio.to_thread.run_sync(add_records, backup, records)
    async with Cluster.open(root / "state", backup=attrs.evolve(backup, keep="1000d")) as cluster:
        await cluster.wait_ready()
        await trio.sleep(5)  # each leader uploads a snapshot, so the older ones can expire
    longest = 0.0
    async with Cluster.open(root / "state", backup=backup) as cluster:
        await cluster.wait_ready()
        end = time.monotonic() + HISTORY_S
        while (began := time.monotonic()) < end:
            await cluster.objects(Counter).apply("c", Counter(0, began))
            await wait_for(cluster, is_backed_up)
            longest = max(longest, time.monotonic() - began)
        assert not (await cluster.status()).backup_failures
    assert not records or not (root / "backup" / layout.record_name(1)).exists(), "nothing expired"
    return longest


def history(root: Path, days: float) -> Iterator[Row]:
    workload, keep_s = "1 manager, a backup in a directory", days * 86_400
    new = trio.run(longest_upload, root / "new", keep_s, 0)
    yield row("longest time from a write to its upload", new, "s", workload)
    old = trio.run(longest_upload, root / "old", keep_s, int(keep_s) + 3600)  # an hour expires
    yield row(f"with {days:g} days of records / that", old / new, "x", workload)


async def idle_requests(endpoint: str, minutes: float) -> Row:
    async with Cluster.init(backup=policy(endpoint, "idle")) as cluster:
        await trio.sleep(5)
        location = cluster._backend.node.backup.location
        before = location.requests
        await trio.sleep(60 * minutes)
        return row("requests", (location.requests - before) / minutes, "per minute", "idle swarm")


def measure(
    parts: Sequence[str] = PARTS,
    rounds: int = 5,
    mebibytes: int = 100,
    days: float = 7.0,
    idle_minutes: float = 2.0,
) -> Iterator[Row]:
    """Run the measurements against one server."""
    with tempfile.TemporaryDirectory() as name, seaweedfs((root := Path(name)) / "s3") as endpoint:
        if "loss" in parts:
            yield from loss(endpoint, root, rounds)
        if "writes" in parts:
            yield from trio.run(write_rates, endpoint, root, rounds)
        if "restore" in parts:
            yield from trio.run(restore_times, endpoint, root, mebibytes)
        if "memory" in parts:
            yield from memory(endpoint, root, 2 * mebibytes)
        if "history" in parts:
            yield from history(root, days)
        if "idle" in parts:
            yield trio.run(idle_requests, endpoint, idle_minutes)


if __name__ == "__main__":
    harness.main(measure, parts=PARTS)
