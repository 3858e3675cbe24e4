"""A network in memory whose messages are delayed, lost and duplicated as in the simulator."""

from __future__ import annotations

from functools import partial

from pyswarm.ioutil.virtual_clock import VirtualClock
from pyswarm.model import Identity
from pyswarm.runtime.network import MemoryEndpoint, MemoryNetwork
from pyswarm.sim.network import SimulatedNetwork


class VirtualNetwork(MemoryNetwork):
    """A memory network with the faults of ``simulated``. Links that the test cuts and links that
    ``simulated`` cuts are tracked separately, so neither heals the other's cuts."""

    clock: VirtualClock  # set when the swarm starts

    def __init__(self, simulated: SimulatedNetwork) -> None:
        super().__init__()
        self.simulated = simulated

    def deliver(self, sender: MemoryEndpoint, addr: str, message: object) -> bool:
        source, clock = sender.addr, self.clock
        if (source, addr) in self._cuts:
            return True
        if addr not in self._endpoints:
            return False
        arrive = partial(self._arrive, sender.identity(), source, addr, message)
        for delay in self.simulated.arrivals(source, addr, clock.now):
            clock.call_at(clock.now + delay, arrive)
        return True

    def _arrive(self, identity: Identity | None, source: str, addr: str, message: object) -> None:
        if (endpoint := self._endpoints.get(addr)) is not None:
            endpoint.receive(identity, source, message)
