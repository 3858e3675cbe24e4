"""Unusual swarms that work, and so have no problem. Most have caused alarms in similar systems."""

import asyncio
import functools
import shutil
import threading
import time
from contextlib import asynccontextmanager
from math import inf
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from trio.testing import MockClock

import pyswarm
from pyswarm import CallableExecutor, Cluster, Health, Unavailable
from pyswarm._api.sdk.admin import health_queries
from pyswarm._core.replicas import supervisor
from pyswarm._core.sim.network import NetworkFaults
from pyswarm._io import internals
from pyswarm._io.net import addresses
from pyswarm._runtime import certificate_check, network_check
from pyswarm._runtime.certificate_check import CertificateCheck
from pyswarm._runtime.node_disk import HANG_CHECKS, open_disk
from pyswarm._runtime.self_check import REPORT_AFTER_S
from pyswarm.executors import ProcessExecutor
from pyswarm.model import Node, replace
from pyswarm.model.encoding.formats import FORMAT, FORMAT_LABEL
from pyswarm.testing import LocalSwarm
from support.fake_engine import Engines, Reply
from support.format_versions import found_swarms_in
from support.pki import Authority
from support.replicas import replicas
from support.stepped_cluster import SteppedCluster
from support.storages import DictStorage
from support.swarms import WAIT_S, executor, until


async def serve(task):
    await trio.sleep_forever()


async def nightly(task):
    await trio.sleep(58)


IMAGES = {"serve": serve, "nightly": nightly}


def swarm_of(managers=1, workers=0, **options):
    options = options or {"images": IMAGES}
    return LocalSwarm(managers, workers, virtual_time=True, heartbeat_period=5, **options)


@asynccontextmanager
async def no_problem(*clusters, every_s=2.0, ignoring=()):
    """Fail if one of the nodes reports a problem while the block runs."""

    async def watch():
        while True:
            for cluster in clusters:
                found = (await cluster.health()).problems
                assert not [one for one in found if one.code not in ignoring]
            await trio.sleep(every_s)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        yield
        nursery.cancel_scope.cancel()


async def test_managers_on_three_continents_that_write_without_a_pause():
    async with swarm_of(3, 1) as swarm:
        swarm.network.simulated.faults = NetworkFaults(delay_min_s=0.1, delay_max_s=0.2)
        async with no_problem(*swarm.managers):
            for number in range(40):
                await swarm.managers[number % 3].configs.create(f"c{number}", b"x")


async def test_a_drained_worker_that_is_switched_off():
    async with swarm_of(1, 1) as swarm:
        cluster = await swarm.leader()
        await (await cluster.nodes.get("node-2")).drain()
        async with no_problem(cluster):
            await swarm.crash("node-2")
            await trio.sleep(60)


async def test_a_scheduled_job_that_takes_nearly_its_whole_period():
    async with swarm_of() as swarm:
        cluster = await swarm.leader()
        options = {"mode": "replicated-job", "schedule": "* * * * *"}
        job = await cluster.services.create("backup", image="nightly", **options)
        async with no_problem(cluster):
            await trio.sleep(190)
        assert len(await job.tasks()) > 1


async def test_a_swarm_that_writes_many_times_its_quota_but_keeps_little():
    async with swarm_of() as swarm:
        cluster = await swarm.leader()
        await cluster.update(state_quota=2**20)
        for number in range(12):
            config = await cluster.configs.create(f"c{number}", bytes(400_000))
            assert not (await cluster.health()).problems
            await config.remove()


async def test_an_executor_that_downloads_for_minutes_before_each_start():
    class Downloading(CallableExecutor):
        async def prepare(self, task, /):
            await trio.sleep(240)
            await super().prepare(task)

    async with swarm_of(executor=lambda name: Downloading(IMAGES, own_thread=False)) as swarm:
        cluster = await swarm.leader()
        async with no_problem(cluster, every_s=10, ignoring=["service"]):  # its tasks do not run
            services = [await cluster.services.create(name, image="serve") for name in "ab"]
            await trio.sleep(250)
        assert all([await service.running() for service in services])


def test_clocks_that_differ_by_seconds_and_jump_together():
    cluster = SteppedCluster.formed(3)
    for jump_s in 0, 3600:  # as when a host with three virtual machines resumes
        for number, host in enumerate(cluster.hosts.values()):
            host.skew_s = jump_s + 2 * number
        cluster.wait(REPORT_AFTER_S)
        assert not any(one.node.manager.checks.problems(cluster.now) for one in cluster.managers())


