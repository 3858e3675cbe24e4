"""Calls custom IPAM drivers on the leader, outside its turns.

The pending calls are derived from the store: a network with a custom driver and no subnets needs
``allocate``, and an entry in ``Swarm.subnet_releases`` needs ``release``. Each result is submitted
as a request. A call is repeated until its request is committed, so neither a crash nor a change of
leader leaks a subnet.

An allocation can take effect after its network's release, if it has timed out or its leader has
died. The release is then repeated when that call ends, and when :data:`SETTLE_S` have passed.
"""

from collections.abc import Callable, Mapping
from contextlib import nullcontext
from functools import partial
from math import inf

import trio

from pyswarm._base.arguments import check_function
from pyswarm._base.backoff import backoffs
from pyswarm._core.orchestrator.address_usage import DEFAULT_IPAM, awaits_subnets
from pyswarm._io.loops.calls import nothing
from pyswarm._io.loops.user_calls import call_driver
from pyswarm._runtime.node import RunningNode
from pyswarm.errors import DeadlineExceeded, InvalidArgument, NotFound, SwarmError, Unavailable
from pyswarm.ipam.driver import IpamDriver, SubnetRequest, granted_subnets
from pyswarm.model.requests import AssignSubnets, SubnetsReleased
from pyswarm.model.rules.limits import truncated
from pyswarm.model.rules.validate import validate_name

CALL_SECONDS_MAX = 15.0
"""The timeout of one call of a driver. It is shorter than the timeout of a request, so that
``networks.create`` can report a driver that hangs."""
RETRY_FIRST_S, RETRY_MAX_S = 1.0, 15.0
CALLS_MAX = 8  # concurrent calls of each driver, so that a large stack does not flood it
SETTLE_S = 60.0  # how long an allocation with an unknown outcome may still take effect
SCAN_PAUSE_S = 0.05  # a busy leader reads the list of networks no more often than this
ERROR_CHARACTERS_MAX = 500

