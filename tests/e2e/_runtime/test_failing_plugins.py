"""Failures of plug-ins that the table in ``tests/sim/test_failing_plugins.py`` does not produce."""

import os
import threading
from contextlib import asynccontextmanager, suppress

import pytest
import trio

from pyswarm import Cluster, FailedPrecondition, InvalidArgument, MemoryNetwork, Unavailable
from pyswarm._api.sdk.backends.local import startup
from pyswarm._io.loops import user_calls
from pyswarm._runtime import self_check
from pyswarm.executors import CallableExecutor
from pyswarm.model import IPAMOptions
from pyswarm.storage import writer
from pyswarm.testing import LocalSwarm
from support.limits import lower
from support.storages import DictStorage
from support.swarms import IMAGES, WAIT_S, executor, one_node, until


async def report(cluster):
    return "\n".join(f"{one.code}: {one}" for one in (await cluster.health()).problems)


@pytest.mark.parametrize("role", [pytest.param("manager", marks=pytest.mark.long), "worker"])
async def test_a_hanging_disk_is_reported_by_other_nodes(role, tmp_path, monkeypatch):
    monkeypatch.setattr(startup, "CHECK_EVERY_S", 0.02)
    monkeypatch.setattr(self_check, "REPORT_AFTER_S", 0.02)
    monkeypatch.setattr(writer, "INLINE_SECONDS", 0)
    answers, name = threading.Event(), "pwritev" if hasattr(os, "RWF_DSYNC") else "pwrite"
    write = getattr(os, name)
    monkeypatch.setattr(os, name, lambda *args: answers.wait(WAIT_S) and write(*args))
    answers.set()

    async def is_reported(expected):
        return ("disk: node sick: a write to its disk hangs" in await report(leader)) is expected

    async with LocalSwarm(2, 0, images=IMAGES) as swarm:
        leader = await swarm.leader()
        options = {"network": swarm.network, "executor": executor(), "state_dir": tmp_path / "d"}
        async with Cluster.join(leader.addr, await leader.join_token(role), name="sick", **options):
            answers.clear()
            await leader.services.create("web", image="sleeper", mode="global")
            await until(lambda: is_reported(True))
            answers.set()
            await until(lambda: is_reported(False))


async def test_a_start_can_be_cancelled_while_its_storage_loads():
    storage, answers = DictStorage(), threading.Event()
    storage.load = lambda: answers.wait(WAIT_S) and {}
    with trio.move_on_after(0.05):
        async with one_node(storage=storage):
            pytest.fail("the node has started without its state")
    answers.set()
    assert storage.calls == []


class Broker(MemoryNetwork):
    is_down, readers = False, 0

    def attach(self, addr, identity, receive):
        return BrokerEndpoint(self, super().attach(addr, identity, receive))


class BrokerEndpoint:
    def __init__(self, broker, inner):
        self.broker, self.inner, self.addr, self.close = broker, inner, inner.addr, inner.close

    def send(self, addr, message, node_id=""):
        if self.broker.is_down:
            raise ConnectionError("amqp://user:hunter2@broker")
        return self.inner.send(addr, message)

    async def read(self):
        self.broker.readers += 1
        await until(lambda: self.broker.is_down)
        self.broker.readers -= 1
        raise ConnectionError("amqp://user:" + "hunter" + "2@broker")

    @asynccontextmanager
    async def serving(self, on_broken):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.read)
            yield
            nursery.cancel_scope.cancel()


@pytest.mark.virtual_time
async def test_a_transport_serves_again_after_its_background_task_has_failed(caplog):
    async with one_node(network=(broker := Broker())) as cluster:
        broker.is_down = True
        await trio.sleep(15)
        assert "the transport is failing: serving() raised ConnectionError" in await report(cluster)
        broker.is_down = False
        await trio.sleep(5)
        assert await report(cluster) == "" and broker.readers == 1
    assert caplog.text.count("transport.failed") == 2 and "hunter2" not in caplog.text


@pytest.mark.virtual_time
async def test_a_failed_join_names_the_error_of_its_transport():
    async with one_node(network=(broker := Broker())) as cluster:
        broker.is_down, token = True, await cluster.join_token("worker")
        with pytest.raises(Unavailable, match=r"the transport .* ConnectionError"):
            async with Cluster.join(cluster.addr, token, network=broker, executor=executor()):
                pass


