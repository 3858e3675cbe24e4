"""The health check for Docker's swarm mode, whose DNS lists only healthy tasks.

An update must not stop an old replica before the new one has a copy of the state, so a replica is
healthy once it serves. At the first start, however, no replica can serve until DNS lists them all.
A replica therefore also counts as healthy while no other one serves.
"""

import os
import socket
import sys

# Docker forwards a name that it does not list yet to the host's resolver, which may never answer.
os.environ["RES_OPTIONS"] = "timeout:2 attempts:1"


def serves(host: str) -> bool:
    try:
        socket.create_connection((host, 8000), timeout=1).close()
    except OSError:
        return False
    return True


sys.exit(0 if serves("127.0.0.1") or not serves(os.environ["PEERS"]) else 1)
