"""Applies the CFSSL servers that an operator names in ``swarm init``, ``update`` or ``ca``.

New servers take over once each has signed a trial certificate. As in Docker, the swarm keeps its
root's key unless the request also names the root, so that removing the servers undoes an update.
The servers that releases before 1.1 stored without using them have no effect, and cannot break an
upgraded swarm.
"""

from __future__ import annotations

from collections.abc import Sequence

import attrs
from cryptography import x509
from trio.to_thread import run_sync

from pyswarm._io.clock import SystemClock
from pyswarm._runtime.tls.cfssl import Cfssl, check_server, signing_function, signs_under
from pyswarm._runtime.tls.credentials import Credentials
from pyswarm._runtime.tls.external import SigningFunction, probe
from pyswarm.ca import NodeCertificate, RootCA
from pyswarm.ca.certificate import dump_bundle, load_bundle
from pyswarm.ca.keys import hash_for, load_key
from pyswarm.ca.root import forbids_intermediates
from pyswarm.ca.rotation import check_desired_root
from pyswarm.errors import ExternalCAFailed, FailedPrecondition, InvalidArgument
from pyswarm.model import CAConfig, ExternalCA, RootCAState, Swarm

HOUR_S = 3600.0
OTHER_ROOT = "to switch to a CA with another root, use `docker swarm ca --rotate --ca-cert`"


