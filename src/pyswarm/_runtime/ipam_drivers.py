"""Calls custom IPAM drivers on the leader, outside its turns.

The pending calls are derived from the store: a network with a custom driver and no subnets needs
``allocate``, and an entry in ``Swarm.subnet_releases`` needs ``release``. Each result is submitted
as a request. A call is repeated until its request is committed, so neither a crash nor a change of
leader leaks a subnet.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress

import trio

from pyswarm._base.arguments import check_function
from pyswarm._base.backoff import backoffs
from pyswarm._core.orchestrator.address_usage import DEFAULT_IPAM, awaits_subnets
from pyswarm._io.ioutil.user_calls import call_driver
from pyswarm._runtime.node import RunningNode
from pyswarm.errors import DeadlineExceeded, InvalidArgument, NotFound, SwarmError
from pyswarm.ipam.driver import IpamDriver, SubnetRequest, granted_subnets
from pyswarm.model.limits import truncated
from pyswarm.model.requests import AssignSubnets, SubnetsReleased
from pyswarm.model.validate import validate_name

CALL_SECONDS_MAX = 15.0
"""The timeout of one call of a driver. It is shorter than the timeout of a request, so that
``networks.create`` can report a driver that hangs."""
RETRY_FIRST_S, RETRY_MAX_S = 1.0, 60.0
CALLS_MAX = 8  # concurrent calls, limited so that a large stack does not flood the driver
SCAN_PAUSE_S = 0.05  # a busy leader reads the list of networks no more often than this
ERROR_CHARACTERS_MAX = 500


def checked_drivers(given: Mapping[str, IpamDriver]) -> dict[str, IpamDriver]:
    """Check the ``ipam`` argument of a node. Raises ``InvalidArgument``."""
    if not isinstance(given, Mapping):
        raise InvalidArgument(f"ipam must map names to IPAM drivers, not {given!r}")
    for name, driver in given.items():
        validate_name("IPAM driver", name)
        if name == DEFAULT_IPAM:
            raise InvalidArgument(f"the IPAM driver {name!r} is built in, so choose another name")
        methods = [getattr(driver, method, None) for method in ("allocate", "release")]
        if isinstance(driver, type) or not all(map(callable, methods)):
            raise InvalidArgument(
                f"not an IPAM driver: {driver!r}", hint="see pyswarm.ipam.IpamDriver"
            )
        check_function(f"allocate of the IPAM driver {name}", driver.allocate, "request")
        check_function(f"release of the IPAM driver {name}", driver.release, "network_id")
    return dict(given)


class IpamDrivers:
    """The custom IPAM drivers of one node."""

    def __init__(self, node: RunningNode, drivers: Mapping[str, IpamDriver]) -> None:
        self._node = node
        self._drivers = drivers
        self._busy: set[str] = set()  # the ids of the networks that have a call in progress
        self._limit = trio.CapacityLimiter(CALLS_MAX)

    async def run(self) -> None:
        """Make the pending driver calls whenever this node is the leader, until the node stops."""
        node = self._node
        async with trio.open_nursery() as nursery:
            while node.halted is None:
                if node.machine.is_leader and node.store.has_swarm:
                    version = node.store.version
                    for network_id, name in self._pending_calls():
                        if name in self._drivers and network_id not in self._busy:
                            self._busy.add(network_id)
                            nursery.start_soon(self._serve, network_id, name)
                    await trio.sleep(SCAN_PAUSE_S)
                    if node.machine.is_leader and node.store.version != version:
                        continue
                await node.wait_changed()
            nursery.cancel_scope.cancel()

    def _pending_calls(self) -> list[tuple[str, str]]:
        """Return the id and driver of each network that needs a call."""
        store = self._node.store
        waiting = filter(awaits_subnets, store.networks())
        return [
            *((network.id, network.spec.ipam.driver) for network in waiting),
            *store.swarm.subnet_releases,
        ]

    async def _serve(self, network_id: str, name: str) -> None:
        node, pauses = self._node, backoffs(RETRY_FIRST_S, RETRY_MAX_S)
        try:
            while node.halted is None and node.machine.is_leader:
                if (network_id, name) not in self._pending_calls():
                    return
                is_removed = node.store.network(network_id) is None
                try:
                    await (self._release if is_removed else self._allocate)(network_id, name)
                except SwarmError as error:
                    fields = {"driver": name, "network": network_id, "error": error.message}
                    node.observe("ipam.failed", "warning", fields)
                    await self._pause(next(pauses), network_id, is_removed)
        finally:
            self._busy.discard(network_id)

    async def _pause(self, seconds: float, network_id: str, is_removed: bool) -> None:
        """Wait before a retry. The removal of a network ends the wait for its allocation."""
        node = self._node
        with trio.move_on_after(seconds):
            while node.halted is None and node.machine.is_leader:
                if not is_removed and node.store.network(network_id) is None:
                    return
                await node.wait_changed()

    async def _allocate(self, network_id: str, name: str) -> None:
        spec, driver = self._node.store.need("network", network_id).spec, self._drivers[name]
        options, wanted = spec.ipam.options, spec.ipam.configs
        request = SubnetRequest(network_id, spec.name, spec.labels, options, wanted, spec.ipv6)
        try:
            configs = granted_subnets(await self._call(name, driver.allocate, request), request)
            await self._node.request(AssignSubnets(network_id, configs))
        except SwarmError as error:
            text = truncated(f"IPAM driver {name}: {error.message}", ERROR_CHARACTERS_MAX)
            try:
                await self._node.request(AssignSubnets(network_id, error=text))
            except NotFound:
                # The network was removed. Another leader may have asked the driver to release its
                # subnets before this allocation finished, so release them again.
                with suppress(SwarmError):
                    await self._call(name, driver.release, network_id)
            else:
                raise

    async def _release(self, network_id: str, name: str) -> None:
        await self._call(name, self._drivers[name].release, network_id)
        await self._node.request(SubnetsReleased(network_id))

    async def _call(self, name: str, method: Callable[..., object], arg: object) -> object:
        hostname = self._node.machine.config.description.hostname
        async with self._limit:
            with trio.move_on_after(CALL_SECONDS_MAX):
                try:
                    return await call_driver(hostname, f"IPAM driver {name}", method, arg)
                except SwarmError:
                    raise
                except Exception as error:  # its text may contain the driver's credentials
                    raise SwarmError(f"it raised {type(error).__name__}") from error
        raise DeadlineExceeded(f"it did not answer within {CALL_SECONDS_MAX:g} s")
