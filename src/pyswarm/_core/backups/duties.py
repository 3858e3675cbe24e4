"""Runs the recurring duties of a writer, so that the failure of one never stops another."""

from collections.abc import Callable, Mapping

from pyswarm._base.backoff import backoff
from pyswarm._core.backups.requests import RETRY_FIRST_S, BackupRefused, Pause, SansIOCoroutine
from pyswarm.errors import SwarmError, Unavailable

OUTAGE_S = 1.0
"""When a duty succeeds after failing for this long, the other failing duties end their back-off."""


class Duties:
    """The failures of a writer's duties."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.errors: dict[str, SwarmError] = {}
        """The latest error of each duty whose last step has failed."""
        self.failures: int = 0
        self._failing_since: dict[str, float] = {}
        self._recoveries = 0

    def failing_s(self, name: str) -> float:
        """Return for how long the steps of a duty have been failing."""
        return self._now() - self._failing_since[name] if name in self.errors else 0.0

    def problems(self, after_s: float) -> list[SwarmError]:
        """Return the errors that need an operator, or have lasted for more than ``after_s``."""
        return [
            error
            for name, error in self.errors.items()
            if isinstance(error, BackupRefused)
            or not isinstance(error, Unavailable)
            or self.failing_s(name) > after_s
        ]

    def run(
        self,
        steps: Mapping[str, tuple[Callable[[], SansIOCoroutine[float]], float]],
        fatal: tuple[type[SwarmError], ...] = (),
    ) -> SansIOCoroutine[None]:
        """Run these duties in turns, until one raises a ``fatal`` error. Each has a step, which
        returns the seconds until the next one, and a longest back-off."""
        due, retries = dict.fromkeys(steps, self._now()), dict.fromkeys(steps, 0)
        recoveries = self._recoveries
        while True:
            if recoveries != self._recoveries:
                recoveries = self._recoveries
                due |= {name: self._now() for name in steps if name in self.errors}
            name = min(due, key=due.__getitem__)
            if (wait_s := due[name] - self._now()) > OUTAGE_S and self.errors:
                yield Pause(OUTAGE_S)
                continue
            yield Pause(max(wait_s, 0.0))
            step, retry_max_s = steps[name]
            try:
                pause = yield from step()
            except fatal:
                raise
            except SwarmError as error:
                if name not in self.errors:
                    self._failing_since[name] = self._now()
                self.errors[name] = error.with_traceback(None)
                self.failures += 1
                pause = backoff(RETRY_FIRST_S, retry_max_s, retries[name])
                retries[name] += 1
            else:
                self._recoveries += self.failing_s(name) > OUTAGE_S
                self.errors.pop(name, None)
                retries[name] = 0
            due[name] = self._now() + max(pause, 0.0)