@attrs.frozen
class Signers:
    """What a manager can sign with: its signing function, or its credentials for CFSSL. The methods
    change nothing, and raise a ``SwarmError`` if they refuse."""

    _function: SigningFunction | None = None
    _credentials: Credentials | None = None

    def external(self, ca: CAConfig) -> SigningFunction | None:
        """Return the external CA under these settings."""
        return signing_function(self._function, ca, self._credentials)

    async def first_root(self, ca: CAConfig) -> tuple[CAConfig, RootCA | None]:
        """Return the settings of a new swarm, and the root that they ask for, if any."""
        servers, cert, key = ca.external_cas, ca.signing_ca_cert, ca.signing_ca_key or None
        if not (servers or cert or key):
            return ca, None
        self._check(servers)
        if servers:  # `docker swarm init` has no option for the root
            fetch, key = Cfssl(servers).fetch_root, None
            cert = cert or servers[0].ca_cert or await run_sync(fetch, abandon_on_cancel=True)
        elif not cert or not (key or self._function):
            raise InvalidArgument(
                "a custom root needs its certificate, and either its key or an external CA"
            )
        root = check_desired_root(cert, key, SystemClock().realtime())
        ca = attrs.evolve(ca, signing_ca_cert=b"", signing_ca_key=b"")
        return await self._adopt(ca, servers, root.cert_pem, "probe"), root

    async def cross_sign(self, ca: CAConfig, swarm: Swarm) -> tuple[CAConfig, bytes]:
        """If the settings ask to leave the root of a CFSSL server, return them with the new root,
        and its cross-signed certificate."""
        current, stored, now = swarm.root_ca, swarm.spec.ca, SystemClock().realtime()
        uses_cfssl = stored.external_cas and not current.key and self._function is None
        if not uses_cfssl or forbids_intermediates(load_bundle(current.cert)[0]):
            return ca, b""
        if ca.signing_ca_key:
            target = check_desired_root(ca.signing_ca_cert, ca.signing_ca_key, now)
        elif not ca.signing_ca_cert and ca.force_rotate != stored.force_rotate:
            target = RootCA.create(now)
        else:
            return ca, b""
        if target.cert_pem in current.trusted:
            return ca, b""
        sign = Cfssl(stored.external_cas, self._credentials).cross_sign
        signed = await run_sync(sign, current.cert, target, abandon_on_cancel=True)
        cert, key = target.cert_pem, target.key_pem or b""
        if not ca.signing_ca_key:
            cert = _renamed(cert, key, load_bundle(signed)[0].subject)
        elif RootCA.load(signed).issuer != target.issuer:
            raise InvalidArgument(
                "the external CA changes the new root's name when it cross-signs it; rotate to a "
                "generated root first, and from there to this one"
            )
        return attrs.evolve(ca, signing_ca_cert=cert, signing_ca_key=key), signed

    async def apply_servers(
        self, ca: CAConfig, root: RootCAState, swarm: Swarm
    ) -> tuple[CAConfig, RootCAState]:
        """Return the settings and the root to store, given those that a request asks for."""
        signer, stored = root.rotation or root, swarm.spec.ca.external_cas
        matching = [server for server in ca.external_cas if signs_under(server, signer.cert)]
        added = [server for server in ca.external_cas if server not in stored]
        names_keyless_root = ca.signing_ca_cert and not ca.signing_ca_key
        if names_keyless_root and swarm.root_ca.rotation is None and self._function is None:
            added = added or matching  # which puts servers from before 1.1 to use
        if added:
            self._check(added)
            if ca.signing_ca_cert:
                root = _without_key(root)
            elif root.rotation is not None and root.rotation.key:
                raise FailedPrecondition(
                    "an external CA cannot be added until the running rotation has ended",
                    hint=OTHER_ROOT,
                )
            root = attrs.evolve(root, is_delegated=True)
            return await self._adopt(ca, added, signer.cert, swarm.id), root
        if signer.key and ca.signing_ca_cert:  # the swarm signs by itself from now on
            # The current root's servers stay until the end, so that a rotation can be cancelled.
            kept = () if root.key else ca.external_cas
            return attrs.evolve(ca, external_cas=kept), root
        if stored and not (signer.key or matching or self._function):
            raise InvalidArgument(
                "the swarm would have neither its root's key nor an external CA for that root",
                hint="name an external CA, or rotate to a root with its key",
            )
        return ca, root

    def _check(self, servers: Sequence[ExternalCA]) -> None:
        if servers and self._function is not None:
            raise InvalidArgument(
                "this manager has a signing function, so it would not use another external CA",
                hint="restart the managers without `external_ca` first",
            )
        for server in servers:
            check_server(server)

    async def _adopt(
        self, ca: CAConfig, added: Sequence[ExternalCA], root_pem: bytes, swarm_id: str
    ) -> CAConfig:
        """Try each added server, and return the settings in which it is bound to the root."""
        bound, lifetime_s = {}, 0.0
        for server in added:
            if not signs_under(server, root_pem):
                raise InvalidArgument(
                    "the external CA is not for the swarm's root", hint=OTHER_ROOT
                )
            bound[server.url] = attrs.evolve(server, ca_cert=root_pem)
            sign, now = Cfssl([bound[server.url]], self._credentials).sign, SystemClock().realtime()
            try:
                trial, _ = await probe(sign, root_pem, swarm_id, now)
            except ExternalCAFailed as error:
                if ca.signing_ca_cert or self._credentials is None:
                    raise
                # This is `swarm update`, and the docker CLI shows no hints.
                raise ExternalCAFailed(f"{error.message}; {OTHER_ROOT}") from error
            lifetime_s = max(lifetime_s, NodeCertificate.parse(trial).not_after - now)
        # CFSSL cannot be asked for a lifetime, so `node_cert_expiry` has to follow its profile.
        expiry = max(ca.node_cert_expiry, round(lifetime_s / HOUR_S) * HOUR_S)
        if ca.node_cert_expiry not in (expiry, CAConfig().node_cert_expiry):
            raise InvalidArgument(
                f"the external CA issues certificates for {expiry / HOUR_S:g}h, which is longer "
                "than the swarm's certificate expiry",
                hint="shorten the expiry in the CA's profile, or raise that of the swarm",
            )
        servers = tuple(bound[one.url] if one in added else one for one in ca.external_cas)
        return attrs.evolve(ca, external_cas=servers, node_cert_expiry=expiry)


def _renamed(root_pem: bytes, key_pem: bytes, name: x509.Name) -> bytes:
    """Return a self-signed root under another name. CFSSL encodes each name in its own way, and a
    root must have the same bytes as its cross-signed certificate."""
    root, key = load_bundle(root_pem)[0], load_key(key_pem)
    validity = root.not_valid_before_utc, root.not_valid_after_utc
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), root.serial_number, *validity, list(root.extensions)
    )
    return dump_bundle([builder.sign(key, hash_for(key))])


def _without_key(root: RootCAState) -> RootCAState:
    if root.rotation is None:
        return attrs.evolve(root, key=b"")
    return attrs.evolve(root, rotation=attrs.evolve(root.rotation, key=b""))