@pytest.mark.parametrize(("hours", "codes"), [(18, []), (20, ["certificate-expiring"])])
def test_a_root_that_lasts_one_day_and_is_replaced_in_time(hours, codes):
    begin = time.time()
    root = Authority.root(begin=begin, days=1)
    clock = SimpleNamespace(realtime=lambda: begin + hours * 3600, monotonic=lambda: 0.0)
    check = CertificateCheck(clock, lambda *event: None)
    check.note_certificates(root.child(begin=begin, days=0.9).pem, root.pem)
    assert [code for code, _ in (*check.node_faults(), *check.swarm_faults())] == codes


def test_a_rotation_that_takes_an_hour_but_keeps_advancing(monkeypatch):
    root, awaited = Authority.root(), [Node(f"n{number}") for number in range(72)]
    clock = SimpleNamespace(realtime=time.time, monotonic=lambda: 3600.0 - 50 * len(awaited))
    monkeypatch.setattr(certificate_check, "_awaited_nodes", lambda store: list(awaited))
    check, machine = CertificateCheck(clock, lambda *event: None), Mock()
    check.note_certificates(root.child().pem, root.pem)
    while awaited:
        check.poll(machine)
        awaited.pop()
        assert not list(check.swarm_faults())


async def test_a_lone_laptop_that_joins_another_network(monkeypatch):
    monkeypatch.setattr("pyswarm._api.sdk.backends.local.startup.CHECK_EVERY_S", 0.02)
    monkeypatch.setattr("pyswarm._runtime.self_check.REPORT_AFTER_S", 0.0)
    monkeypatch.setattr(network_check, "CHECK_EVERY_S", 0.0)
    async with Cluster.init(listen_addr="127.0.0.1:0", executor=executor()) as cluster:
        monkeypatch.setattr(network_check, "is_local_address", lambda host: False)

        async def is_only_a_warning():
            health = await cluster.health()
            return health.is_healthy and "no longer has the address" in str(health)

        await until(is_only_a_warning)


def test_the_bridges_of_a_container_engine_hide_no_hosts(monkeypatch):
    def interface(name, address):
        return SimpleNamespace(name=name, is_loopback=False, addresses=[address], prefixes=[24])

    found = [interface("eth0", "192.0.2.7"), interface("docker_gwbridge", "10.0.1.1")]
    monkeypatch.setattr(addresses, "interfaces", lambda: found)
    assert addresses.host_addresses() == ["192.0.2.7/24"]


async def test_a_slow_storage_that_is_never_idle():
    writes, storage = threading.Semaphore(0), DictStorage()
    begun, write = [], storage.write

    def slow_write(changes):
        begun.append(changes)
        writes.acquire(timeout=WAIT_S)
        write(changes)

    storage.write = slow_write
    disk, _ = open_disk(storage)
    try:
        disk.save("task/first", b"x")
        for number in range(1, 4):
            await until(lambda count=number: len(begun) == count)
            disk.save(f"task/{number}", b"x")
            for _ in range(HANG_CHECKS):
                disk.check()
                assert not disk.problem
            writes.release()
    finally:
        writes.release(10)
        await disk.aclose()


@pytest.mark.long
async def test_a_slow_engine_behind_a_proxy_that_cuts_idle_streams(caplog):
    async def cut_stream():
        await trio.sleep(30)
        raise Unavailable("the connection was closed in the middle of the answer")
        yield

    def behind_proxy(name):
        made, answer = engines.executor(name), engines[name]._answer

        async def forward(route, query, body):
            await trio.sleep(3)
            is_stream = route == ("GET", "events")
            return Reply(cut_stream()) if is_stream else await answer(route, query, body)

        engines[name]._answer = forward
        return made

    engines = Engines()
    async with swarm_of(executor=behind_proxy) as swarm:
        cluster = await swarm.leader()
        web = await cluster.services.create("web", image="app:1")
        await web.wait_converged(timeout=120)
        async with no_problem(cluster, every_s=1):
            await trio.sleep(120)
    assert "takes no tasks" not in caplog.text


@pytest.mark.long
async def test_nodes_keep_no_old_message_after_an_absence_or_an_election():
    absences = ["node-down", "manager-unreachable", "no-leader", "quorum-lost", "no-session"]
    async with swarm_of(3, 1) as swarm:
        leader = await swarm.leader()
        observer = next(one for one in swarm.managers if one is not leader)
        async with no_problem(observer, every_s=0.2, ignoring=absences):
            for node in "node-4", leader:
                await swarm.pause(node, 40)
                await trio.sleep(10)
        assert not (await observer.health()).problems


