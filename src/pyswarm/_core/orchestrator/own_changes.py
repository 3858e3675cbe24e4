"""Tells a caller what has become of its own change of a service, whatever others did since."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from pyswarm._core.orchestrator.rollbacks import template_digest
from pyswarm._core.store import Reader
from pyswarm.model import Service
from pyswarm.model.rules.mistakes import Mistake
from pyswarm.model.rules.spec_history import known_specs


class OwnChange(NamedTuple):
    """What a handle remembers of a write. It is plain data, and travels with the handle."""

    service_id: str
    name: str
    spec_version: int
    digest: str
    previous_digest: str  # what undoing it restores; "" if that removes the service
    last_rollback: str  # identifies the service's last rollback before the write
    targets: tuple[str, ...]  # the digests of the specs that a rollback may restore

    @classmethod
    def of(cls, view: Reader, written: Service) -> OwnChange:
        digest = template_digest(view, written.spec)
        targets = tuple(template_digest(view, one.spec) for one in known_specs(written)[1:])
        before = targets[0] if written.previous_spec else digest
        name, rollback = written.spec.name, _last_rollback(written)
        return cls(written.id, name, written.spec_version, digest, before, rollback, targets)

    def is_in_place(self, view: Reader, service: Service) -> bool:
        """Return whether the service still has this template. Scaling and rotations keep it."""
        if service.spec_version < self.spec_version:  # only a rollback lowers the version
            return False
        return template_digest(view, service.spec) == self.digest

    def is_undone(self, view: Reader, service: Service) -> bool:
        """Return whether the change was rolled back, even if other changes have followed."""
        if self.is_in_place(view, service):
            return False
        digest, record = template_digest(view, service.spec), service.rolled_back
        if service.spec_version < self.spec_version or digest == self.previous_digest:
            return True
        if record is None or _last_rollback(service) == self.last_rollback:
            return False
        # A further rollback overwrites the record, but also ends on an earlier spec.
        return record.digest == self.digest or digest in self.targets

    def is_corrected(self, view: Reader, service: Service) -> bool:
        """Return whether the change was rolled back, and a new release has followed."""
        is_later = bool(self.targets) and service.spec_version > self.spec_version
        is_new = is_later and template_digest(view, service.spec) not in self.targets
        return is_new and self.is_undone(view, service)

    def is_replaced(self, view: Reader) -> bool:
        """Return whether a later change has removed the service, or given it another template."""
        if (service := view.service(self.service_id)) is None:
            return True
        return not self.is_in_place(view, service) and not self.is_undone(view, service)


def _last_rollback(service: Service) -> str:
    record = service.rolled_back
    return f"{record.digest}/{record.count}" if record is not None else ""


def replacement_warnings(view: Reader, changes: Iterable[OwnChange]) -> tuple[str, ...]:
    """Return a warning for each of these changes that another has replaced."""
    warnings = []
    for one in changes:
        release = f"this release of service {one.name} (version {one.spec_version})"
        if one.is_replaced(view):
            warnings.append(f"{release} {Mistake.REPLACED}, to which the outcome refers")
        elif one.is_corrected(view, view.need("service", one.service_id)):
            warnings.append(f"{release} was rolled back, and then {Mistake.REPLACED}")
    return tuple(warnings)
