"""Autoscaling: a rule chooses a service's number of replicas from its load.

A rule is a function that takes a :class:`Load`. It returns the desired number of replicas, or None
for no change; it may also return that result in a pair with a reason. This module is pure: the
caller measures the load, tracks time, and scales the service.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from math import ceil, isfinite
from typing import Any

import attrs

from pyswarm._base.exports import exported_by
from pyswarm.errors import InvalidArgument
from pyswarm.model.limits import REPLICAS
from pyswarm.model.objects import Service

REASON_MAX = 200  # the maximum length of a reason, which is written to the log
TOLERANCE = 0.1  # a usage that differs from the target by at most this fraction changes nothing
_NANO_CPUS_PER_CPU = 1e9


@exported_by("pyswarm")
@attrs.frozen
class Load:
    """The measurements of a service that its scaling rule receives."""

    service: Service
    replicas: int
    """The desired number of replicas."""
    running: int
    """The number of running tasks."""
    cpu: float | None = None
    """The average number of CPUs that a task uses, or None if it is not known."""
    cpu_share: float | None = None
    """``cpu`` as a fraction of a task's CPU limit. Without a limit, it is a fraction of the task's
    reservation, and without a reservation, of one CPU."""
    memory: float | None = None
    """The average memory that a task uses, in bytes."""


Count = int | float | None
Answer = Count | tuple[Count, str]
Rule = Callable[[Load], Answer | Awaitable[Answer]]


def by_cpu(target: float = 0.7) -> Rule:
    """Return a rule that keeps tasks' CPU use near ``target``, a fraction of the CPU that they may
    use (see ``Load.cpu_share``)."""
    if not isinstance(target, (int, float)) or not 0 < target <= 1:
        raise InvalidArgument(
            f"the target must be a fraction of the CPU, such as 0.7, not {target!r}"
        )

    def rule(load: Load) -> Answer:
        share = load.cpu_share
        if share is None or load.running < load.replicas:
            return None  # starting tasks do not take their share of the load yet
        if abs(share / target - 1) <= TOLERANCE:
            return None
        reason = f"tasks use {share:.0%} of their CPU, {target:.0%} is the target"
        return ceil(load.running * share / target), reason

    return rule


def load_of(
    service: Service, cpu: Mapping[str, float], memory: Mapping[str, int], running: int
) -> Load:
    """Return the load of a service, from the CPUs and bytes that each of its tasks uses."""
    resources = service.spec.task.resources
    allowed_nano_cpus = (
        resources.limits.nano_cpus or resources.reservations.nano_cpus or _NANO_CPUS_PER_CPU
    )
    used = sum(cpu.values()) / len(cpu) if cpu else None
    return Load(
        service,
        service.spec.mode.replicas,  # type: ignore[union-attr]  # the caller has checked it
        running,
        used,
        None if used is None else used * _NANO_CPUS_PER_CPU / allowed_nano_cpus,
        sum(memory.values()) / len(memory) if memory else None,
    )


@attrs.frozen
class ScalingLimits:
    """The range of replica counts from which a rule may choose, and the cooldown in seconds between
    changes."""

    min: int
    max: int
    cooldown: float

    def __attrs_post_init__(self) -> None:
        for name in ("min", "max"):
            count = getattr(self, name)
            if not isinstance(count, int) or isinstance(count, bool) or count < 0:
                raise InvalidArgument(f"{name} must be a number of replicas, not {count!r}")
        REPLICAS.check(self.min)  # a huge `max` means no maximum, and fails only when it is reached
        if self.min > self.max:
            raise InvalidArgument(f"min is {self.min}, and may not exceed max, which is {self.max}")

    def choose(self, load: Load, answer: Any, since_change: float) -> tuple[int, str] | None:
        """Return the number of replicas to scale to, with the reason; None for no change.

        ``since_change`` is the number of seconds since the last change. Raises ``InvalidArgument``
        for an answer that is not a number.
        """
        count, reason = answer if isinstance(answer, tuple) and len(answer) == 2 else (answer, "")
        if count is None:
            count, reason = load.replicas, ""
        is_number = isinstance(count, int) or (isinstance(count, float) and isfinite(count))
        if isinstance(count, bool) or not is_number:
            raise InvalidArgument(
                f"the scaling rule returned {count!r}",
                hint="it must return a number of replicas, None, or a pair of either and a reason",
            )
        wanted = ceil(count)
        chosen = max(self.min, min(self.max, wanted))
        if chosen == load.replicas or since_change < self.cooldown:
            return None
        reason = str(reason) or f"the rule returned {wanted}"
        if chosen != wanted:
            reason += f", and {'max' if chosen == self.max else 'min'} is {chosen}"
        return chosen, reason[:REASON_MAX]
