"""The context that request handlers receive, in addition to the transaction and the request."""

from __future__ import annotations

from collections.abc import Callable

import attrs

from pyswarm._base.env import Rng
from pyswarm._core.node.base.admission import Admission
from pyswarm._core.orchestrator.leases import Leases
from pyswarm._core.store import Transaction
from pyswarm.model import ServiceSpec
from pyswarm.model.requests import RequestScope


@attrs.frozen
class Context:
    """The sources of new ids (``rng``), and of subnets and ports (``leases``)."""

    rng: Rng
    leases: Leases
    deferred_port_checks: dict[str, None] | None = None
    """The names of services whose ports are checked at the end of a request with several steps,
    because two services may swap ports. If this field is None, ports are checked at once."""
    wall: Callable[[float], float] = float
    """Converts cluster time to wall-clock time. By default, the two are the same."""
    scope: RequestScope | None = None
    """The scope of the request, if it was made under the lease of a lock."""
    admission: Admission = Admission()

    def check_ports(self, tx: Transaction, spec: ServiceSpec, service_id: str) -> None:
        """Reject ports that a service other than ``service_id`` publishes. The id is empty for a
        new service."""
        if self.deferred_port_checks is None:
            self.leases.check_ports(tx, spec, service_id)
        else:
            self.deferred_port_checks[spec.name] = None
