"""Start one server process for each session, and return its address.

python examples/session_servers.py ada grace
"""

import asyncio
import os
import sys

from pyswarm import Cluster, TaskContext


async def serve(task: TaskContext) -> None:
    """Greet every client. This function runs in the session's own process."""

    def greet(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(f"hello {task.args[0]}, this is process {os.getpid()}".encode())
        writer.close()

    port = int(task.env["PYSWARM_PORT_7777_TCP"])
    server = await asyncio.start_server(greet, port=port)  # on all addresses, for other hosts
    await server.serve_forever()


async def open_session(cluster: Cluster, user: str) -> tuple[str, int]:
    """Start a server, and return its address once it accepts connections."""
    service = await cluster.services.create(
        f"session-{user}",
        function="session_servers:serve",
        args=[user],
        ports=["7777@host"],
        ready="tcp:7777",
    )
    outcome = await service.wait_converged(timeout=60)
    return await cluster.address(outcome.tasks[0], 7777)


async def main(users: list[str]) -> None:
    async with Cluster.init() as cluster:
        for host, port in await asyncio.gather(*(open_session(cluster, user) for user in users)):
            reader, writer = await asyncio.open_connection(host, port)
            print(f"{host}:{port} says: {(await reader.read()).decode()}")
            writer.close()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:] or ["ada", "grace"]))
