"""Docker's health check as a pure state machine, without a clock or a process.

The first check (*probe*) comes ``interval`` seconds after the start, each further one ``interval``
after the last result. During the start period ``start_interval`` applies instead, until a probe
succeeds. Exit code 0 is a success. A task is STARTING until the first success, then HEALTHY. After
``retries`` failures in a row it is UNHEALTHY permanently, and is replaced. Failures within the
start period do not count, unless a probe has succeeded before.

Values that a spec leaves at zero default to Docker's: 30 s interval and timeout, 3 retries, no
start period, 5 s start interval. ``test`` is ``("CMD", argv…)``, ``("CMD-SHELL", text)``,
``("NONE",)``, or empty to use the image's.
"""

import re
from enum import StrEnum
from typing import Protocol, runtime_checkable

from pyswarm.model.specs import ContainerSpec, Healthcheck

INTERVAL_SECONDS = 30.0
TIMEOUT_SECONDS = 30.0
RETRIES = 3
START_INTERVAL_SECONDS = 5.0

UNHEALTHY_CODE = 137  # the exit code of a task that was ended because it was unhealthy

CHECK_FORMS = ("CMD", "CMD-SHELL")

# Terminal control sequences, such as colours.
TERMINAL_CODES = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]")
# The maximum characters kept of a probe's output, which is replicated to every manager.
LINE_MAX = 200
TIMEOUT_EXIT_CODE = -1  # the exit code of a probe that did not end in time, in an engine's log


class HealthState(StrEnum):
    """The health of a task, by its probes so far."""

    STARTING = "starting"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"


@runtime_checkable
class Prober(Protocol):
    """An executor that can run health checks.

    Do not implement it if the executor cannot, or if its engine checks in ``start`` and ``wait``.
    """

    async def probe(self, task_id: str, /) -> int:
        """Run the task's health check once, in the task's environment, and return its exit code.

        It is cancelled on a timeout, and must then end what it started.
        """
        ...


@runtime_checkable
class ReportsProbeOutput(Protocol):
    """An executor that can also report why health checks fail."""

    def probe_output(self, task_id: str, /) -> str:
        """Return the output of a task's last probe, or at least its end."""
        ...


def probe_failure(code: int, output: str) -> str:
    """Describe how a probe failed: ``exit code 7: curl: (7) Failed to connect``.

    Of the output, only the last line is kept, where programs put the reason, without control codes.
    """
    lines = [
        stripped
        for line in TERMINAL_CODES.sub("", output).splitlines()
        if (stripped := line.strip())
    ]
    description = "".join(
        character if character.isprintable() else " " for character in "".join(lines[-1:])
    )
    description = description if len(description) <= LINE_MAX else f"{description[:LINE_MAX]}…"
    return ": ".join(
        filter(None, ("" if code == TIMEOUT_EXIT_CODE else f"exit code {code}", description))
    )


def health_note(state: HealthState, failures: int, retries: int, why: str) -> str:
    """Describe what failed probes mean for a task. ``why`` is the :func:`probe_failure` text of the
    last probe."""
    if state is HealthState.UNHEALTHY:
        note = f"its health check failed {'once' if failures == 1 else f'{failures} times'}"
    else:  # failures within the start period do not count
        count = f", {failures} of {retries or RETRIES} failed" if failures else ""
        note = f"waits for its health check{count}"
    return f"{note}: {why}" if why else note


def healthcheck_of(container: ContainerSpec) -> Healthcheck | None:
    check = container.healthcheck
    if check is None or not check.test or check.test[0] not in CHECK_FORMS:
        return None
    return check


def probe_command(check: Healthcheck) -> tuple[str, ...]:
    """Return the command line of a check."""
    form, *words = check.test
    return ("/bin/sh", "-c", *words) if form == "CMD-SHELL" else tuple(words)


class Health:
    """The health of one task. ``due`` is when the next probe begins, in monotonic seconds."""

    __slots__ = (
        "_interval",
        "_start_interval",
        "_start_until",
        "check",
        "due",
        "failures",
        "state",
        "why",
    )

    def __init__(self, check: Healthcheck, now: float, *, healthy: bool = False) -> None:
        self.check: Healthcheck = check
        self._interval = check.interval or INTERVAL_SECONDS
        self._start_interval = check.start_interval or START_INTERVAL_SECONDS
        self._start_until = now if healthy else now + check.start_period
        self.state = HealthState.HEALTHY if healthy else HealthState.STARTING
        self.failures: int = 0
        self.why: str = ""
        self.due: float = now + self._pause(now)

    @property
    def note(self) -> str:
        """Describe the failed probes for display; "" while the task is healthy."""
        if not self.why or self.state is HealthState.HEALTHY:
            return ""
        return health_note(self.state, self.failures, self.check.retries, self.why)

    @property
    def timeout(self) -> float:
        """Seconds after which a probe has failed."""
        return self.check.timeout or TIMEOUT_SECONDS

    def probed(self, now: float, code: int, why: str = "") -> HealthState:
        """Record the result of a probe: 0 is a success, any other code or a timeout is not.

        ``why`` is its :func:`probe_failure`.
        """
        if self.state is not HealthState.UNHEALTHY:
            self.why = why if code else ""
            if code == 0:
                self.state = HealthState.HEALTHY
                self.failures = 0
            elif self.state is HealthState.HEALTHY or now >= self._start_until:
                self.failures += 1
                if self.failures >= (self.check.retries or RETRIES):
                    self.state = HealthState.UNHEALTHY
        self.due = now + self._pause(now)
        return self.state

    def _pause(self, now: float) -> float:
        is_in_start_period = self.state is HealthState.STARTING and now < self._start_until
        return self._start_interval if is_in_start_period else self._interval
