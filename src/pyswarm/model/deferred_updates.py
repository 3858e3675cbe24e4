"""The spec that applies while a service's update waits for its turn in an ordered deployment."""

from __future__ import annotations

from pyswarm.model.objects import Service
from pyswarm.model.replace import replace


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
