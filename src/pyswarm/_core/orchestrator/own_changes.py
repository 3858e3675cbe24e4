"""Tells a caller what has become of its own change of a service, whatever others did since."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from pyswarm._core.orchestrator.rollbacks import template_digest
from pyswarm._core.store import Reader
from pyswarm.model import Service
from pyswarm.model.mistakes import Mistake


class OwnChange(NamedTuple):
    """What a handle remembers of a write. It is plain data, and travels with the handle."""

    service_id: str
    name: str
    spec_version: int
    digest: str
    previous_digest: str  # what undoing it restores; "" if that removes the service
    rollbacks: int  # how often this template had been rolled back before

    @classmethod
    def of(cls, view: Reader, written: Service) -> OwnChange:
        digest = template_digest(view, written.spec)
        before = template_digest(view, written.previous_spec or written.spec)
        rollbacks = _rollbacks(written, digest)
        return cls(written.id, written.spec.name, written.spec_version, digest, before, rollbacks)

    def is_in_place(self, view: Reader, service: Service) -> bool:
        """Return whether the service still has this template. Scaling and rotations keep it."""
        if service.spec_version < self.spec_version:  # only a rollback lowers the version
            return False
        return template_digest(view, service.spec) == self.digest

    def is_undone(self, view: Reader, service: Service) -> bool:
        """Return whether the change was rolled back, even if other changes have followed."""
        return not self.is_in_place(view, service) and (
            service.spec_version < self.spec_version
            or _rollbacks(service, self.digest) > self.rollbacks
            or template_digest(view, service.spec) == self.previous_digest
        )

    def is_replaced(self, view: Reader) -> bool:
        """Return whether a later change has removed the service, or given it another template."""
        if (service := view.service(self.service_id)) is None:
            return True
        return not self.is_in_place(view, service) and not self.is_undone(view, service)


def _rollbacks(service: Service, digest: str) -> int:
    record = service.rolled_back
    return record.count if record is not None and record.digest == digest else 0


def replacement_warnings(view: Reader, changes: Iterable[OwnChange]) -> tuple[str, ...]:
    """Return a warning for each of these changes that another has replaced."""
    return tuple(
        f"this release of service {one.name} (version {one.spec_version}) {Mistake.REPLACED}, "
        "to which the outcome refers"
        for one in changes
        if one.is_replaced(view)
    )