_OUTAGES = (Unavailable, DeadlineExceeded)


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
        self._limits = {name: trio.CapacityLimiter(CALLS_MAX) for name in drivers}
        # Releases that hang leave capacity for allocations, which callers wait for.
        self._release_limits = {name: trio.CapacityLimiter(CALLS_MAX // 2) for name in drivers}
        self._term = 0  # of this node's latest leadership
        self._all_settle_at = -inf  # when the calls of earlier leaders have settled
        self._settle_at: dict[str, float] = {}  # the same for this node's failed allocations
        self._nursery: trio.Nursery | None = None

    async def run(self) -> None:
        """Make the pending driver calls whenever this node is the leader, until the node stops."""
        node = self._node
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            try:
                while node.halted is None:
                    if node.machine.is_leader and node.store.has_swarm:
                        version = node.store.version
                        self._start_calls(nursery)
                        await trio.sleep(SCAN_PAUSE_S)
                        if not node.machine.is_leader or node.store.version != version:
                            continue
                    else:
                        self._clear_faults()
                    await node.wait_changed()
            finally:
                self._nursery = None
            nursery.cancel_scope.cancel()

    def _start_calls(self, nursery: trio.Nursery) -> None:
        manager, now = self._node.machine.manager, trio.current_time()
        assert manager is not None
        if manager.applied_term != self._term:
            self._term = manager.applied_term
            self._all_settle_at = now + SETTLE_S if self._term > 1 else -inf
        self._settle_at = {id: at for id, at in self._settle_at.items() if at > now}
        for network_id, name in self._pending_calls():
            if name in self._drivers and network_id not in self._busy:
                self._busy.add(network_id)
                nursery.start_soon(self._serve, network_id, name)

    def _clear_faults(self) -> None:
        """Only a leader makes the calls that could show a recovery."""
        for name in self._drivers:
            for method in ("allocate", "release"):
                self._node.plugin_faults.clear(_plugin(name), method)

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
                    node.plugin_faults.note_failure(_plugin(name), error.message, network_id)
                    await self._pause(next(pauses), network_id, is_removed)
        finally:
            self._busy.discard(network_id)
            node.plugin_faults.clear(_plugin(name), network_id)
            if not node.machine.is_leader:
                self._clear_faults()

    async def _pause(self, seconds: float, network_id: str, is_removed: bool) -> None:
        """Wait before a retry. The removal of a network ends the wait for its allocation."""
        node = self._node
        with trio.move_on_after(seconds):
            while node.halted is None and node.machine.is_leader:
                if not is_removed and node.store.network(network_id) is None:
                    return
                await node.wait_changed()

    async def _allocate(self, network_id: str, name: str) -> None:
        node, spec = self._node, self._node.store.need("network", network_id).spec
        options, wanted = spec.ipam.options, spec.ipam.configs
        request = SubnetRequest(network_id, spec.name, spec.labels, options, wanted, spec.ipv6)
        release_again = partial(self._start_late_release, network_id, name)
        try:
            answer = await self._call(name, "allocate", request, release_again)
            try:
                configs = granted_subnets(answer, request)
            except InvalidArgument as error:
                node.plugin_faults.note_failure(_plugin(name), error.message, "allocate")
                raise
            node.plugin_faults.clear(_plugin(name), "allocate")
            await node.request(AssignSubnets(network_id, configs))
        except SwarmError as error:
            if isinstance(error, _OUTAGES):
                self._settle_at[network_id] = trio.current_time() + SETTLE_S
            text = truncated(f"{_plugin(name)}: {error.message}", ERROR_CHARACTERS_MAX)
            try:
                await node.request(AssignSubnets(network_id, error=text))
            except NotFound:
                release_again()
            else:
                raise

    async def _release(self, network_id: str, name: str) -> None:
        node = self._node
        settle_at = max(self._all_settle_at, self._settle_at.get(network_id, -inf))
        is_settled = trio.current_time() >= settle_at
        await self._call(name, "release", network_id)
        for subject in ("release", network_id):
            node.plugin_faults.clear(_plugin(name), subject)
        if is_settled:
            await node.request(SubnetsReleased(network_id))
        else:  # the release stays pending, also for the next leader
            await trio.sleep_until(settle_at)

    def _start_late_release(self, network_id: str, name: str) -> None:
        if self._nursery is not None:
            self._nursery.start_soon(self._release_if_removed, network_id, name)

    async def _release_if_removed(self, network_id: str, name: str) -> None:
        """Undo an allocation that may have ended after its release, even on a former leader."""
        node, pauses = self._node, backoffs(RETRY_FIRST_S, RETRY_MAX_S)
        while node.machine.manager is not None:
            try:
                if await node.calls.read(lambda store: store.network(network_id)) is None:
                    await self._call(name, "release", network_id)
                    node.plugin_faults.clear(_plugin(name), "release")
                return
            except SwarmError:
                await trio.sleep(next(pauses))

    async def _call(
        self, name: str, method: str, arg: object, on_late_end: Callable[[], None] = nothing
    ) -> object:
        """Call a driver. Other pyswarm errors than :data:`_OUTAGES` are refusals, which concern
        only one network."""
        hostname = self._node.machine.config.description.hostname
        function = getattr(self._drivers[name], method)
        failure: SwarmError = DeadlineExceeded(f"it did not answer within {CALL_SECONDS_MAX:g} s")
        share = self._release_limits[name] if method == "release" else nullcontext()
        async with share, self._limits[name]:
            with trio.move_on_after(CALL_SECONDS_MAX):
                try:
                    return await call_driver(
                        hostname,
                        _plugin(name),
                        function,
                        arg,
                        on_late_end,
                        observe=self._node.observe,
                    )
                except SwarmError as error:
                    failure = error
                except Exception as error:  # its text may contain the driver's credentials
                    failure = Unavailable(f"it raised {type(error).__name__}")
        if isinstance(failure, _OUTAGES):
            self._node.plugin_faults.note_failure(_plugin(name), failure.message, method)
        raise failure


def _plugin(name: str) -> str:
    return f"IPAM driver {name}"
