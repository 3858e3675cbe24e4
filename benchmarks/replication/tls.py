"""Mutual TLS 1.3 handshakes and certificate signatures per second.

Both sides of a handshake run in this process. Each verifies the other's certificate, and sessions
are not resumed. During a rotation, each chain also has the cross-signed certificate.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import partial
from time import perf_counter, time

import harness
from harness import Row, row
from pyswarm._runtime.tls import Credentials
from pyswarm.ca import Identity, NodeCertificate, RootCA, create_csr, create_key
from pyswarm.ca.authority import apply_rotation_request, initial_state, signer
from pyswarm.model import Role

MANAGER = Identity("manager00000000000000000", Role.MANAGER, "swarm00000000000000000000")
WORKER = Identity("worker000000000000000000", Role.WORKER, "swarm00000000000000000000")


def credentials(root: RootCA, identity: Identity, trusted: bytes) -> Credentials:
    """Issue a node's certificate as a manager would."""
    key = create_key()
    return Credentials(key, root.sign(create_csr(key), identity, time()), trusted)


def handshake(server: ssl.SSLContext, client: ssl.SSLContext) -> bytes:
    """Perform one handshake in memory, and return the identity in the client's certificate."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    here = client.wrap_bio(down, up)
    there = server.wrap_bio(up, down, server_side=True)
    waiting = [here, there]
    while waiting:
        for side in tuple(waiting):
            try:
                side.do_handshake()
                waiting.remove(side)
            except ssl.SSLWantReadError:
                pass
    there_sees = there.getpeercert(binary_form=True)
    assert there_sees and here.version() == there.version() == "TLSv1.3"
    return there_sees


def rate(job: Callable[[], object], seconds: float) -> float:
    """Return the number of calls per second."""
    job()
    count, begin = 0, perf_counter()
    while (spent := perf_counter() - begin) < seconds:
        job()
        count += 1
    return count / spent


def measure(seconds: float = 2.0) -> list[Row]:
    """All rows."""
    root = RootCA.create(time())
    rotating = signer(apply_rotation_request(initial_state(root), force=True, now=time()))
    rows: list[Row] = []

    def add(what: str, value: float, workload: str) -> None:
        rows.append(row(what, value, "1/s", workload))

    for name, authority in (("", root), (", during a rotation", rotating)):
        server = credentials(authority, MANAGER, root.cert_pem).server_context()
        client = credentials(authority, WORKER, root.cert_pem).client_context()
        both = "mutual TLS 1.3, P-256, both sides in one process"
        add(f"handshakes{name}", rate(partial(handshake, server, client), seconds), both)
    csr = create_csr(create_key())
    chain = root.sign(csr, WORKER, time())
    add("signatures", rate(lambda: root.sign(csr, WORKER, time()), seconds), "of one request")
    add("checks", rate(lambda: root.verify(chain, time()), seconds), "of one certificate")
    add("readings", rate(lambda: NodeCertificate.parse(chain), seconds), "of one certificate")
    add(
        "joiners",
        rate(lambda: create_csr(create_key()), seconds),
        "a new key and the request for its certificate",
    )
    return rows


if __name__ == "__main__":
    harness.main(measure)
