"""A simulated object store, and the driver that runs :mod:`pyswarm._core.backups` against it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from pyswarm._base.env import Rng
from pyswarm._core.backups.requests import (
    ConfirmLeadership,
    Create,
    Delete,
    Get,
    List,
    Pause,
    Procedure,
    StoreRequest,
)
from pyswarm._core.sim.world import Done, SimulatedHost, World
from pyswarm.errors import SwarmError

DELAY_S = (0.005, 0.05)  # how long a request or its answer travels


class SimulatedObjectStore:
    """One backup location, whose requests take a moment and never fail."""

    def __init__(self, world: World, rng: Rng) -> None:
        self._world, self._rng = world, rng
        self.objects: dict[str, bytes] = {}

    def apply(self, request: StoreRequest) -> Any:
        """Carry out a request at once."""
        match request:
            case Get(names):
                return [self.objects.get(name) for name in names]
            case List():
                listed = (name for name in self.objects if name.startswith(f"{request.folder}/"))
                return sorted(name for name in listed if name > request.after)
            case Delete(names):
                for name in names:
                    self.objects.pop(name, None)
                return None
            case Create(name, data):
                if name in self.objects:
                    return False
                self.objects[name] = data
                return True

    def read(self, procedure: Procedure[Any]) -> Any:
        """Run a procedure that only makes requests, at once."""
        result = None
        try:
            while True:
                request = procedure.send(result)
                assert not isinstance(request, ConfirmLeadership)
                result = None if isinstance(request, Pause) else self.apply(request)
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
        def arrive() -> None:
            result = self.apply(request)
            self._world.at(self._rng.uniform(*DELAY_S), lambda: done(result, None))

        self._world.at(self._rng.uniform(*DELAY_S), arrive)
