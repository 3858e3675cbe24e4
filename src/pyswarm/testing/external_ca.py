"""The conformance check for an external CA."""

from __future__ import annotations

import trio

from pyswarm._base.text_files import as_pem
from pyswarm._io.clock import wall_time
from pyswarm._io.loops import run_under_trio
from pyswarm._runtime.tls.external import SigningFunction, request_certificate
from pyswarm.ca import RootCA, create_key
from pyswarm.ca.certificate import find_path, load_bundle
from pyswarm.ca.request import csr_for
from pyswarm.ca.verification import check_usages
from pyswarm.errors import SwarmError
from pyswarm.model import Identity, Role

_SEQUENCE = (("a worker", Role.WORKER), ("a renewal", Role.WORKER), ("a manager", Role.MANAGER))


async def check_external_ca(sign: SigningFunction, root_cert: bytes | str) -> None:
    """Check that an external CA issues node certificates that chain to ``root_cert`` (PEM).

    The check requests certificates for a new worker, its renewal and its promotion, and then for
    several nodes at once. Each must arrive within 5 s, have the requested key and identity, and
    work on both sides of a TLS connection. Raises ``AssertionError`` with the rule that was broken.
    """
    failures: list[tuple[str, SwarmError]] = []

    async def request(case: str, node_id: str, role: Role) -> None:
        identity = Identity(node_id, role, "check")
        try:
            root = RootCA.load(as_pem("root_cert", root_cert))
            csr = csr_for(create_key(), identity)
            chain = await request_certificate(
                sign, root, csr, identity, now=wall_time(), expiry_s=3600.0
            )
            path = find_path(load_bundle(chain), load_bundle(root.cert_pem), wall_time())
            check_usages(path, as_server=True)
        except SwarmError as error:
            failures.append((case, error))

    async def check() -> None:
        for case, role in _SEQUENCE:
            if not failures:
                await request(case, "probe", role)
        if not failures:
            async with trio.open_nursery() as nursery:
                for number, role in enumerate([*Role] * 2):
                    nursery.start_soon(request, "concurrent requests", f"probe{number}", role)

    await run_under_trio(check)
    if failures:
        case, error = failures[0]
        raise AssertionError(f"the check failed for {case}: {error}") from error
