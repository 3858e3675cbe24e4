"""Rotation of the root certificate, without locking out any node.

A rotation has three phases. *Begin*: the old root cross-signs the new root's certificate, and the
new key signs from now on. Every node certificate comes with the cross-signed certificate, so nodes
that trust the old root accept it. *Wait*: every node renews its certificate, until each reports the
new issuer. A node that is down delays this until it is removed. *End*: the new root becomes the
trusted root. As its digest differs, both join tokens are replaced.

:func:`decide_rotation` is a pure function that applies an operator's request to the stored state.
"""

from __future__ import annotations

import attrs

from pyswarm._base.env import Entropy, system_entropy
from pyswarm.errors import InvalidArgument, InvalidCertificate

from .certificate import Issuer, dump_bundle, load_bundle, signed_by
from .root import RootCA, Rotation, is_ca

ROOT_LEFT_MIN_S = 365 * 24 * 3600.0  # a root from an operator must be valid for at least this long


def check_desired_root(cert_pem: bytes, key_pem: bytes | None, now: float) -> RootCA:
    """Check and normalise a root that an operator provides.

    Raises:
        InvalidCertificate: it cannot be used; the message is Docker's.
    """
    bundle = load_bundle(cert_pem)
    if len(bundle) > 1:
        raise InvalidCertificate("the desired CA certificate cannot contain multiple certificates")
    root = RootCA.load(dump_bundle(bundle), key_pem)
    if root.not_after < now + ROOT_LEFT_MIN_S:
        raise InvalidCertificate("CA certificate expires too soon")
    return root


def decide_rotation(
    current: RootCA,
    running: Rotation | None,
    *,
    cert_pem: bytes = b"",
    key_pem: bytes | None = None,
    force: bool = False,
    external: bool = False,
    cross_signed_pem: bytes = b"",
    now: float,
    entropy: Entropy = system_entropy,
) -> tuple[RootCA, Rotation | None]:
    """Return the swarm's root, and the rotation in progress, after an operator's request.

    ``cert_pem`` and ``key_pem`` are the root that the operator wants. If that is the current root,
    a running rotation ends; if it is the rotation's target, the target gets the key; any other root
    starts a new rotation. ``force`` means that the operator has raised the counter that requests a
    new root. ``external`` means that an external CA signs for the wanted root, so its key is not
    needed. ``cross_signed_pem`` is the wanted root's certificate signed by the current root, and is
    needed if the swarm does not have the current root's key.

    Raises:
        InvalidArgument: the request cannot be met; the message is Docker's.
    """
    if not cert_pem:
        if key_pem is not None:
            raise InvalidArgument(
                "if a signing CA key is provided, the signing CA cert must also be provided"
            )
        rotation = _begin(current, None, b"", now, entropy) if force else running
        return current, rotation
    desired = check_desired_root(cert_pem, key_pem, now)
    if _same_certificate(desired, current):
        return _with_key(current, key_pem), None
    if desired.issuer.public_key == current.issuer.public_key:
        raise InvalidArgument("Cannot update to a cert with an identical key")
    if running is not None and _same_certificate(desired, running.target):
        return current, attrs.evolve(running, target=_with_key(running.target, key_pem))
    if key_pem is None and not external:
        raise _no_external_ca("desired")
    if key_pem is None and current.key_pem is None:
        raise InvalidArgument(
            "rotating from one external CA to a different external CA is not supported"
        )
    return current, _begin(current, desired, cross_signed_pem, now, entropy)


def _begin(
    current: RootCA, to: RootCA | None, cross_signed_pem: bytes, now: float, entropy: Entropy
) -> Rotation:
    if current.key_pem is not None:
        return current.rotate(now, to=to, entropy=entropy)
    if to is None or not cross_signed_pem:
        raise _no_external_ca("current")
    _check_cross_signed(current, to, cross_signed_pem)
    return Rotation(current, to, cross_signed_pem)


def _check_cross_signed(current: RootCA, to: RootCA, cross_signed_pem: bytes) -> None:
    """Check that nodes which trust ``current`` accept ``to`` by this cross-signed certificate."""
    cross_signed, *rest = load_bundle(cross_signed_pem)
    is_for_target = not rest and is_ca(cross_signed) and Issuer.of(cross_signed) == to.issuer
    if not (
        is_for_target
        and any(
            signed_by(cross_signed, certificate) for certificate in load_bundle(current.cert_pem)
        )
    ):
        raise InvalidCertificate(
            "the cross-signed certificate is not the new root's certificate signed by the "
            "current root"
        )


def _with_key(root: RootCA, key_pem: bytes | None) -> RootCA:
    return root if key_pem is None else attrs.evolve(root, key_pem=key_pem)


def _same_certificate(one: RootCA, other: RootCA) -> bool:
    return load_bundle(one.cert_pem) == load_bundle(other.cert_pem)


def _no_external_ca(which: str) -> InvalidArgument:
    return InvalidArgument(
        "there must be at least one valid, reachable external CA corresponding to the "
        f"{which} CA certificate",
        hint="provide the key together with the certificate, or start the managers with the "
        "external CA that signs for it",
    )
