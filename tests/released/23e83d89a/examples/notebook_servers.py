"""Run one notebook server for each object. Each reports its own progress, and sees no other's.

python examples/notebook_servers.py
"""

import asyncio
from dataclasses import dataclass

from pyswarm import Cluster, Grants, ObjectHandle, PermissionDenied, TaskContext


@dataclass
class Notebook:
    dataset: str


@dataclass
class Progress:
    loaded: float
    note: str = ""


async def serve(task: TaskContext) -> None:
    """Stand in for a user's own code. It runs in a process of its own, without any secret."""
    (name,) = task.args
    async with Cluster.connect() as cluster:  # as this task
        notebook = await cluster.objects(Notebook).get(name)
        progress = cluster.objects(Progress)
        await progress.apply(name, Progress(0.5, f"loading {notebook.spec.dataset}"))
        try:
            await progress.apply("grace" if name == "ada" else "ada", Progress(0.0))
        except PermissionDenied as refusal:
            seen = [other.name for other in await progress.list()]
            await progress.apply(
                name, Progress(1.0, f"sees {seen}, lacks {refusal.details['grant']}")
            )
        await asyncio.Event().wait()


async def reconcile(notebook: ObjectHandle[Notebook], cluster: Cluster) -> None:
    name = notebook.name
    await cluster.services.apply(
        f"notebook-{name}",  # this refuses a name with "*", which a grant would read as a prefix
        function="notebook_servers:serve",
        args=[name],
        grants=Grants(read={Notebook: name}, write={Progress: name}),
    )


async def main() -> None:
    async with Cluster.init() as cluster, cluster.controller(Notebook, reconcile):
        for name, dataset in (("ada", "engines"), ("grace", "compilers")):
            progress = await cluster.objects(Progress).create(name, Progress(0.0))
            await cluster.objects(Notebook).create(name, Notebook(dataset))
            await progress.wait_for(lambda current: current.spec.loaded == 1, timeout="60s")
            print(f"{name}: {progress.spec.note}")


if __name__ == "__main__":
    asyncio.run(main())
