"""Chooses a manager to connect to, weighted by past successes and failures.

Success raises a manager's weight and failure lowers it, by exponential smoothing with a factor of a
half. No weight reaches zero, so a manager that comes back is found again.
"""

from collections.abc import Container, Iterable, Iterator

from pyswarm._base.env import Rng
from pyswarm.model.session import ManagerAddress

GOOD, BAD = 10.0, -10.0
SMOOTHING = 0.5
WEIGHT_MAX = 256.0
BIAS = 0.001  # these four constants are Swarm's


class Remotes:
    """The managers that an agent knows, by address."""

    def __init__(self) -> None:
        self._managers: dict[str, ManagerAddress] = {}
        self._weights: dict[str, float] = {}

    def __len__(self) -> int:
        return len(self._managers)

    def __iter__(self) -> Iterator[ManagerAddress]:
        return iter(self._managers.values())

    def add(self, managers: Iterable[ManagerAddress]) -> None:
        for manager in managers:
            self._managers[manager.addr] = manager
            self._weights.setdefault(manager.addr, 0.0)

    def replace(self, managers: Iterable[ManagerAddress]) -> None:
        """Replace the list with the one that the swarm sent."""
        self._managers = {manager.addr: manager for manager in managers}
        self._weights = {addr: self._weights.get(addr, 0.0) for addr in self._managers}

    def observe(self, addr: str, weight: float) -> None:
        """Record a success (:data:`GOOD`) or a failure (:data:`BAD`) with one manager."""
        if addr in self._weights:
            smoothed = SMOOTHING * weight + (1 - SMOOTHING) * self._weights[addr]
            self._weights[addr] = max(-WEIGHT_MAX, min(WEIGHT_MAX, smoothed))

    def get(self, addr: str) -> ManagerAddress:
        """Return the manager at ``addr``, even if it is not in the list."""
        return self._managers.get(addr) or ManagerAddress("", addr)

    def choose(self, rng: Rng, without: Container[str] = ()) -> ManagerAddress | None:
        """Choose a manager at random by weight, but none in ``without``; None if none is left."""
        shares = {
            addr: max(0.0, weight) + BIAS
            for addr, weight in self._weights.items()
            if addr not in without
        }
        point = rng.random() * sum(shares.values())
        last = None
        for addr, share in shares.items():
            last = self._managers[addr]
            point -= share
            if point < 0:
                break
        return last
