"""Remembers the spec that a service was rolled back from, so that a controller cannot start it
again at once.

A rollback changes the service, which calls its controller, which applies the failed spec again.
Each round stops a healthy replica, so the rounds need a back-off.
"""

from __future__ import annotations

from hashlib import blake2b

from pyswarm.backoff import backoff
from pyswarm.errors import FailedPrecondition
from pyswarm.model import RolledBackSpec, Service, ServiceSpec
from pyswarm.model.wire import packed

PAUSE_FIRST_S, PAUSE_MAX_S = 10.0, 3600.0
"""The pause after a spec's first rollback, and the limit up to which it doubles with each further
rollback."""


def _digest(spec: ServiceSpec) -> str:
    """Identify the parts of a spec whose change replaces tasks."""
    tasks = ServiceSpec(spec.name, spec.task, endpoint=spec.endpoint)
    return blake2b(packed(tasks), digest_size=12).hexdigest()


def rollback_record(service: Service, reason: str, now: float) -> RolledBackSpec | None:
    """Return ``rolled_back`` for a service that is about to get its previous spec."""
    digest, last = _digest(service.spec), service.rolled_back
    if service.previous_spec is None or digest == _digest(service.previous_spec):
        return last
    count = last.count + 1 if last is not None and last.digest == digest else 1
    return RolledBackSpec(digest, count, now, reason)


def check_not_rolled_back(service: Service, spec: ServiceSpec, now: float) -> None:
    """Raise ``FailedPrecondition`` if ``spec`` was rolled back, and its pause has not ended."""
    if (last := service.rolled_back) is None:
        return
    pause = backoff(PAUSE_FIRST_S, PAUSE_MAX_S, last.count - 1)
    if now < last.at + pause and last.digest == _digest(spec) != _digest(service.spec):
        raise FailedPrecondition(
            f"this spec of service {spec.name} was rolled back ({last.reason}), and cannot be "
            f"started again until {pause:g} s after that",
            hint="correct the spec, or wait for the next attempt",
            details={"rollbacks": last.count, "retry_at": last.at + pause},
        )
