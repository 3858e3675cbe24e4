"""CPU time of replacing a task behind a virtual IP, after many connections and after none.

One node runs in this process. Each figure is the median of several forced updates, and includes the
kernel's time. Needs root and ``nft``.
"""

from __future__ import annotations

import statistics
import sys
import time

import harness
from harness import Row, row
from pyswarm.blocking import Cluster

SERVER = """
import socket
listener = socket.create_server(("", 8000))
while True:
    listener.accept()[0].close()
"""
CLIENT = """
import socket, sys
address = socket.gethostbyname("web"), 8000
for _ in range(int(sys.argv[1])):
    with socket.create_connection(address, 20) as server:
        server.recv(1)
"""


def measure(connections: int = 20_000, rounds: int = 3) -> list[Row]:
    """Measure the idle case first, since closed connections stay for two minutes."""
    python = [sys.executable, "-Sc"]
    with Cluster.init(listen_addr="127.0.0.1:0") as cluster:
        cluster.networks.create("back")
        web = cluster.services.create(
            "web", command=[*python, SERVER], networks=["back"], ready="tcp:8000"
        )
        web.wait_converged()

        def replace_after(count: int) -> float:
            done = cluster.run([*python, CLIENT, str(count)], networks=["back"])
            assert done.exit_code == 0, done
            began = time.process_time()
            web.update(force=True)
            web.wait_converged()
            time.sleep(1)  # the node changes its virtual IPs in the background
            return time.process_time() - began

        idle = statistics.median(replace_after(0) for _ in range(rounds))
        busy = statistics.median(replace_after(connections) for _ in range(rounds))
    return [row("CPU time", busy / idle, "× idle", f"{connections} connections", idle_s=idle)]


if __name__ == "__main__":
    harness.main(measure)
