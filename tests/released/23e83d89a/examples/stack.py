"""Deploy, change, roll back and remove a stack in this process, without Docker.

The tasks are local processes, and ``IMAGES`` maps the compose file's images to commands. Reading
the file needs PyYAML, which the extra ``cli`` installs.
"""

import asyncio
import sys
import tempfile
from pathlib import Path

from pyswarm import Cluster, ProcessExecutor
from pyswarm.executors import Image

FILE = """
services:
  db:
    image: database:${DB_VERSION}
    secrets: [password]
  web:
    image: web:1
    environment: {DATABASE: db}
    depends_on: [db]
    deploy: {replicas: 2, update_config: {parallelism: 2}}
secrets:
  password: {file: password.txt}
"""

SLEEP = (sys.executable, "-c", "import time; time.sleep(3600)")
IMAGES = {"database": Image(command=SLEEP), "web": Image(command=SLEEP)}


async def main(folder: Path) -> None:
    file, password = folder / "stack.yml", folder / "password.txt"
    file.write_text(FILE)
    password.write_text("one")
    async with Cluster.init(executor=ProcessExecutor(images=IMAGES)) as cluster:
        shop = await cluster.stacks.deploy("shop", file, env={"DB_VERSION": "8"})
        print(await shop.wait_converged(timeout=60))

        password.write_text("two")
        file.write_text(FILE.replace("web:1", "web:2"))
        print("\nBefore the change:")
        print(await cluster.stacks.diff("shop", file, env={"DB_VERSION": "8"}))
        await cluster.stacks.deploy("shop", file, env={"DB_VERSION": "8"})
        print(await shop.wait_converged(timeout=60))

        await shop.rollback()
        print("\nAfter the rollback:")
        for service in await shop.services():
            if container := service.spec.task.container:
                print(f"{service.name} runs {container.image}")
        await shop.remove(timeout=60)
        print(f"\nStacks that are left: {await cluster.stacks.list()}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(main(Path(folder)))
