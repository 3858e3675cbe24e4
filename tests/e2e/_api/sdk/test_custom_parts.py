"""Custom IPAM drivers, storage and transports in a running swarm, and their conformance checks."""

from __future__ import annotations

import time

import pytest
import trio

from pyswarm import (
    Cluster,
    Converged,
    DeadlineExceeded,
    FailedPrecondition,
    InvalidArgument,
    Locked,
    ResourceExhausted,
    Role,
    decode_message,
    encode_message,
    testing,
)
from pyswarm._api.sdk import core
from pyswarm._core.node.base.messages import LeaveNotice
from pyswarm.ca import RootCA
from pyswarm.model import Identity, IPAMConfig, IPAMOptions
from pyswarm.storage import DamagedRecords, MemoryDirectory
from support.storages import DictStorage
from support.swarms import executor, one_node, until

REGISTER = IPAMOptions(driver="register", options={"site": "a"})


class Register:
    def __init__(self, answer=None):
        self.leases, self.answer, self.is_open = {}, answer, trio.Event()
        self.is_open.set()

    async def allocate(self, request):
        await self.is_open.wait()
        subnet = f"172.30.{len(self.leases)}.0/24"
        self.leases.setdefault(request.network_id, [IPAMConfig(subnet, subnet[:-4] + "128/25")])
        return self.answer(request) if self.answer else self.leases[request.network_id]

    async def release(self, network_id):
        await self.is_open.wait()
        self.leases.pop(network_id, None)


async def test_a_stack_waits_for_a_slow_driver_without_holding_up_the_swarm(tmp_path):
    (path := tmp_path / "stack.yml").write_text(
        "services: {web: {image: sleeper, networks: [back]}}\n"
        "networks: {back: {ipam: {driver: register}}}\n"
    )
    register = Register()
    register.is_open = trio.Event()
    async with one_node(ipam={"register": register}) as cluster:
        await cluster.stacks.deploy("shop", path)
        other = await cluster.services.create("other", image="sleeper")
        assert isinstance(await other.wait_converged(timeout=30), Converged)
        web = await cluster.services.get("shop_web")
        with trio.move_on_after(0.1) as waiting:
            await web.wait_converged()
        assert waiting.cancelled_caught and await cluster.check() == []
        register.is_open.set()
        (task,) = (await web.wait_converged(timeout=30)).tasks
        assert task.networks[0].addresses == ("172.30.0.130/24",)
        assert await cluster.check() == []


async def test_a_release_survives_a_restart():
    register, state = Register(), MemoryDirectory()
    async with one_node(state_dir=state, ipam={"register": register}) as cluster:
        network = await cluster.networks.create("back", ipam=REGISTER)
        assert (network.subnets, network.warnings) == (("172.30.0.0/24",), ())
        register.is_open = trio.Event()
        await network.remove()
    assert register.leases
    register.is_open.set()
    async with Cluster.open(state, ipam={"register": register}, executor=executor()):
        await until(lambda: not register.leases)


def refuse(request):
    raise ResourceExhausted(f"site {request.options['site']} is full")


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (refuse, "site a is full"),
        (lambda request: {}["password"], "it raised KeyError$"),
        (lambda request: None, "expected a list of subnets"),
        (lambda request: ["nonsense"], "nonsense"),
        (lambda request: ["10.255.255.0/25"], "overlaps"),
    ],
)
async def test_a_failed_allocation_leaves_nothing_behind(answer, text):
    register = Register(answer)
    async with one_node(ipam={"register": register}) as cluster:
        with pytest.raises(FailedPrecondition, match=text):
            await cluster.networks.create("back", ipam=REGISTER)
        assert not await cluster.networks.list(name="back")
        await until(lambda: not register.leases)


async def test_a_driver_that_takes_too_long_is_named(monkeypatch):
    monkeypatch.setattr(core, "REQUEST_TIMEOUT_S", 0.05)
    register = Register()
    register.is_open = trio.Event()
    async with one_node(ipam={"register": register}) as cluster:
        with pytest.raises(DeadlineExceeded, match=r"network back .* IPAM driver register"):
            await cluster.networks.create("back", ipam=REGISTER)
        assert not await cluster.networks.list(name="back")
        register.is_open.set()


