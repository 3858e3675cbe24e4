"""Rotation of the root certificate, without locking out any node.

A rotation has three phases. *Begin*: the old root cross-signs the new root's certificate, and the
new key signs from now on. Every node certificate comes with the cross-signed certificate, so nodes
that trust the old root accept it. *Wait*: every node renews its certificate, until each reports the
new issuer. A node that is down delays this until it is removed. *End*: the new root becomes the
trusted root. As its digest differs, both join tokens are replaced.

A root with ``pathlen:0`` cannot vouch for another CA. A rotation from it is not *bridged*: it works
only for nodes that hear of the new root over connections that are already open.

:func:`decide_rotation` is a pure function that applies an operator's request to the stored state.
"""

from __future__ import annotations

import attrs

from pyswarm._base.env import Entropy, system_entropy
from pyswarm.errors import CertificateRejected, InvalidArgument, InvalidCertificate
from pyswarm.model.identity import Identity
from pyswarm.model.states import Role

from .certificate import Issuer, dump_bundle, find_anchor, is_ca, load_bundle, signed_by
from .keys import create_csr, create_key, parse_errors
from .root import RootCA, Rotation, forbids_intermediates
from .verification import check_dates, check_path, is_self_issued, verify_chain

ROOT_LEFT_MIN_S = 365 * 24 * 3600.0  # a root from an operator must be valid for at least this long


def check_desired_root(
    cert_pem: bytes, key_pem: bytes | None, now: float, entropy: Entropy = system_entropy
) -> RootCA:
    """Check and normalise a root that an operator provides.

    Raises:
        InvalidCertificate: it cannot be used; the message is Docker's if it has one.
    """
    bundle = load_bundle(cert_pem)
    if len(bundle) > 1:
        raise InvalidCertificate(
            "the desired CA certificate cannot contain multiple certificates",
            hint="pass only the certificate that nodes are to trust, which can be an intermediate",
        )
    with parse_errors("the CA certificate's subject"):  # such as a T61String beyond ASCII
        bundle[0].subject.public_bytes()
    root = RootCA.load(dump_bundle(bundle), key_pem)
    if root.not_after < now + ROOT_LEFT_MIN_S:
        raise InvalidCertificate("CA certificate expires too soon")
    if key_pem is not None:
        try:
            root.verify(_trial_certificate(root, now, entropy), now)
        except CertificateRejected as problem:
            raise InvalidCertificate(
                f"nodes could not use the certificates of this CA: {problem}", hint=problem.hint
            ) from None
    return root


