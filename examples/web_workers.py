"""An asyncio web application with a pool of workers that are replaced when they fail.

    python examples/web_workers.py [PORT]        then: curl 127.0.0.1:8000/42

Each request becomes a job for one of four workers. The workers are ordinary coroutines in the
application's event loop, and also tasks of a service, so the swarm replaces one that raises an
exception (try /0).
"""

from __future__ import annotations

import asyncio
import sys

from pyswarm import CallableExecutor, Cluster, TaskContext

jobs: asyncio.Queue[tuple[str, asyncio.Future[str]]] = asyncio.Queue(1000)


async def work(task: TaskContext) -> None:
    """Process jobs until one of them fails."""
    while True:
        text, result = await jobs.get()
        try:
            result.set_result(f"worker {task.slot}: {1000 / int(text)}\n")
        except Exception as error:
            result.set_exception(error)
            raise


async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer one HTTP request with a worker's result."""
    path = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
    result: asyncio.Future[str] = asyncio.get_running_loop().create_future()
    await jobs.put((path[1:], result))
    try:
        status, body = "200 OK", await result
    except Exception as error:
        status, body = "500 Internal Server Error", f"{error!r}\n"
    writer.write(f"HTTP/1.0 {status}\r\n\r\n{body}".encode())
    await writer.drain()
    writer.close()


async def main(port: int = 8000) -> None:
    async with Cluster.init(executor=CallableExecutor({"worker": work})) as cluster:
        workers = await cluster.services.create(
            "workers", image="worker", replicas=4, restart_delay=0.1
        )
        await workers.wait_converged()
        async with await asyncio.start_server(respond, "127.0.0.1", port) as server:
            print(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/42", flush=True)
            await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(*map(int, sys.argv[1:])))
