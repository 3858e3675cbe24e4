"""Updates that wait for an approval or for their turn, and the spec that applies meanwhile."""

from __future__ import annotations

from pyswarm.model.objects import Service, UpdateStatus
from pyswarm.model.replace import replace
from pyswarm.model.states import UpdateState


def is_update_deferred(service: Service) -> bool:
    """Return whether the service's update waits for its turn in an ordered deployment."""
    return bool(service.ordered_after) and not service.after


def in_force(service: Service) -> Service:
    """Return the service with the spec that determines its ports, networks, nodes and new tasks.
    That is the previous spec while its update is deferred. The result must not be stored."""
    if service.previous_spec is None or not is_update_deferred(service):
        return service
    version = service.previous_spec_version
    return replace(service, spec=service.previous_spec, spec_version=version, ordered_after=())


def is_approved(status: UpdateStatus | None) -> bool:
    """Return whether somebody has resumed the update after it was held."""
    return status is not None and 0.0 < status.held_at < status.resumed_at


def is_paused_for_approval(status: UpdateStatus) -> bool:
    """Return whether the update is HELD or DEFERRED, rather than paused by failures."""
    return status.state is UpdateState.PAUSED and bool(status.held_at) and not is_approved(status)
