"""A workload of services that request more resources than the swarm has, and are updated meanwhile.

Select it with ``workload="capacity"``. Its services fill nodes with large reservations, a limit of
replicas per node or a host port, and they exhaust small subnets. No capacity is added when the
faults end: each service must then have converged, or be blocked with a reason
(:func:`simulator.checks.waits.check_waits`).
"""

from __future__ import annotations

from typing import Any

from pyswarm._base.env import Rng
from pyswarm._core.store import Store
from pyswarm.model import (
    Global,
    IPAMConfig,
    IPAMOptions,
    NetworkSpec,
    PortConfig,
    PublishMode,
    Replicated,
    UpdateConfig,
    UpdateOrder,
)
from pyswarm.model.requests import CreateNetwork
from simulator.workloads.services import RequestMaker, Workload, service_creation
from simulator.world import SimulatedHost, World

SERVICES_MAX = 4
REPLICAS_MAX = 12  # more than the number of nodes in a typical history
NETWORK = "small"


class CapacityWorkload(Workload):
    """Random requests for more resources than exist, ``every_s`` seconds apart on average."""

    def __init__(self, world: World, rng: Rng, *, every_s: float = 0.8) -> None:
        super().__init__(world, rng, every_s=every_s)

    def _request_makers(self) -> tuple[RequestMaker, ...]:
        return (
            self._create,
            self._create,
            self._create,
            self._update,
            self._update,
            self._update,
            self._scale,
            self._roll_back,
            self._remove,
            self._availability,
            self._availability,
        )

    def mend(self, host: SimulatedHost, store: Store) -> bool:
        """Repair nothing, because these histories test services that wait for resources."""
        return False

    def _create(self, store: Store) -> Any:
        rng = self._rng
        network = store.by_name("network", NETWORK)
        if network is None:
            subnet = IPAMConfig(f"192.168.0.0/{rng.choice((28, 29))}")
            return CreateNetwork(NetworkSpec(NETWORK, ipam=IPAMOptions(configs=(subnet,))))
        if store.count("service") >= SERVICES_MAX:
            return None
        cpus = rng.choice((0, 0, 2, 3))
        host_port = PortConfig(80, 8080, publish_mode=PublishMode.HOST)
        order = UpdateOrder.START_FIRST if rng.chance(0.3) else UpdateOrder.STOP_FIRST
        update = UpdateConfig(parallelism=1 + rng.below(2), monitor=0.5, order=order)
        return service_creation(
            self._new_name("service"),
            reserve_cpu=cpus,
            restart_delay=0.5,
            max_replicas_per_node=rng.below(2),
            networks=[network.id] if rng.chance(0.3) else [],
            mode=Replicated(1 + rng.below(REPLICAS_MAX)) if rng.chance(0.8) else Global(),
            update=update,
            rollback=update,
            ports=[host_port] if rng.chance(0.2) else [],
        )