async def test_a_failed_allocation_says_so_if_its_network_remains():
    register = Register(refuse)
    register.is_open = trio.Event()

    async def create(fenced):
        with pytest.raises(FailedPrecondition, match="site a is full") as raised:
            await fenced.networks.create("back", ipam=REGISTER)
        assert "could not be removed" in raised.value.hint

    async with one_node(ipam={"register": register}) as cluster:
        async with trio.open_nursery() as nursery:
            async with cluster.lock("networks") as lease:
                nursery.start_soon(create, lease.cluster)
                await until(lambda: cluster.networks.list(name="back"))
            register.is_open.set()
        assert await cluster.networks.list(name="back")


async def test_a_locked_node_restarts_from_its_storage(tmp_path):
    storage = DictStorage()
    options = {"storage": storage, "listen_addr": "127.0.0.1:0", "executor": executor()}
    async with Cluster.open_or_init(**options) as cluster:
        await cluster.wait_ready()
        await cluster.secrets.create("a-telling-name", b"password")
        before = storage.data["key"]
        await cluster.update(autolock=True)
        key = await cluster.unlock_key()
        await until(lambda: storage.data["key"] != before)
        await cluster.backup(tmp_path / "backup")
    assert not any(b"a-telling-name" in one or b"PRIVATE" in one for one in storage.data.values())
    with pytest.raises(Locked):
        await Cluster.open(storage=storage).start()
    async with Cluster.open(storage=storage, unlock_key=key, executor=executor()) as cluster:
        await cluster.wait_ready()
        assert await cluster.secrets.get("a-telling-name")
    storage.data["log/hard-state"] += b"x"
    with pytest.raises(DamagedRecords, match="log/hard-state"):
        await Cluster.open(storage=storage, unlock_key=key).start()


async def test_a_failed_write_is_never_acknowledged():
    storage = DictStorage()
    async with one_node(storage=storage) as cluster:
        storage.error = OSError("the database is gone")
        with trio.move_on_after(0.3) as waiting:
            await cluster.configs.create("lost", b"data")
        assert waiting.cancelled_caught


@pytest.mark.parametrize(
    "options",
    [
        {"storage": {}},
        {"storage": DictStorage(), "state_dir": "state"},
        {"ipam": [Register]},
        {"ipam": {"register": Register}},
    ],
)
def test_an_unusable_part_is_refused_at_once(options):
    with pytest.raises(InvalidArgument):
        Cluster.init(**options)


def test_the_codec_keeps_the_sender_and_refuses_other_data():
    sent = (Identity("node", Role.WORKER, "swarm"), "bus:1", LeaveNotice("id"))
    data = encode_message(*sent)
    assert decode_message(data) == sent
    for end in range(len(data)):
        with pytest.raises(InvalidArgument):
            decode_message(data[:end])


async def test_conformance_checks_detect_broken_parts():
    class KeepsDeleted(DictStorage):
        def write(self, changes):
            super().write({key: one for key, one in changes.items() if one is not None})

    storage, numbers, root = KeepsDeleted(), iter(range(9)), RootCA.create(time.time())
    forgetful = Register(lambda request: [f"172.30.{next(numbers)}.0/24"])

    async def sign(request):
        return root.sign(request.csr, request.identity, time.time())

    await testing.check_external_ca(sign, root.cert_pem)
    await testing.check_secret_driver(lambda request: request.name, "key")
    for check, rule in (
        (testing.check_storage(lambda: storage), "must delete"),
        (testing.check_ipam_driver(lambda: forgetful), "must repeat"),
        (testing.check_external_ca(sign, RootCA.create(time.time()).cert_pem), "refused"),
        (testing.check_secret_driver(lambda request: None, "key"), "bytes or a string"),
    ):
        with pytest.raises(AssertionError, match=rule):
            await check
