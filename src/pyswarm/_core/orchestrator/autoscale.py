"""Autoscaling: a rule chooses a service's number of replicas from its load.

A rule is a function that takes a :class:`Load`. It returns the desired number of replicas, or None
for no change; it may also return that result in a pair with a reason. This module is pure: the
caller measures the load, tracks time, and scales the service.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from math import ceil, isfinite
from typing import Any

import attrs

from pyswarm._base.exports import exported_by
from pyswarm.errors import InvalidArgument
from pyswarm.model.objects import Service
from pyswarm.model.rules.limits import REPLICAS

REASON_MAX = 200  # the maximum length of a reason, which is written to the log
TOLERANCE = 0.1  # a usage that differs from the target by at most this fraction changes nothing
_NANO_CPUS_PER_CPU = 1e9

AUTOSCALE_LOCK_PREFIX = "autoscale/"  # followed by the service's name

COOLDOWN_S = 60.0
"""The cooldown if the caller gives none."""

SHRINK_SAMPLES_MAX = 5
"""The CPU rule shrinks a service only if the samples of ``COOLDOWN_S`` agree. It needs at least two
samples and at most this many, so that a short interval still gives a quick response."""

WARM_UP_MAX_S = 30.0
"""The CPU rule disregards a task's first interval, up to this long. Many programs are busy while
they start, and adding replicas for that would only start more of them."""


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
    unmeasured: int = 0
    """The number of running tasks that ``cpu`` leaves out, because they have only just started or
    their nodes report no usage for them."""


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
    return CpuRule(target)


@attrs.frozen
class CpuRule:
    """The rule that :func:`by_cpu` returns. As in Kubernetes' HorizontalPodAutoscaler, a task whose
    usage is unknown always counts against the change."""

    target: float

    def __call__(self, load: Load) -> Answer:
        if (share := load.cpu_share) is None:
            return None
        used = share * (load.running - load.unmeasured)
        if share > self.target:
            # Pending and unmeasured tasks count as idle. During a start-first update, more tasks
            # run than the service has replicas.
            needed = used / self.target
            should_change = needed > max(load.replicas, load.running) * (1 + TOLERANCE)
        else:
            # Unmeasured tasks count as fully used. Pending tasks carry no load.
            needed = (used + load.unmeasured) / self.target
            should_change = needed < load.replicas * (1 - TOLERANCE)
        if not should_change:
            return None
        reason = f"tasks use {share:.0%} of their CPU, {self.target:.0%} is the target"
        return ceil(round(needed, 9)), reason  # a rounding error must not add a replica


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
        running - len(cpu),
    )


@attrs.frozen
class ScalingLimits:
    """The range of replica counts from which a rule may choose, and the seconds between changes."""

    min: int
    max: int
    cooldown: float | None = None

    def __attrs_post_init__(self) -> None:
        for name in ("min", "max"):
            count = getattr(self, name)
            if not isinstance(count, int) or isinstance(count, bool) or count < 0:
                raise InvalidArgument(f"{name} must be a number of replicas, not {count!r}")
        REPLICAS.check(self.min)  # a huge `max` means no maximum, and fails only when it is reached
        if self.min > self.max:
            raise InvalidArgument(f"min is {self.min}, and may not exceed max, which is {self.max}")

    def clamp(self, load: Load, answer: Any) -> tuple[int, str]:
        """Return the number of replicas for a rule's answer, with the reason. Raises
        ``InvalidArgument`` for an answer that is not a number."""
        count, reason = answer if isinstance(answer, tuple) and len(answer) == 2 else (answer, "")
        if count is None:
            if load.replicas < self.min:
                return self.min, f"raised to the minimum of {self.min}"
            if load.replicas > self.max:
                return self.max, f"lowered to the maximum of {self.max}"
            return load.replicas, "the rule asked for no change"
        is_number = isinstance(count, int) or (isinstance(count, float) and isfinite(count))
        if isinstance(count, bool) or not is_number:
            raise InvalidArgument(
                f"the scaling rule returned {count!r}",
                hint="it must return a number of replicas, None, or a pair of either and a reason",
            )
        wanted = ceil(count)
        chosen = max(self.min, min(self.max, wanted))
        reason = str(reason) or f"the rule returned {wanted}"
        if chosen != wanted:
            reason += f", and {'max' if chosen == self.max else 'min'} is {chosen}"
        return chosen, reason[:REASON_MAX]


class ScalingPolicy:
    """Decides when the answers of a rule, which is evaluated ``every`` so many seconds, take
    effect. The answers of an application's own rule are subject only to the limits and the
    cooldown."""

    def __init__(self, rule: Rule, limits: ScalingLimits, every: float) -> None:
        self._limits = limits
        cooldown = limits.cooldown
        self._shrink_cooldown = COOLDOWN_S if cooldown is None else cooldown
        self._growth_cooldown = self._shrink_cooldown
        self._samples = 1
        self.warm_up: float = 0.0
        """For how many seconds after its start a task's CPU usage is disregarded."""
        if isinstance(rule, CpuRule):
            self._growth_cooldown = cooldown or 0.0
            self._samples = min(ceil(COOLDOWN_S / every) + 1, SHRINK_SAMPLES_MAX)
            self.warm_up = min(every, WARM_UP_MAX_S)
        self._recent: deque[tuple[int, str]] = deque(maxlen=self._samples)

    def forget_samples(self) -> None:
        """Start afresh after a gap in the measurements."""
        self._recent.clear()

    def choose(self, load: Load, answer: Any, since_change: float) -> tuple[int, str] | None:
        """Return the number of replicas to scale to, with the reason, or None for no change.
        ``since_change`` is the number of seconds since the service was last scaled."""
        count, reason = self._limits.clamp(load, answer)
        self._recent.append((count, reason))
        if count > load.replicas:
            return (count, reason) if since_change >= self._growth_cooldown else None
        if len(self._recent) < self._samples:
            count, reason = self._limits.clamp(load, None)
        else:
            count, reason = max(self._recent, key=lambda sample: sample[0])
        if count < load.replicas and since_change >= self._shrink_cooldown:
            return count, reason
        return None
