"""The simulated network: the seed decides whether and when each message arrives.

Delays are in seconds, and probabilities are per message. A partition splits the nodes into two
sides (or cuts one direction only); a slow message may be overtaken by later messages.
"""

from __future__ import annotations

import attrs

from pyswarm._base.env import Rng


@attrs.frozen(kw_only=True)
class NetworkFaults:
    """The probabilities of faults of messages."""

    delay_min_s: float = 0.0002
    delay_max_s: float = 0.005
    loss: float = 0.0
    """Chance that a message is lost."""
    duplication: float = 0.0
    """Chance that a message arrives twice."""
    slow: float = 0.0
    """Chance that a message takes up to ``slow_max_s``, so that later messages overtake it."""
    slow_max_s: float = 0.5

    @property
    def calm(self) -> NetworkFaults:
        """The same delays, without any faults."""
        return attrs.evolve(self, loss=0.0, duplication=0.0, slow=0.0)


class SimulatedNetwork:
    """Decides when, and how often, a message arrives."""

    def __init__(self, faults: NetworkFaults, rng: Rng) -> None:
        self.faults = faults
        self._rng = rng
        self._cuts: dict[tuple[str, str], None] = {}
        self._last: dict[tuple[str, str], float] = {}
        self.counts: dict[str, int] = {"lost": 0, "duplicated": 0, "cut": 0, "slow": 0}

    def arrivals(self, sender: str, to: str, now: float) -> list[float]:
        """Return the delays after which copies of a message arrive: the list is empty if the
        message is lost."""
        link, faults, random = (sender, to), self.faults, self._rng.random
        if link in self._cuts:
            self.counts["cut"] += 1
            return []
        if faults.loss and random() < faults.loss:
            self.counts["lost"] += 1
            return []
        least = faults.delay_min_s
        if faults.slow and random() < faults.slow:
            self.counts["slow"] += 1
            delay = self._rng.uniform(least, faults.slow_max_s)
        else:  # a link keeps the other messages in order, as a connection does
            arrives = now + (least + (faults.delay_max_s - least) * random())
            if arrives < (last := self._last.get(link, 0.0)):
                arrives = last
            self._last[link] = arrives
            delay = arrives - now
        if faults.duplication and random() < faults.duplication:
            self.counts["duplicated"] += 1
            return [delay, delay + self._rng.uniform(0.0, faults.slow_max_s)]
        return [delay]

    def cut(self, sender: str, to: str) -> None:
        """Lose all messages from ``sender`` to ``to`` from now on."""
        self._cuts[sender, to] = None

    def partition(
        self, one_side: list[str], other_side: list[str], *, one_way: bool = False
    ) -> None:
        """Lose all messages between two sides, or with ``one_way`` those from the first side."""
        for side_host in one_side:
            for other in other_side:
                self.cut(side_host, other)
                if not one_way:
                    self.cut(other, side_host)

    def heal(self) -> None:
        """Undo every cut."""
        self._cuts.clear()

    def passes(self, sender: str, to: str) -> bool:
        """Return whether messages pass in this direction."""
        return (sender, to) not in self._cuts

    def connects(self, one: str, other: str) -> bool:
        """Return whether messages pass between two hosts in both directions."""
        return self.passes(one, other) and self.passes(other, one)

    @property
    def is_cut(self) -> bool:
        """True while some link is cut."""
        return bool(self._cuts)
