"""A simulated object store, and the driver that runs :mod:`pyswarm.backups` against it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs

from pyswarm.backups.requests import (
    BackupUnavailable,
    ConfirmLeadership,
    Create,
    Delete,
    Get,
    List,
    Pause,
    Procedure,
    StoreRequest,
)
from pyswarm.env import Rng
from pyswarm.errors import SwarmError
from pyswarm.sim.world import Done, SimulatedHost, World


@attrs.frozen(kw_only=True)
class StoreFaults:
    """The probabilities of a request's faults."""

    error: float = 0.0
    """It fails without effect."""
    lost_reply: float = 0.0
    """It takes effect, but its caller gets an error."""
    late: float = 0.0
    """Its caller gets an error, and it takes effect up to ``delay_max_s`` later."""
    slow: float = 0.0
    """It takes up to ``delay_max_s`` in each direction."""
    delay_max_s: float = 15.0


class SimulatedObjectStore:
    """One backup location."""

    def __init__(self, world: World, faults: StoreFaults, rng: Rng) -> None:
        self._world, self._rng = world, rng
        self.faults = faults
        self.objects: dict[str, bytes] = {}
        self.cut_off: set[str] = set()
        """The names of the hosts whose requests all fail."""
        self.created: Callable[[str, bytes], None] = lambda name, data: None
        """Called with each new object."""

    def apply(self, request: StoreRequest) -> Any:
        """Carry out a request at once, without faults."""
        match request:
            case Get(names):
                return [self.objects.get(name) for name in names]
            case List(folder, limit, after):
                listed = (name for name in self.objects if name.startswith(f"{folder}/"))
                return sorted(name for name in listed if name > after)[:limit]
            case Delete(names):
                for name in names:
                    self.objects.pop(name, None)
                return None
            case Create(name, data):
                if name in self.objects:
                    return False
                self.objects[name] = data
                self.created(name, data)
                return True

    def read(self, procedure: Procedure[Any]) -> Any:
        """Run a procedure that only makes requests, at once and without faults."""
        result = None
        try:
            while True:
                request = procedure.send(result)
                assert not isinstance(request, Pause | ConfirmLeadership)
                result = self.apply(request)
        except StopIteration as end:
            return end.value

    def run(
        self,
        host: SimulatedHost,
        procedure: Procedure[Any],
        done: Done,
        is_wanted: Callable[[], bool],
    ) -> None:
        """Run a procedure on a host in virtual time, for as long as ``is_wanted`` returns True."""

        def resume(result: Any = None, error: SwarmError | None = None) -> None:
            if not is_wanted():
                return
            try:
                request = procedure.send(result) if error is None else procedure.throw(error)
            except StopIteration as end:
                done(end.value, None)
            except SwarmError as failure:
                done(None, failure)
            else:
                perform(request)

        def perform(request: StoreRequest | Pause | ConfirmLeadership) -> None:
            if isinstance(request, Pause):
                self._world.at(request.seconds, resume)
            elif not isinstance(request, ConfirmLeadership):
                self._send(host, request, resume)
            elif host.is_up:
                self._world.barrier(host, lambda _, error: resume(error is None))
            else:
                resume(False)

        resume()

    def _send(self, host: SimulatedHost, request: StoreRequest, done: Done) -> None:
        world, rng, faults = self._world, self._rng, self.faults
        error = BackupUnavailable("a simulated fault of the store")

        def delay() -> float:
            return rng.uniform(0.005, faults.delay_max_s if rng.chance(faults.slow) else 0.05)

        def arrive() -> None:
            result = self.apply(request)
            outcome = (None, error) if rng.chance(faults.lost_reply) else (result, None)
            world.at(delay(), lambda: done(*outcome))

        if host.name in self.cut_off or rng.chance(faults.error):
            world.at(delay(), lambda: done(None, error))
        elif rng.chance(faults.late):
            world.at(delay(), lambda: done(None, error))
            world.at(rng.uniform(0.0, faults.delay_max_s), lambda: self.apply(request))
        else:
            world.at(delay(), arrive)