def _trial_certificate(root: RootCA, now: float, entropy: Entropy) -> bytes:
    identity = Identity("probe", Role.MANAGER, "probe")
    return root.sign(create_csr(create_key(entropy)), identity, now, entropy=entropy)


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
        InvalidArgument: the request cannot be met; the message is Docker's if it has one.
    """
    if not cert_pem and key_pem is not None:
        raise InvalidArgument(
            "if a signing CA key is provided, the signing CA cert must also be provided"
        )
    if not cert_pem and not force:
        return current, running
    if running is not None:
        if _is_certificate_of(running.target, cert_pem):
            return current, attrs.evolve(running, target=_with_key(running.target, key_pem))
        if not is_bridged(running):
            raise InvalidArgument(
                "the running rotation cannot be cancelled or replaced: the current root has "
                "pathlen:0, so the nodes that have renewed would be locked out",
                hint="let it finish, removing any node that cannot renew, and then rotate again",
            )
    if _is_certificate_of(current, cert_pem):
        return _with_key(current, key_pem), None
    desired = check_desired_root(cert_pem, key_pem, now, entropy) if cert_pem else None
    if desired is not None:
        if desired.issuer.public_key == current.issuer.public_key:
            raise InvalidArgument("Cannot update to a cert with an identical key")
        if key_pem is None and not external:
            raise _no_external_ca(
                "desired",
                "provide the key together with the certificate, or start the managers with the "
                "external CA that signs for it",
            )
    rotation = _begin(current, desired, cross_signed_pem, now, entropy)
    if rotation.target.key_pem is not None:
        check_rotation(rotation, _trial_certificate(rotation.target, now, entropy), now)
    return current, rotation


def is_bridged(rotation: Rotation) -> bool:
    """Return whether the current root can vouch for the new one to nodes that know only it."""
    if not forbids_intermediates(load_bundle(rotation.current.cert_pem)[0]):
        return True
    cross_signed = rotation.cross_signed_pem
    return bool(cross_signed) and is_self_issued(load_bundle(cross_signed)[0])


def check_rotation(
    rotation: Rotation, trial_pem: bytes, now: float, *, has_peers: bool = True
) -> None:
    """Check that a rotation can finish, given a trial certificate with its chain to the new root.
    Without peers, no node has to accept that certificate while it trusts the current root.

    Raises:
        InvalidCertificate: some nodes would refuse such a certificate, or not count it as renewed.
    """
    chain_pem = trial_pem + rotation.cross_signed_pem
    both = rotation.current.cert_pem + rotation.target.cert_pem
    chain = load_bundle(chain_pem + rotation.current.intermediates_pem)
    try:
        if has_peers:
            verify_chain(chain, load_bundle(both), now)
        if has_peers and is_bridged(rotation):
            # The current root may have expired: open connections can still carry its rotation.
            for link in check_path(chain, load_bundle(rotation.current.cert_pem), now)[:-1]:
                check_dates(link, now)
    except CertificateRejected as problem:
        raise InvalidCertificate(
            f"nodes that trust the current root would refuse the new certificates: {problem}",
            hint="check the cross-signed certificate; if the current root's path length or name "
            "is the obstacle, rotate to a root that signs directly first, and from there to this",
        ) from None
    if find_anchor(chain_pem, both) != rotation.target.issuer:
        raise InvalidCertificate(
            "the new certificates would still be signed with the current root's key",
            hint="have the external CA sign with another key below the new root",
        )


def _begin(
    current: RootCA, to: RootCA | None, cross_signed_pem: bytes, now: float, entropy: Entropy
) -> Rotation:
    if current.key_pem is not None:
        return current.rotate(now, to=to, entropy=entropy)
    root = load_bundle(current.cert_pem)[0]
    if to is not None:
        if cross_signed_pem:
            _check_cross_signed(current, to, cross_signed_pem)
            return Rotation(current, to, dump_bundle(load_bundle(cross_signed_pem)[:1]))
        if signed_by(load_bundle(to.cert_pem)[0], root):
            return Rotation(current, to, to.cert_pem)
    if forbids_intermediates(root):
        return Rotation(current, to or RootCA.create(now, entropy=entropy), b"")
    raise _no_external_ca(
        "current",
        "the swarm does not have the current root's key, and a signing function signs only the "
        "certificates of nodes: provide the new root together with a copy that the current root "
        "has cross-signed",
    )


def _check_cross_signed(current: RootCA, to: RootCA, cross_signed_pem: bytes) -> None:
    """Check that nodes which trust ``current`` accept ``to`` by this cross-signed certificate."""
    cross_signed, *rest = load_bundle(cross_signed_pem)
    roots = load_bundle(current.cert_pem)
    is_for_target = is_ca(cross_signed) and Issuer.of(cross_signed) == to.issuer
    is_signed = any(signed_by(cross_signed, root) for root in roots)
    if not (is_for_target and is_signed and set(rest) <= set(roots)):
        raise InvalidCertificate(
            "the cross-signed certificate is not the new root's certificate signed by the "
            "current root",
            hint="it needs the new root's key, and its subject byte for byte; some CAs re-encode a "
            "subject that they take from a CSR, so have the certificate itself signed",
        )


def _with_key(root: RootCA, key_pem: bytes | None) -> RootCA:
    return root if key_pem is None else RootCA.load(root.cert_pem, key_pem)


def _is_certificate_of(root: RootCA, cert_pem: bytes) -> bool:
    return bool(cert_pem) and load_bundle(cert_pem) == load_bundle(root.cert_pem)


def _no_external_ca(which: str, hint: str) -> InvalidArgument:
    return InvalidArgument(
        "there must be at least one valid, reachable external CA corresponding to the "
        f"{which} CA certificate",
        hint=hint,
    )
