"""The TLS contexts for the members of a group check a certificate on every connection."""

import ssl
import time
from contextlib import suppress

from pyswarm import ca
from pyswarm.model import Role
from pyswarm.raftnode import tls_contexts


def connect(server, client, session=None):
    """Connect in memory, and return the client's end once it has read any session tickets."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    near = client.wrap_bio(down, up, server_hostname="swarm-manager", session=session)
    far = server.wrap_bio(up, down, server_side=True)
    for end in (near, far, near, far):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    far.write(b"hello")
    assert near.read() == b"hello"
    return near


def test_a_session_cannot_be_resumed():
    root, key = ca.RootCA.create(time.time()), ca.create_key()
    chain = root.sign(ca.create_csr(key), ca.Identity("node", Role.MANAGER, "shop"), time.time())
    server, client = tls_contexts(root.cert_pem, chain, key)
    first = connect(server, client)
    assert not connect(server, client, first.session).session_reused
