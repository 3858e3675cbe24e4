"""Service discovery: the service ``web`` and this program both find ``db`` by its name.

``python examples/names.py`` prints the responses that they get. It does not need root.
"""

import asyncio
import sys

from pyswarm import Cluster
from pyswarm.executors import Image, ProcessExecutor

DB = """
import os, socket
listener = socket.create_server((os.environ["PYSWARM_LISTEN_ADDR"], 5432))
while True:
    client, _ = listener.accept()
    client.sendall(b"hello from db")
    client.close()
"""
WEB = """
import os, socket, time
while True:
    try:
        with socket.create_connection((os.environ["PYSWARM_HOST_DB"], 5432)) as db:
            print("web heard:", db.recv(100).decode(), flush=True)
            break
    except ConnectionRefusedError:  # it has just started
        time.sleep(0.1)
"""


async def main() -> None:
    """Run both services on one node, and print their output."""
    programs = {"db": DB, "web": WEB}
    images = {name: Image(entrypoint=(sys.executable, "-c", programs[name])) for name in programs}
    executor = ProcessExecutor(images=images)
    async with Cluster.init(executor=executor, listen_addr="127.0.0.1:0") as cluster:
        await cluster.networks.create("back")
        db = await cluster.services.create("db", image="db", networks=["back"])
        await db.wait_converged()
        web = await cluster.services.create(
            "web", image="web", networks=["back"], mode="replicated-job"
        )
        await web.wait_converged()
        [task] = await web.tasks()
        async for line in task.logs():
            print(line)
        print(await cluster.resolve("db"))


if __name__ == "__main__":
    asyncio.run(main())
