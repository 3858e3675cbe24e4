"""The conformance checks pass correct plug-ins, and name the rule that a faulty one breaks."""

import time
from contextlib import nullcontext
from itertools import count, islice

import pytest
import trio

from pyswarm import AlreadyExists, MemoryNetwork, decode_message, encode_message, testing
from pyswarm.testing import parts
from support.storages import DictStorage

pytestmark = pytest.mark.long


async def expect(check, rule):
    with pytest.raises(AssertionError, match=rule) if rule else nullcontext():
        await check


def refuse_if(condition):
    if condition:
        raise OSError("refused")


class Storage(DictStorage):
    mistake = ""

    def load(self):
        refuse_if(self.mistake == "loads 4 MiB" and sum(map(len, self.data.values())) > 4 << 20)
        return dict(islice(self.data.items(), 1000 if self.mistake == "one page" else None))

    def write(self, changes):
        size = sum(len(key) + len(value or b"") for key, value in changes.items())
        refuse_if(len(changes) > (100 if self.mistake == "100 keys" else 128))
        refuse_if(size > (1_000_000 if self.mistake == "1 MB" else 1_500_000))
        convert = {
            "no case": lambda key, value: (key.lower(), value),
            "short keys": lambda key, value: (key[:64], value),
            "empty deletes": lambda key, value: (key, value or None),
            "keeps deleted": lambda key, value: (key, value or b""),
        }.get(self.mistake, lambda *pair: pair)
        super().write(dict(convert(*pair) for pair in changes.items()))


@pytest.mark.parametrize(
    ("mistake", "rule"),
    [
        ("the limits of etcd", ""),
        ("100 keys", "128 keys"),
        ("1 MB", "1 MiB"),
        ("no case", "exactly"),
        ("short keys", "128 characters"),
        ("empty deletes", "exactly"),
        ("keeps deleted", "must delete"),
        ("one page", "any number"),
        ("loads 4 MiB", "any number"),
    ],
)
async def test_storage(mistake, rule):
    storage = Storage()
    storage.mistake = mistake
    await expect(testing.check_storage(lambda: storage), rule)


class Register:
    def __init__(self, trait, size):
        self.trait, self.leases, self.released = trait, {}, set()
        self.free = [f"172.30.{number}.0/24" for number in range(size)]

    async def allocate(self, request):
        key = request.name if self.trait == "by name" else request.network_id
        refuse_if(self.trait == "tombstones" and key in self.released)
        if key not in self.leases or self.trait == "not idempotent":
            subnet = {"lowest": min(self.free), "latest": self.free[-1]}.get(
                self.trait, self.free[0]
            )
            if self.trait == "race":
                await trio.sleep(0.01)
            self.leases[key], self.free = subnet, [one for one in self.free if one != subnet]
        return [self.leases[key]]

    async def release(self, network_id):
        refuse_if(self.trait == "unknown id raises" and network_id not in self.leases)
        self.released.add(network_id)
        ids = {"frees all": list(self.leases), "frees nothing": []}.get(self.trait, [network_id])
        self.free += [self.leases.pop(id) for id in ids if id in self.leases]


@pytest.mark.parametrize("size", [3, 4])
@pytest.mark.parametrize("trait", ["oldest", "lowest", "latest", "tombstones"])
async def test_a_correct_ipam_driver_passes_with_a_small_pool(trait, size):
    register = Register(trait, size)
    await testing.check_ipam_driver(lambda: register)
    assert register.leases == {}


@pytest.mark.parametrize(
    ("mistake", "rule"),
    [
        ("for each manager", "overlap"),
        ("not idempotent", "must repeat"),
        ("unknown id raises", "unknown id"),
        ("by name", "one name"),
        ("frees nothing", "must end"),
        ("frees all", "other networks"),
        ("race", "concurrent"),
    ],
)
async def test_ipam_driver(mistake, rule):
    shared = None if mistake == "for each manager" else Register(mistake, 50)
    await expect(testing.check_ipam_driver(lambda: shared or Register("", 50)), rule)


class Bus:
    def __init__(self, mistake):
        self.mistake, self.receivers, self.numbers = mistake, {}, count()

    def attach(self, addr, identity, receive):
        addr = addr or f"bus:{next(self.numbers)}"
        if addr in self.receivers:
            raise AlreadyExists(addr)
        self.receivers[addr] = receive, identity
        return Endpoint(self, addr, identity)


class Endpoint:
    def __init__(self, bus, addr, identity):
        self.receivers, self.mistake = bus.receivers, bus.mistake
        self.addr, self.identity = addr, identity

    def send(self, addr, message, node_id=""):
        data = encode_message(self.identity(), self.addr, message)
        refuse_if(self.mistake == "absent peer raises" and addr not in self.receivers)
        refuse_if(self.mistake == "refuses 64 kB" and len(data) > 64_000)
        if self.mistake == "blocks":
            time.sleep(0.02)
        if addr in self.receivers and not (self.mistake == "drops 1 MB" and len(data) > 1e6):
            receive, identity = self.receivers[addr]
            is_named = not node_id or (identity() and identity().node_id == node_id)
            is_named = is_named or (self.mistake == "trusts a joiner" and not identity())
            if is_named or self.mistake == "ignores the node":
                receive(*decode_message(data))
        for other, (receive, _) in self.receivers.items() if self.mistake == "broadcasts" else ():
            if not node_id and other != addr:
                receive(*decode_message(data))
        return None if self.mistake == "no result" else addr in self.receivers

    def serving(self, on_broken):
        return nullcontext()

    def close(self):
        if self.mistake != "keeps the address":
            self.receivers.pop(self.addr, None)


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("mistake", "rule"),
    [
        ("", ""),
        ("absent peer raises", "absent peer"),
        ("keeps the address", "free the address"),
        ("refuses 64 kB", "8 MiB"),
        ("drops 1 MB", "8 MiB"),
        ("blocks", "must not block"),
        ("no result", "True or False"),
        ("ignores the node", "no other at its address"),
        ("trusts a joiner", "no other at its address"),
        ("broadcasts", "only its address"),
    ],
)
async def test_transport(mistake, rule):
    await expect(testing.check_transport(Bus(mistake)), rule)


@pytest.mark.virtual_time
async def test_the_network_in_memory_is_a_correct_transport():
    await expect(testing.check_transport(MemoryNetwork()), "")


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("answers", "seconds", "rule"),
    [
        (["text", b"bytes"] * 9, 3, ""),
        ([{}], 0, "bytes or a string"),
        ([None], 0, "bytes or a string"),
        ([b""], 0, "secret"),
        ([b"slow"], 5, "within 4 s"),
        ([b"only once"], 0, "raised IndexError"),
    ],
)
async def test_secret_driver(answers, seconds, rule):
    async def fetch(request):
        await trio.sleep(seconds)
        return answers.pop()

    await expect(testing.check_secret_driver(fetch, "key"), rule)


async def test_an_async_secret_driver_must_not_block():
    async def fetch(request):
        time.sleep(parts.BLOCKING_S * 1.1)  # noqa: ASYNC251
        return "data"

    await expect(testing.check_secret_driver(fetch, "key"), "must not block")
