"""Run a swarm whose tasks are Docker or Podman containers.

    python examples/containers.py [ENGINE] [IMAGE]

ENGINE is an address such as unix:///run/podman/podman.sock; the default is the engine that the
docker CLI uses. IMAGE must contain a shell. The containers are removed at the end.
"""

from __future__ import annotations

import io
import sys
import tarfile

import trio

from pyswarm import Cluster, ContainerExecutor, service_spec


async def main(engine: str | None = None, image: str = "busybox:latest") -> None:
    spec = service_spec(
        "greeter",
        image=image,
        command=("sh", "-c", 'echo "hello from $HOSTNAME"; exec sleep 1000'),
        replicas=2,
        stop_grace_period="0s",  # as the first process, sleep would ignore a request to stop
    )
    executor = ContainerExecutor(engine)
    async with Cluster.init(executor=executor) as cluster:
        service = await cluster.services.create(spec)
        await service.wait_converged(check=True)
        tasks = await service.running()
        for task in tasks:
            print(f"{task.name} is container {task.container_id[:12]}")
        async with service.logs(follow=True) as lines:
            for _ in range(2):  # each task prints one line
                print((await anext(lines)).data.decode())
        task = tasks[0]
        archive = b"".join([part async for part in executor.copy_out(task.id, "/etc/hosts")])
        with tarfile.open(fileobj=io.BytesIO(archive)) as files:
            print(f"copied {files.getnames()[0]} out of {task.name}")


if __name__ == "__main__":
    trio.run(lambda: main(*sys.argv[1:]))
