"""The network of a ``LocalSwarm``. In virtual time, its messages are delayed, lost and duplicated
as in the simulator."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from pyswarm._runtime.network import MemoryEndpoint, MemoryNetwork
from pyswarm.errors import InvalidArgument
from pyswarm.model import Identity

if TYPE_CHECKING:
    from pyswarm._core.sim.network import SimulatedNetwork
    from pyswarm._io.virtual.virtual_clock import VirtualClock
    from pyswarm._io.virtual.virtual_process import VirtualProcess


class SwarmNetwork(MemoryNetwork):
    """A memory network that knows the nodes of its swarm, and reports the test's calls to it."""

    def __init__(self, name_of: Callable[[Any], str], note: Callable[[str], None]) -> None:
        super().__init__()
        self._name_of = name_of
        self._note = note

    def cut(self, one: object, other: object) -> None:
        one, other = self._addr_of(one), self._addr_of(other)
        if one == other:
            raise InvalidArgument(f"a cut needs two different nodes, but both are {one}")
        self._note(f"cut {one} {other}")
        super().cut(one, other)

    def isolate(self, addr: object) -> None:
        self._note(f"isolate {self._addr_of(addr)}")
        super().isolate(addr)

    def heal(self) -> None:
        self._note("heal")
        super().heal()

    def _addr_of(self, node: object) -> str:
        try:
            return self._name_of(node)
        except InvalidArgument:
            for addr, endpoint in self._endpoints.items():  # the test may attach nodes of its own
                identity = endpoint.identity()
                if node == addr or (identity and identity.node_id == getattr(node, "node_id", "")):
                    return addr
            raise


class VirtualNetwork(SwarmNetwork):
    """A network with the faults of ``simulated``. Links that the test cuts and links that
    ``simulated`` cuts are tracked separately, so neither heals the other's cuts."""

    clock: VirtualClock  # these three are set by the world
    simulated: SimulatedNetwork
    on_lost: Callable[[str], None]

    def __init__(self, name_of: Callable[[Any], str], note: Callable[[str], None]) -> None:
        super().__init__(name_of, note)
        self.processes: dict[str, VirtualProcess] = {}
        """The latest process at each address. Messages wait while it is paused."""

    def deliver(self, sender: MemoryEndpoint, addr: str, message: object) -> bool:
        source, clock, simulated = sender.addr, self.clock, self.simulated
        if (source, addr) in self._cuts:
            return True
        if addr not in self._endpoints:
            return False
        arrive = partial(self._arrive, sender.identity(), source, addr, message)
        lost = simulated.counts["lost"]
        for delay in simulated.arrivals(source, addr, clock.now):
            clock.call_at(clock.now + delay, arrive)
        if simulated.counts["lost"] != lost:
            self.on_lost(addr)
        return True

    def _arrive(self, identity: Identity | None, source: str, addr: str, message: object) -> None:
        if (process := self.processes.get(addr)) is not None and process.pauses:
            process.hold_input(partial(self._arrive, identity, source, addr, message))
        elif (endpoint := self._endpoints.get(addr)) is not None:
            endpoint.receive(identity, source, message)
