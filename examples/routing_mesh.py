"""The routing mesh on one computer: 10 nodes, 3 tasks of a web server, port 8080 on every node.

Each node has a loopback address of its own, as if it were a host. ``--keep`` leaves the swarm
running, so that you can try it: ``curl 127.0.1.7:8080``. macOS lacks these addresses until you add
them: ``for n in $(seq 10); do sudo ifconfig lo0 alias 127.0.1.$n; done``.
"""

import argparse
import asyncio
import sys
from contextlib import AsyncExitStack
from urllib.request import urlopen

from pyswarm import Cluster, NodeOptions, TlsNetwork
from pyswarm.executors import Image, ProcessExecutor

NODES = [f"127.0.1.{number}" for number in range(1, 11)]

WEB = """
import http.server, os

class Hello(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(f"hello from {os.environ['PYSWARM_TASK_NAME']}".encode())

    def log_message(self, *_):
        pass

port = int(os.environ["PYSWARM_PORT_80_TCP"])
http.server.ThreadingHTTPServer(("", port), Hello).serve_forever()
"""


def options(host: str) -> NodeOptions:
    """Return the options of a node at ``host`` that knows one image."""
    web = Image(entrypoint=(sys.executable, "-c", WEB))
    return {
        "network": TlsNetwork(),
        "listen_addr": f"{host}:0",
        "name": f"node-{host.rpartition('.')[2]}",
        "executor": ProcessExecutor(images={"web": web}),
    }


async def main(port: int, *, keep: bool) -> None:
    """Create the swarm, join the other nodes, publish the service and query every node."""
    async with Cluster.init(**options(NODES[0])) as cluster, AsyncExitStack() as others:
        token = await cluster.join_token("worker")
        for host in NODES[1:]:
            joined = Cluster.join([cluster.addr], token, **options(host))
            await others.enter_async_context(joined)
        service = await cluster.services.create(
            "web", image="web", replicas=3, ports=[f"{port}:80"], ready="tcp:80"
        )
        await service.wait_converged()
        for host in NODES:
            print(f"{host}:{port}  {await asyncio.to_thread(ask, host, port)}")
        if keep:
            print("press Ctrl-C to end")
            await asyncio.Event().wait()


def ask(host: str, port: int) -> str:
    """Return the body of the web server's response."""
    with urlopen(f"http://{host}:{port}/", timeout=30) as answer:
        return answer.read().decode()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8080)
    parser.add_argument("--keep", action="store_true")
    given = parser.parse_args()
    asyncio.run(main(given.port, keep=given.keep))