class Register:
    allocate_s = release_s = 0

    def __init__(self, prefix):
        self.prefix, self.leases = prefix, {}

    async def allocate(self, request):
        if request.name == "refused":
            raise InvalidArgument("no such site")
        delay, self.allocate_s = self.allocate_s, 0
        with trio.CancelScope(shield=True):
            await trio.sleep(delay)
        return self.leases.setdefault(
            request.network_id, [f"{self.prefix}.{len(self.leases)}.0/24"]
        )

    async def release(self, network_id):
        await trio.sleep(self.release_s)
        self.leases.pop(network_id, None)


@pytest.mark.long
async def test_a_hanging_ipam_driver_neither_delays_nor_discredits_another():
    ipam = {"old": Register("172.30"), "new": Register("172.31")}
    ipam["old"].release_s = 3600
    async with LocalSwarm(1, 0, virtual_time=True, ipam=ipam) as swarm:
        networks = swarm["node-1"].networks
        for number in range(30):
            await (await networks.create(f"n{number}", ipam=IPAMOptions("old"))).remove()
        with trio.fail_after(1):
            await networks.create("front", ipam=IPAMOptions("new"))
        with pytest.raises(FailedPrecondition, match="no such site"):
            await networks.create("refused", ipam=IPAMOptions("new"))
        await swarm.advance(28)
        problems = await report(swarm["node-1"])
        assert "IPAM driver old is failing" in problems and "driver new" not in problems


@pytest.mark.long
async def test_an_allocation_is_released_however_late_its_call_ends():
    register = Register("172.30")
    register.allocate_s = 200
    async with LocalSwarm(1, 0, virtual_time=True, ipam={"slow": register}) as swarm:
        with pytest.raises(FailedPrecondition, match="within 15 s"):
            await swarm["node-1"].networks.create("front", ipam=IPAMOptions("slow"))
        await swarm.advance(190)
        assert register.leases == {}


@pytest.mark.virtual_time
async def test_calls_that_cannot_be_cancelled_do_not_pile_up(monkeypatch):
    lower(monkeypatch, user_calls.HUNG_CALLS, 3)
    calls = []

    async def driver(seconds):
        calls.append(seconds)
        with trio.CancelScope(shield=True):
            await trio.sleep(seconds)

    for _ in range(10):
        with trio.move_on_after(1), suppress(Unavailable):
            await user_calls.call_driver("node", "driver", driver, 30)
    await trio.sleep(user_calls.HUNG_PROBE_S)
    for _ in range(2):
        await user_calls.call_driver("node", "driver", driver, 0)
    assert calls == [30, 30, 30, 0, 0]


@pytest.mark.virtual_time
async def test_calls_that_hang_for_some_subjects_stop_the_others_only_in_an_outage(monkeypatch):
    lower(monkeypatch, user_calls.HUNG_CALLS, 2)

    async def driver(seconds):
        with trio.CancelScope(shield=True):
            await trio.sleep(seconds)

    async def is_admitted(subject, seconds):
        try:
            with trio.move_on_after(1):
                await user_calls.call_driver("node", "driver", driver, seconds, subject=subject)
        except Unavailable:
            return False
        return True

    for _ in range(20):  # its probes do not add up to an outage
        await is_admitted("stuck", 250)
        assert await is_admitted("good", 0)
        await trio.sleep(user_calls.HUNG_PROBE_S / 2)
    assert [await is_admitted(str(number), 250) for number in range(8)] == [True] * 6 + [False] * 2
    await trio.sleep(user_calls.HUNG_PROBE_S)
    assert await is_admitted("good", 0) and await is_admitted("stuck", 0)
    await trio.sleep(250)


async def test_a_node_survives_an_executor_that_cannot_describe_it():
    broken = CallableExecutor()
    async with LocalSwarm(1, 0, virtual_time=True, executor=lambda name: broken) as swarm:
        broken.describe = lambda: 1 / 0
        await swarm.advance(35)
        assert "describe() raised ZeroDivisionError" in await report(swarm["node-1"])
        del broken.describe
        await swarm.advance(3)
        assert await report(swarm["node-1"]) == ""
