"""Run a swarm whose tasks are Docker or Podman containers.

    python examples/containers.py [ENGINE] [IMAGE]

ENGINE is an address such as unix:///run/podman/podman.sock; the default is the engine that the
docker CLI uses. IMAGE must contain a shell. The containers are removed at the end.
"""

from __future__ import annotations

import asyncio
import sys

from pyswarm import Cluster, ContainerExecutor, service_spec


async def main(engine: str | None = None, image: str = "busybox:latest") -> None:
    spec = service_spec(
        "greeter",
        image=image,
        command=("sh", "-c", 'echo "hello from $HOSTNAME"; exec sleep 1000'),
        replicas=2,
        stop_grace_period="0s",  # as the first process, sleep would ignore a request to stop
    )
    async with Cluster.init(executor=ContainerExecutor(engine)) as cluster:
        service = await cluster.services.create(spec)
        await service.wait_converged()
        tasks = await service.running()
        for task in tasks:
            print(f"{task.name} is container {task.container_id[:12]}")
        async with service.logs(follow=True) as lines:
            for _ in range(2):  # each task prints one line
                print((await anext(lines)).data.decode())
        done = await tasks[0].run(["sh", "-c", "ls /"])
        print(f"the root directory of {tasks[0].name} has", *done.stdout.split())


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
