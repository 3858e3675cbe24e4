"""An asyncio web application with a pool of workers that replaces those that break.

    python examples/web_workers.py [PORT]        then: curl 127.0.0.1:8000/42

Each request becomes a job for one of four workers. They are tasks of a service, so one that raises
(try /zero) is replaced, and `cluster.services` scales the pool while the application runs.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any

import trio

from pyswarm import CallableExecutor, Cluster, run_in_asyncio

Job = tuple[str, "asyncio.Future[str]"]


class Pool:
    """Takes jobs from asyncio, and has workers under trio do them."""

    def __init__(self) -> None:
        self._jobs, self._waiting = trio.open_memory_channel[Job](1000)
        self._loop: Any = None

    async def do(self, text: str) -> str:
        """Return what a worker makes of ``text``. For coroutines of asyncio."""
        answer: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._loop.run_sync_soon(self._jobs.send_nowait, (text, answer))
        return await answer

    async def work(self, task: Any) -> None:
        """One worker: a task of the swarm."""
        async for text, answer in self._waiting:
            try:
                answer.set_result(f"{task.name.split('.')[1]}: {1000 / int(text)}\n")
            except Exception as error:
                answer.set_exception(error)
                raise  # this worker is broken: the swarm starts another

    async def run(self, ready: asyncio.Event) -> None:
        """Run the swarm until cancelled."""
        self._loop = trio.lowlevel.current_trio_token()
        executor = CallableExecutor({"worker": self.work}, own_thread=False)
        async with Cluster.init(executor=executor) as cluster:
            workers = await cluster.services.create(
                "workers", image="worker", replicas=4, restart_delay=0.1
            )
            await workers.wait_converged()
            ready.set()
            await trio.sleep_forever()


async def main(port: int = 8000) -> None:
    pool, ready = Pool(), asyncio.Event()

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        path = (await reader.readline()).split()[1].decode()
        try:
            status, text = "200 OK", await pool.do(path[1:])
        except Exception as error:
            status, text = "500 Internal Server Error", f"{error!r}\n"
        writer.write(f"HTTP/1.0 {status}\r\nContent-Length: {len(text)}\r\n\r\n{text}".encode())
        await writer.drain()
        writer.close()

    swarm = asyncio.create_task(run_in_asyncio(pool.run, ready))
    await ready.wait()
    async with await asyncio.start_server(respond, "127.0.0.1", port) as server:
        print(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/42", flush=True)
        await swarm


if __name__ == "__main__":
    asyncio.run(main(*map(int, sys.argv[1:])))
