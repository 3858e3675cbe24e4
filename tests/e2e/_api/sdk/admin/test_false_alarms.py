"""Unusual swarms that work, and so have no problem. Most have caused alarms in similar systems."""

import time
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from pyswarm import CallableExecutor, Cluster
from pyswarm._core.sim.network import NetworkFaults
from pyswarm._io.ioutil.net import addresses
from pyswarm._runtime import certificate_check, network_check
from pyswarm._runtime.certificate_check import CertificateCheck
from pyswarm._runtime.self_check import REPORT_AFTER_S
from pyswarm.model import Node
from pyswarm.testing import LocalSwarm
from support.pki import Authority
from support.stepped_cluster import SteppedCluster
from support.swarms import executor, until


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
