"""The certificate and the trusted roots that a simulated host keeps on its disk."""

from __future__ import annotations

import attrs

from pyswarm.ca.renewal import Renewal
from pyswarm.model import Role, TLSInfo
from pyswarm.model.session import Trust


@attrs.frozen
class SimulatedCertificate:
    """A simulated certificate. It chains to both ``roots``, which were the swarm's current and next
    root when it was signed. Dates are seconds since the epoch."""

    roots: tuple[bytes, bytes]
    issuer: TLSInfo
    role: Role
    not_before: float
    not_after: float
    as_of: tuple[float, int]


@attrs.define
class HostCredentials:
    """A host's certificate and trusted roots, and the state of its renewer."""

    certificate: SimulatedCertificate
    trust: Trust
    renewal: Renewal
    life: int = 0
    """The host's ``life`` (its count of starts and crashes) at its last check."""
    is_asking: bool = False
    request_number: int = 0
    """The number of the open request; answers to earlier requests are ignored."""
    renewals: int = 0
    is_copy: bool = False
    """Whether these credentials come from an old copy of the disk."""

    @property
    def anchors(self) -> list[bytes]:
        """The trusted roots to which the certificate chains."""
        trusted = self.trust.root, self.trust.coming
        return [root for root in trusted if root and root in self.certificate.roots]
