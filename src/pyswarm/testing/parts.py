"""Conformance checks for custom storage, IPAM drivers, transports and secret drivers.

Each check tests the rules of its protocol. The checks for storage, IPAM drivers and transports then
use the part in a real swarm in this process. A check raises ``AssertionError`` with the rule that
was broken, and works under asyncio and trio. :mod:`.executors` has the checks for executors.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing
from ipaddress import ip_network
from itertools import combinations
from uuid import uuid4

import trio

from pyswarm._io.ioutil.loops import run_under_trio
from pyswarm._io.ioutil.user_calls import call_user
from pyswarm._runtime.network import Transport
from pyswarm._runtime.secret_drivers import DRIVER_SECONDS_MAX, DriverFunction, DriverRequest
from pyswarm.cluster import Cluster
from pyswarm.errors import AlreadyExists, SwarmError
from pyswarm.executors import CallableExecutor
from pyswarm.ipam import IpamDriver, SubnetRequest
from pyswarm.ipam.driver import granted_subnets
from pyswarm.model import IPAMOptions, NetworkSpec
from pyswarm.secretstore import check_payload_size
from pyswarm.storage import Storage
from pyswarm.testing.expected_errors import expecting

CHECK_SECONDS_MAX = 120.0
"""The timeout of a check. No check needs more than a few seconds, but the machine may be busy."""

LARGE_BYTES = 4 * 1024 * 1024  # the snapshot of a swarm with some ten thousand tasks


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
        _expect(not scope.cancelled_caught, f"the check took over {CHECK_SECONDS_MAX:g} s")

    await run_under_trio(with_timeout)


async def check_storage(connect: Callable[[], Storage]) -> None:
    """Check a :class:`~pyswarm.storage.Storage`.

    Each call of ``connect`` must return a new object for the same data, which is empty at first.
    The check cannot tell whether a write is atomic and durable when the power fails.
    """

    async def write(
        changes: Mapping[str, bytes | None], expected: dict[str, bytes], rule: str
    ) -> None:
        await trio.to_thread.run_sync(connect().write, changes)
        _expect(dict(await trio.to_thread.run_sync(connect().load)) == expected, rule)

    async def check() -> None:
        _expect(not await trio.to_thread.run_sync(connect().load), "the storage must start empty")
        values = {"a/b": bytes(range(256)), "a/B": b"", "a": bytes(LARGE_BYTES)}
        await write(values, values, "load() must return exactly what write() stored")
        await write({"a": b"2"}, {**values, "a": b"2"}, "write() must replace only the given keys")
        await write(dict.fromkeys([*values, "absent"]), {}, "a value of None must delete its key")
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
    check needs room for three networks, and releases them again.
    """
    ipam = IPAMOptions("checked", options=options or {})
    requests = [SubnetRequest(uuid4().hex[:25], f"check-{n}", options=ipam.options) for n in "ab"]

    async def allocate(request: SubnetRequest) -> list[str]:
        answer = await call_user(make().allocate, request, may_block=True)
        return [subnet.subnet for subnet in granted_subnets(answer, request)]

    async def check() -> None:
        first, second = [await allocate(request) for request in requests]
        pairs = combinations([ip_network(subnet, strict=False) for subnet in first + second], 2)
        _expect(not any(a.overlaps(b) for a, b in pairs), "subnets must not overlap")
        _expect(await allocate(requests[0]) == first, "allocate() must repeat its first answer")
        async with Cluster.init(ipam={"checked": make()}, executor=CallableExecutor()) as cluster:
            network = await cluster.networks.create(NetworkSpec("check", ipam=ipam))
        for network_id in [network.id, *(request.network_id for request in requests * 2)]:
            try:
                await call_user(make().release, network_id, may_block=True)
            except Exception as error:
                raise AssertionError("release() must succeed, also for an unknown id") from error

    await _run(check)


async def check_transport(transport: Transport) -> None:
    """Check a :class:`~pyswarm.Transport`: two managers must form a swarm and replicate over it."""

    async def check() -> None:
        endpoint = transport.attach(None, lambda: None, lambda *_: None)
        rule = "attach() must raise AlreadyExists for an address that is in use"
        with closing(endpoint), expecting(AlreadyExists, rule):
            transport.attach(endpoint.addr, lambda: None, lambda *_: None).close()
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


async def check_secret_driver(
    driver: DriverFunction,
    name: str,
    *,
    options: Mapping[str, str] | None = None,
) -> None:
    """Check that a secret driver returns a valid payload for the secret ``name`` in time."""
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

    async def check() -> None:
        with trio.move_on_after(DRIVER_SECONDS_MAX) as scope:
            payload = await call_user(driver, request, may_block=True)
        _expect(not scope.cancelled_caught, f"a driver must answer within {DRIVER_SECONDS_MAX:g} s")
        _expect(isinstance(payload, bytes | str), "a driver must return bytes or a string")
        check_payload_size("secret", len(payload.encode() if isinstance(payload, str) else payload))

    await _run(check)