@pytest.mark.long
async def test_a_manager_that_is_demoted_and_promoted_has_not_stopped():
    async with swarm_of(3) as swarm:
        leader = await swarm.leader()
        other = next(one for one in swarm.managers if one is not leader)
        node = await leader.nodes.get(other.node_id)
        async with no_problem(other, every_s=0.01, ignoring=["no-session", "no-leader"]):
            for change, is_manager in (node.demote, False), (node.promote, True):
                await change()
                await trio.sleep(3)
                assert other.is_manager is is_manager


@pytest.mark.long
async def test_a_leader_of_an_earlier_release_that_knows_every_option(monkeypatch):
    class Earlier(CallableExecutor):
        def describe(self):
            description = super().describe()
            labels = {**description.engine_labels, FORMAT_LABEL: str(FORMAT - 1)}
            return replace(description, engine_labels=labels)

    def make(name):
        return (Earlier if name == "node-1" else CallableExecutor)(IMAGES, own_thread=False)

    found_swarms_in(monkeypatch, FORMAT - 1)
    async with swarm_of(executor=make, admission=[lambda spec, request: None]) as swarm:
        upgraded = await swarm.join("upgraded", "manager")
        async with no_problem(upgraded, every_s=0.1):
            await trio.sleep(10)
        assert swarm["node-1"].is_leader and (await upgraded.status()).format == FORMAT - 1


@pytest.mark.long
async def test_a_task_whose_log_rotates_constantly_and_is_deleted_by_a_cleaner(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("pyswarm._api.sdk.backends.local.startup.CHECK_EVERY_S", 0.02)
    script = "while :; do seq 2000; sleep 0.05; done"
    options = {"log_driver": "json-file", "log_options": {"max-size": "4k", "max-file": "1"}}

    def generations():
        return [int(log.suffix[1:]) for log in tmp_path.rglob("log.*[0-9]")]

    async with Cluster.init(executor=ProcessExecutor(tmp_path)) as cluster:
        talker = await cluster.services.create("talker", command=["sh", "-c", script], **options)
        await talker.wait_converged(timeout=WAIT_S)
        async with no_problem(cluster, every_s=0.02, ignoring=["disk-filling"]):
            await until(lambda: any(tmp_path.rglob("log.*[0-9]")))
            directory = next(tmp_path.rglob("log.*[0-9]")).parent
            before = max(generations(), default=0)
            shutil.rmtree(directory, ignore_errors=True)
            await until(lambda: max(generations(), default=0) > before + 50)


@pytest.mark.long
async def test_a_stale_name_that_lists_a_replica_of_an_unrelated_swarm(
    tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(supervisor, "WATCH_EVERY_S", 0.05)
    rounds, describe = [], supervisor.foreign_problem
    monkeypatch.setattr(
        supervisor, "foreign_problem", lambda *args: rounds.append(1) or describe(*args)
    )
    async with replicas(tmp_path, 2) as group:
        await group.start(0, managers=1, bootstrap_expect=1)
        await group.start(1, peers=[group.addrs[1]], secret=pyswarm.new_secret())
        rounds.clear()
        async with no_problem(*group.running.values(), every_s=0.05, ignoring=["disk-filling"]):
            await until(lambda: len(rounds) > 10)
    assert "form.foreign-peer" not in caplog.text


def test_an_application_whose_tracer_wraps_asyncio(monkeypatch, request):
    lowlevel = pytest.importorskip("anyio.lowlevel")

    def traced(function):
        return functools.wraps(function)(lambda *args, **options: function(*args, **options))

    async def main():
        await lowlevel.checkpoint()  # this loads anyio's backend, which is then checked too
        async with Cluster.init(executor=CallableExecutor({})) as cluster:
            assert not (await cluster.health()).problems

    for name in "wait_for", "shield", "gather", "create_task":
        monkeypatch.setattr(asyncio, name, traced(getattr(asyncio, name)))
    internals.is_available.cache_clear()
    request.addfinalizer(internals.is_available.cache_clear)
    asyncio.run(main())


@pytest.mark.parametrize(("answer_s", "codes"), [(1, []), (inf, ["unresponsive"])])
def test_a_caller_that_stands_still_does_not_blame_its_node(answer_s, codes):
    async def ask():
        await trio.sleep(0.01)
        clock.jump(60)  # as when another thread keeps the interpreter's lock
        await trio.sleep(answer_s)
        return Health(True, ())

    clock = MockClock(autojump_threshold=0)
    cluster = SimpleNamespace(_health=ask, _backend=Mock())
    health = trio.run(health_queries._health_within, cluster, 1.5, clock=clock)
    assert [problem.code for problem in health.problems] == codes
    assert clock.current_time() < 62
