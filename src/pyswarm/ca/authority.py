"""Converts between the stored state of the authority, :class:`RootCAState`, and :class:`RootCA`.

The state has plain values, so that code without cryptography can read it: the reconciler that ends
a rotation, and the API. It includes what is derived from a root certificate (digest, issuer, join
tokens), and during a rotation the same for the next root.
"""

from __future__ import annotations

import attrs

from pyswarm._base.env import Entropy, system_entropy
from pyswarm.model.objects import RootCAState, RootRotation

from .root import RootCA, Rotation
from .rotation import decide_rotation
from .token import JoinToken


def initial_state(
    root: RootCA, *, fips: bool = False, entropy: Entropy = system_entropy
) -> RootCAState:
    """Return the authority of a new swarm, with new join tokens."""
    issuer = root.issuer
    return RootCAState(
        cert=root.cert_pem,
        key=root.key_pem or b"",
        digest=root.digest,
        worker_token=str(JoinToken.generate(root, fips=fips, entropy=entropy)),
        manager_token=str(JoinToken.generate(root, fips=fips, entropy=entropy)),
        issuer_subject=issuer.subject,
        issuer_public_key=issuer.public_key,
    )


def current_root(state: RootCAState) -> RootCA:
    return RootCA.load(state.cert, state.key or None)


def signer(state: RootCAState) -> RootCA:
    """Return the root that signs now: during a rotation the new root, which all nodes accept
    because it is cross-signed."""
    rotation = running_rotation(state)
    return current_root(state) if rotation is None else rotation.signer


def running_rotation(state: RootCAState) -> Rotation | None:
    rotation = state.rotation
    if rotation is None:
        return None
    target = RootCA.load(rotation.cert, rotation.key or None)
    return Rotation(current_root(state), target, rotation.cross_signed)


def apply_rotation_request(
    state: RootCAState,
    *,
    cert_pem: bytes = b"",
    key_pem: bytes | None = None,
    force: bool = False,
    external: bool = False,
    cross_signed_pem: bytes = b"",
    now: float,
    entropy: Entropy = system_entropy,
) -> RootCAState:
    """Return the state after an operator's request; see :func:`~.rotation.decide_rotation`.

    The join tokens stay valid until a rotation ends. Then both are replaced; they keep their FIPS
    mode.
    """
    root, rotation = decide_rotation(
        current_root(state),
        running_rotation(state),
        cert_pem=cert_pem,
        key_pem=key_pem,
        force=force,
        external=external,
        cross_signed_pem=cross_signed_pem,
        now=now,
        entropy=entropy,
    )
    state = attrs.evolve(state, key=root.key_pem or b"")
    if rotation is None:
        return attrs.evolve(state, rotation=None)
    if state.rotation is not None and state.rotation.cross_signed == rotation.cross_signed_pem:
        kept = attrs.evolve(state.rotation, key=rotation.target.key_pem or b"")
        return attrs.evolve(state, rotation=kept)
    return attrs.evolve(state, rotation=_with_rotation(state, rotation, entropy))


def _with_rotation(state: RootCAState, rotation: Rotation, entropy: Entropy) -> RootRotation:
    target, fips = rotation.target, JoinToken.parse(state.worker_token).fips
    next_state = initial_state(target, fips=fips, entropy=entropy)
    return RootRotation(
        cert=next_state.cert,
        key=next_state.key,
        cross_signed=rotation.cross_signed_pem,
        digest=next_state.digest,
        issuer_subject=next_state.issuer_subject,
        issuer_public_key=next_state.issuer_public_key,
        worker_token=next_state.worker_token,
        manager_token=next_state.manager_token,
    )
