"""The swarm's certificate authority: join tokens, root certificates and node certificates.

Read in this order: ``token`` (lets a node join, and names the root that it must trust), ``keys``,
``request``, ``root`` (signs certificates), ``certificate`` (node certificates and their chains),
``verification``, ``rotation`` (replaces the root without locking nodes out), ``authority`` (the
state in the swarm object) and ``renewal`` (when to renew). The caller passes time (seconds since
the epoch, UTC) and entropy. Modules that need the ``cryptography`` package are loaded when one of
their names is first used.
"""

from typing import TYPE_CHECKING

from pyswarm._base.exports import export_classes, on_first_use
from pyswarm.ca.token import HasDigest
from pyswarm.errors import (
    CertificateRejected,
    FingerprintMismatch,
    InvalidCertificate,
    InvalidJoinToken,
    WrongJoinToken,
)
from pyswarm.model.identity import Identity

from .renewal import Renewal, renewal_time, retry_delay
from .token import JoinToken, role_of_token

if TYPE_CHECKING:
    from pyswarm.ca.certificate import Issuer as Issuer, NodeCertificate as NodeCertificate
    from pyswarm.ca.keys import (
        create_csr as create_csr,
        create_key as create_key,
        lock_key as lock_key,
        unlock_key as unlock_key,
    )
    from pyswarm.ca.root import RootCA as RootCA, Rotation as Rotation
    from pyswarm.ca.rotation import decide_rotation as decide_rotation
else:
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm.ca.certificate": "Issuer NodeCertificate",
            "pyswarm.ca.keys": "create_csr create_key lock_key unlock_key",
            "pyswarm.ca.root": "RootCA Rotation",
            "pyswarm.ca.rotation": "decide_rotation",
        },
    )

# fmt: off
__all__ = [
    "CertificateRejected", "FingerprintMismatch", "HasDigest", "Identity", "InvalidCertificate",
    "InvalidJoinToken", "Issuer", "JoinToken", "NodeCertificate", "Renewal", "RootCA", "Rotation",
    "WrongJoinToken", "create_csr", "create_key", "decide_rotation", "lock_key", "renewal_time",
    "retry_delay", "role_of_token", "unlock_key",
]

export_classes(globals())
# fmt: on
