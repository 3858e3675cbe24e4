"""Conformance checks for custom storage, IPAM drivers, transports and secret drivers.

Each check tests the rules of its protocol. The checks for storage, IPAM drivers and transports then
use the part in a real swarm in this process. A check raises ``AssertionError`` with the rule that
was broken, and works under asyncio and trio. :mod:`.executors` has the checks for executors.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from ipaddress import ip_network
from itertools import combinations, pairwise, permutations
from statistics import median
from typing import TypeVar
from uuid import uuid4

import attrs
import trio

from pyswarm._base.backoff import backoffs
from pyswarm._core.node.base.messages import RaftPacket
from pyswarm._io.clock import perf_counter
from pyswarm._io.failures.errorgroups import first_error, plain_errors, run_alongside
from pyswarm._io.loops import run_under_trio
from pyswarm._io.loops.user_calls import call_user, resolve
from pyswarm._runtime.network import Transport, TransportEndpoint
from pyswarm._runtime.plugins.ipam_drivers import CALL_SECONDS_MAX
from pyswarm._runtime.plugins.secret_drivers import (
    DRIVER_SECONDS_MAX,
    DriverFunction,
    DriverRequest,
)
from pyswarm.cluster import Cluster
from pyswarm.errors import AlreadyExists, SwarmError
from pyswarm.executors import CallableExecutor
from pyswarm.ipam import IpamDriver, SubnetRequest
from pyswarm.ipam.driver import granted_subnets
from pyswarm.model import Identity, IPAMConfig, IPAMOptions, NetworkSpec, Role
from pyswarm.raft import Entry, EntryKind
from pyswarm.raft.config import ENTRY_BYTES_MAX
from pyswarm.raft.message import AppendEntries
from pyswarm.secretstore.rules import check_payload_size
from pyswarm.storage import Storage
from pyswarm.storage.bounded import BYTES_MAX, CHANGES_MAX
from pyswarm.testing.expected_errors import expecting

T = TypeVar("T")

CHECK_SECONDS_MAX = 120.0
"""The timeout of a check. No check needs more than a few seconds, but the machine may be busy."""

KEY_CHARACTERS_MAX = 128
FULL_WRITES = 100  # their 12,800 keys are more than a log has between two snapshots by default
ENTRY_BYTES = 700  # so that those keys hold over 8 MiB, twice the default limit of gRPC

NETWORKS = 3  # the most networks that the check of an IPAM driver holds at a time
DELIVERY_S = 10.0
SEND_SECONDS_MAX = 0.01
BLOCKING_S = 0.25  # well below an election timeout


def _expect(condition: bool, rule: str) -> None:
    if not condition:
        raise AssertionError(rule)


async def _run(check: Callable[[], Awaitable[None]]) -> None:
    async def with_timeout() -> None:
        with trio.move_on_after(CHECK_SECONDS_MAX) as scope:
            try:
                await check()
            except SwarmError as error:
                raise AssertionError(f"the check failed: {error}") from error
            except AssertionError:
                raise
            except Exception as error:
                raise AssertionError(f"the plug-in raised {type(error).__name__}") from error
        _expect(not scope.cancelled_caught, f"the check took over {CHECK_SECONDS_MAX:g} s")

    await run_under_trio(with_timeout)


async def _concurrently(calls: Sequence[Callable[[], Awaitable[T]]]) -> list[T]:
    results: dict[int, T] = {}

    async def run(index: int) -> None:
        results[index] = await calls[index]()

    with first_error():
        async with trio.open_nursery() as nursery:
            for index in range(len(calls)):
                nursery.start_soon(run, index)
    return [results[index] for index in range(len(calls))]


async def check_storage(connect: Callable[[], Storage]) -> None:
    """Check a :class:`~pyswarm.storage.Storage`.

    Each call of ``connect`` must return a new object for the same data, which is empty at first.
    The check makes the largest writes that a node makes: 128 keys and 1 MiB of values. It loads
    12,800 keys with over 8 MiB, but a large swarm has more, so ``load`` must have no limit.

    The check cannot tell whether a write is atomic and durable when the power fails.
    """
    expected: dict[str, bytes | None] = {}
    in_thread = partial(trio.to_thread.run_sync, abandon_on_cancel=True)

    async def write(rule: str, *calls: Mapping[str, bytes | None]) -> None:
        storage = connect()
        try:
            for changes in calls:
                await in_thread(storage.write, changes)
                expected.update(changes)
            stored = dict(await in_thread(connect().load))
        except Exception as error:
            raise AssertionError(f"{rule}, but it raised {type(error).__name__}") from error
        _expect(stored == {key: one for key, one in expected.items() if one is not None}, rule)

    async def check() -> None:
        storage = connect()
        is_plain = not any(map(inspect.iscoroutinefunction, (storage.load, storage.write)))
        _expect(is_plain, "load() and write() must be plain functions")
        await write("the storage must start empty")
        values = {"a/b": bytes(range(256)), "a/B": b"", "a": b"1", "a.b-c": b"2"}
        await write("load() must return exactly what write() stored", values)
        await write("write() must replace only the given keys", {"a": b"3"})
        await write("write() must store a value of 1 MiB", {"a": os.urandom(BYTES_MAX)})
        await write("a value of None must delete its key", dict.fromkeys([*values, "absent"]))
        keys = [f"{number:0{KEY_CHARACTERS_MAX}}" for number in range(CHANGES_MAX)]
        full = {key: os.urandom(BYTES_MAX // CHANGES_MAX) for key in keys}
        await write("write() must store 128 keys of 128 characters, with 1 MiB of values", full)
        many = [
            {f"entry/{call}-{number}": os.urandom(ENTRY_BYTES) for number in range(CHANGES_MAX)}
            for call in range(FULL_WRITES)
        ]
        await write("load() must return any number of keys and bytes", *many)
        await write("write() must delete 128 keys", *map(dict.fromkeys, [full, *many]))
        async with Cluster.init(storage=connect(), executor=CallableExecutor()) as cluster:
            created = await cluster.configs.create("check", b"data")
        async with Cluster.open(storage=connect(), executor=CallableExecutor()) as cluster:
            await cluster.wait_ready()
            config = await cluster.configs.get("check")
            _expect(config.id == created.id, "a restarted node must find its objects")

    await _run(check)


async def check_ipam_driver(
    make: Callable[[], IpamDriver], *, options: Mapping[str, str] | None = None
) -> None:
    """Check an :class:`~pyswarm.ipam.IpamDriver` with networks that have these IPAM ``options``.

    Each call of ``make`` stands for another manager, so all drivers must share their leases. The
    check needs space for three networks, and releases them again. A subnet counts as released if
    its network's id gets another answer afterwards, or if another network can request it.

    The check makes concurrent calls, but cannot find a race that is over within microseconds.
    """
    await _run(_IpamCheck(make, IPAMOptions("checked", options=options or {})).run)


class _IpamCheck:
    def __init__(self, make: Callable[[], IpamDriver], ipam: IPAMOptions) -> None:
        self._make = make
        self._ipam = ipam
        self._held: dict[str, None] = {}

    async def run(self) -> None:
        try:
            await self._check_leases()
            await self._release(*self._held)
            drivers = {self._ipam.driver: self._make()}
            async with Cluster.init(ipam=drivers, executor=CallableExecutor()) as cluster:
                network = await cluster.networks.create(NetworkSpec("check", ipam=self._ipam))
            await self._release(network.id, network.id, _new_id())
        except Exception:
            with suppress(AssertionError):
                await self._release(*self._held)
            raise

    async def _check_leases(self) -> None:
        ids = [_new_id() for _ in range(NETWORKS)]
        answers = await _concurrently([partial(self._allocate, id) for id in ids])
        leases = dict(zip(ids, answers, strict=True))
        rule = "subnets must not overlap, also for concurrent calls and networks with one name"
        _expect(_are_disjoint(answers), rule)
        for id in reversed(ids):
            _expect(
                await self._allocate(id) == leases[id], "allocate() must repeat its first answer"
            )
        rule = "release() must keep the subnets of other networks"
        released, *kept = ids
        for order in (kept, kept[::-1]):  # in one order, new leases can equal the old by chance
            await self._release(released)
            for id in order:
                _expect(await self._allocate(id) == leases[id], rule)
            released = _new_id()
            _expect(_are_disjoint([await self._allocate(released), *answers[1:]]), rule)
        _expect(await self._can_release(leases), "release() must end the network's lease")

    async def _can_release(self, leases: Mapping[str, list[str]]) -> bool:
        """A pool may return the same subnets by chance, but not for every order of the calls."""
        for order in permutations(leases):
            await self._release(*sorted(self._held))
            try:
                if {id: await self._allocate(id) for id in order} != leases:
                    return True
            except Exception:  # a driver may refuse an id that it has released
                return True
        await self._release(*self._held)
        try:
            await self._allocate(_new_id(), next(iter(leases.values())))
        except Exception:
            return False
        return True

    async def _allocate(self, id: str, wanted: Sequence[str] = ()) -> list[str]:
        # A network's name can be used again before the release of its predecessor.
        requested = tuple(map(IPAMConfig, wanted))
        request = SubnetRequest(id, "check", options=self._ipam.options, requested=requested)
        self._held[id] = None
        answer = await self._call(self._make().allocate, request)
        return [config.subnet for config in granted_subnets(answer, request)]

    async def _release(self, *ids: str) -> None:
        for id in ids:
            try:
                await self._call(self._make().release, id)
            except Exception as error:
                raise AssertionError("release() must succeed, also for an unknown id") from error
            self._held.pop(id, None)

    async def _call(self, method: Callable[..., object], argument: object) -> object:
        with trio.move_on_after(CALL_SECONDS_MAX):
            return await call_user(method, argument)
        raise AssertionError(f"a driver must answer within {CALL_SECONDS_MAX:g} s")


def _new_id() -> str:
    return uuid4().hex[:25]


def _are_disjoint(answers: Sequence[Sequence[str]]) -> bool:
    subnets = [ip_network(subnet, strict=False) for answer in answers for subnet in answer]
    return not any(one.overlaps(other) for one, other in combinations(subnets, 2))


async def check_transport(transport: Transport) -> None:
    """Check a :class:`~pyswarm.Transport`. It must carry the largest log entry, of 8 MiB, and two
    managers must form a swarm and replicate over it.

    The check cannot tell whether the transport encrypts messages and authenticates their senders,
    or whether ``send`` blocks while a peer or a broker is down. Messages beyond that size are rare,
    and are not tried; the built-in transport allows 64 MiB.
    """

    async def check() -> None:
        endpoint = transport.attach(None, lambda: None, lambda *_: None)
        rule = "attach() must raise AlreadyExists for an address that is in use"
        with closing(endpoint), expecting(AlreadyExists, rule):
            transport.attach(endpoint.addr, lambda: None, lambda *_: None).close()
        try:
            transport.attach(endpoint.addr, lambda: None, lambda *_: None).close()
        except AlreadyExists as error:
            raise AssertionError("close() must free the address") from error
        await _check_delivery(transport)
        async with Cluster.init(network=transport, executor=CallableExecutor()) as first:
            token = await first.join_token("manager")
            joining = Cluster.join(
                first.addr, token, network=transport, executor=CallableExecutor()
            )
            async with joining as second:
                data = bytes(range(256)) * 1024
                await second.configs.create("check", data)
                config = await first.configs.get("check")
                _expect(await config.data() == data, "large messages must arrive unchanged")

    await _run(check)


async def _check_delivery(transport: Transport) -> None:
    received: list[tuple[object, ...]] = []
    misled: list[tuple[object, ...]] = []
    one, other = (Identity(_new_id(), Role.MANAGER, "check") for _ in range(2))
    with (
        plain_errors(),
        closing(transport.attach(None, lambda: one, lambda *_: None)) as sender,
        closing(transport.attach(None, lambda: other, lambda *args: received.append(args))) as peer,
        closing(transport.attach(None, lambda: None, lambda *args: misled.append(args))) as joiner,
    ):
        with closing(transport.attach(None, lambda: None, lambda *_: None)) as absent:
            absent_addr = absent.addr
        async with AsyncExitStack() as stack:
            for endpoint in (sender, peer, joiner):
                await stack.enter_async_context(endpoint.serving(lambda _: None))
            rule = "send() must not raise an exception for an absent peer"
            _timed_send(sender, absent_addr, _append(1), rule)
            rule = "a message must arrive with its sender's identity and address"
            seconds = median(_timed_send(sender, peer.addr, _append(1), rule) for _ in range(9))
            _expect(seconds < SEND_SECONDS_MAX, "send() must not block; queue the message instead")
            rules = {1: rule, ENTRY_BYTES_MAX: "a message of over 8 MiB must arrive unchanged"}
            for size, rule in rules.items():
                message, deadline = _append(size), trio.current_time() + DELIVERY_S
                pauses = backoffs(0.05, 1.0)
                while (one, sender.addr, message) not in received:  # some may be lost
                    _expect(trio.current_time() < deadline, rule)
                    _timed_send(sender, peer.addr, message, rule)
                    await trio.sleep(next(pauses))
            stray, last = _append(2), _append(3)
            rule = "a message with a node_id must reach that node, and no other at its address"
            deadline = trio.current_time() + DELIVERY_S
            while (one, sender.addr, last) not in received:
                _expect(trio.current_time() < deadline, rule)
                for endpoint in (joiner, peer):
                    _timed_send(sender, endpoint.addr, stray, rule, _new_id())
                _timed_send(sender, peer.addr, last, rule, other.node_id)
                await trio.sleep(0.05)
            _expect(all(stray in args for args in misled), "a message must reach only its address")
            _expect(not misled and (one, sender.addr, stray) not in received, rule)


def _append(size: int) -> RaftPacket:
    entry = Entry(1, 1, EntryKind.NORMAL, os.urandom(size))
    return RaftPacket(
        AppendEntries(
            to=2, from_=1, term=1, epoch=1, prev_index=0, prev_term=0, entries=(entry,), commit=0
        )
    )


def _timed_send(
    sender: TransportEndpoint, addr: str, message: object, rule: str, node_id: str = ""
) -> float:
    began = perf_counter()
    try:
        result = sender.send(addr, message, node_id)
    except Exception as error:
        raise AssertionError(f"{rule}, but it raised {type(error).__name__}") from error
    _expect(isinstance(result, int), f"send() must return True or False, not {result!r}")
    return perf_counter() - began


async def check_secret_driver(
    driver: DriverFunction,
    name: str,
    *,
    options: Mapping[str, str] | None = None,
) -> None:
    """Check that a secret driver returns a valid payload for the secret ``name`` in time: for one
    task after another, and for several at once. An async driver must not block its event loop.

    The check cannot tell whether the payload is the right one, or whether the driver's credentials
    expire later.
    """
    request = DriverRequest(
        kind="secret",
        name=name,
        labels={},
        options=options or {},
        service_id="check",
        service_name="check",
        service_labels={},
        task_id="check",
        task_name="check.1",
        image="check",
        node_id="check",
        node_hostname="check",
    )

    async def ask() -> None:
        for_task = attrs.evolve(request, task_id=_new_id())
        with trio.move_on_after(DRIVER_SECONDS_MAX) as scope:
            payload = await call_user(driver, for_task)
        _expect(not scope.cancelled_caught, f"a driver must answer within {DRIVER_SECONDS_MAX:g} s")
        _expect(isinstance(payload, bytes | str), "a driver must return bytes or a string")
        check_payload_size("secret", len(payload.encode() if isinstance(payload, str) else payload))

    async def check() -> None:
        # A busy host can stall the loop too, but hardly during every call.
        stalls = [await _longest_stall(ask) for _ in range(3)]
        rule = "an async driver must not block its event loop; a plain function may block"
        _expect(min(stalls) < BLOCKING_S, rule)
        await _concurrently([ask] * 4)

    await _run(check)


async def _longest_stall(work: Callable[[], Awaitable[None]]) -> float:
    """Run ``work``, and return the longest time for which the application's loop did not answer."""
    times = [trio.current_time()]

    async def ping() -> None:
        while True:
            await call_user(resolve, lambda: None)
            times.append(trio.current_time())
            await trio.sleep(BLOCKING_S / 10)

    async with run_alongside(ping):
        await work()
    return max(later - earlier for earlier, later in pairwise([*times, trio.current_time()]))
