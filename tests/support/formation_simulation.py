"""Simulates replicas that form a swarm, under partitions, restarts and lost disks.

This schedules the real :meth:`~pyswarm._core.replicas.startup.Startup.choose_node`. A swarm is
reduced to an id on a disk, and every member admits others, even where a real swarm would lack a
quorum. There is no clock: the seed picks the next event, so any question can be delayed for any
time.

The invariant is **one swarm**: the disks never hold more than one. After the faults have ended,
every replica must become a member.
"""

from __future__ import annotations

from collections.abc import Iterator

from pyswarm._base.env import Rng
from pyswarm._core.node.formation import FoundSwarm, Join, NoAnswer, PeerState
from pyswarm._core.replicas.requests import Ask, Listen, Listing, Resolve
from pyswarm._core.replicas.startup import Arguments, Startup
from pyswarm.model.settings.replicas import ReplicaPolicy

MANAGERS = 3
FAULTY_STEPS = 1500
CALM_STEPS_MAX = 5000
UNREACHABLE = NoAnswer("unreachable", "simulated")


class FormationSimulation:
    """One history. :meth:`run` raises ``AssertionError`` for a violation."""

    def __init__(self, seed: int) -> None:
        self._rng = rng = Rng(seed)
        self._addrs = [f"10.0.0.{number}" for number in range(1, rng.choice((3, 3, 4, 5)) + 1)]
        self._unlisted = list(self._addrs)  # replicas that start, and enter the DNS name, later
        rng.shuffle(self._unlisted)
        self._growth_rate = rng.choice((0.03, 0.1, 1.0))
        self._refresh_rate = rng.choice((0.05, 1.0))  # how often a cached DNS answer expires
        self._disks = dict.fromkeys(self._addrs, "")
        self._answering: dict[str, Startup] = {}
        self._processes = {addr: self._replica(addr) for addr in self._addrs}
        self._cuts: set[tuple[str, str]] = set()
        self._slow = rng.choice(self._addrs)
        self._ids = 0
        self.founded: int = 0

    def run(self) -> None:
        """Run the faults, and then the recovery."""
        fault_rate = self._rng.choice((0.02, 0.05, 0.1))
        for _ in range(FAULTY_STEPS):
            if self._rng.chance(fault_rate):
                self._fault()
            self._step()
        self._cuts.clear()
        self._unlisted.clear()
        self._slow, self._refresh_rate = "", 1.0
        for _ in range(CALM_STEPS_MAX):
            if all(self._disks.values()):
                return
            self._step()
        raise AssertionError(f"every replica joins: the disks hold {self._disks}")

    def _step(self) -> None:
        if self._unlisted and self._rng.chance(self._growth_rate):
            self._unlisted.pop()
        addr = self._rng.choice(self._addrs)
        if addr not in self._unlisted and (addr != self._slow or self._rng.chance(0.1)):
            next(self._processes[addr], None)
        if len(set(self._disks.values()) - {""}) > 1:
            raise AssertionError(f"one swarm: the disks hold {self._disks}")

    def _fault(self) -> None:
        one, other = self._rng.choice(self._addrs), self._rng.choice(self._addrs)
        match self._rng.choice(("cut", "heal", "heal", "slow", "restart", *["wipe"] * 4)):
            case "cut":
                self._cuts.add((one, other))
            case "heal":
                self._cuts.clear()
            case "slow":
                self._slow = one
            case fault:
                if fault == "wipe":
                    self._disks[one] = ""
                self._answering.pop(one, None)
                self._processes[one] = self._replica(one)

    def _replica(self, addr: str) -> Iterator[None]:
        """Carry out a replica's requests. Anything can happen at each ``yield``."""
        listed: list[str] = []
        startup = Startup(Arguments(policy=ReplicaPolicy(MANAGERS, MANAGERS), addr=addr), self)
        while not self._disks[addr]:
            coroutine, result = startup.choose_node(None, None), None
            while True:
                try:
                    request, result = coroutine.send(result), None
                except StopIteration as end:
                    decision = end.value.way
                    break
                if isinstance(request, Listen):
                    self._answering[addr] = startup
                elif isinstance(request, Resolve):
                    yield
                    if not listed or self._rng.chance(self._refresh_rate):
                        listed = [one for one in self._addrs if one not in self._unlisted]
                    result = Listing(listed)
                elif isinstance(request, Ask):
                    peers, result = list(request.addrs), {}
                    self._rng.shuffle(peers)
                    for peer in peers:
                        result[peer] = self._ask(addr, peer)
                        yield
            del self._answering[addr]
            yield
            swarm_id = self._enter(addr, decision)
            yield
            self._disks[addr] = swarm_id

    def _ask(self, addr: str, peer: str) -> PeerState | NoAnswer:
        if (addr, peer) in self._cuts:
            return UNREACHABLE
        if swarm_id := self._disks[peer]:
            run = f"{peer} in {swarm_id}"
            return PeerState(run, peer, swarm_id=swarm_id, token=swarm_id, leadership="1 1 1")
        startup = self._answering.get(peer)
        return UNREACHABLE if startup is None else startup.own

    def _enter(self, addr: str, decision: FoundSwarm | Join) -> str:
        """Return the swarm that the replica founds or is admitted to; "" if joining fails."""
        if isinstance(decision, FoundSwarm):
            self.founded += 1
            return self._new_id()
        reachable = [one for one in decision.managers if (addr, one) not in self._cuts]
        return decision.token if decision.token in map(self._disks.get, reachable) else ""

    def now(self) -> float:
        return 0.0

    def entropy(self, size: int) -> bytes:
        return self._new_id().encode()

    def observe(self, event: str, level: str, **fields: object) -> None:
        pass

    def _new_id(self) -> str:
        self._ids += 1
        return f"#{self._ids}"
