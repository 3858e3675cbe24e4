"""Run a swarm of five nodes in this process, break it in several ways, and watch it recover.

The nodes are real, and so are their tasks: each is an operating system process. In an application,
each process runs one node, with ``Cluster.init``, ``Cluster.join`` or ``Cluster.form``.
"""

import asyncio
import logging
import os
import signal
from collections import Counter
from textwrap import indent

from pyswarm import Blocked, Cluster, ServiceHandle
from pyswarm.testing import LocalSwarm


async def show(cluster: Cluster, service: ServiceHandle) -> None:
    """Wait until all tasks of the service run, and print how many each node has."""
    await service.wait_converged(timeout=60)
    names = {node.id: node.name for node in await cluster.nodes.list()}
    counts = Counter(names[task.node_id] for task in await service.running())
    print(f"   {service.name}:", ", ".join(f"{n} on {name}" for name, n in sorted(counts.items())))


async def main() -> None:
    print("1. Start three managers and two workers")
    async with LocalSwarm(managers=3, workers=2, executor="process") as swarm:
        cluster = await swarm.leader()

        print("2. Run a service with five replicas")
        web = await cluster.services.create(
            "web", command=["sleep", "3600"], replicas=5, restart_delay=0.5
        )
        await show(cluster, web)

        print("3. Kill one of its processes")
        victim = (await web.running())[0]
        async with cluster.events(kinds=["task"]) as events:
            os.kill(victim.pid, signal.SIGKILL)
            print("  ", await anext(events))
        await show(cluster, web)

        print("4. Crash the leader, together with its task")
        crashed = await swarm.crash(cluster)
        cluster = await swarm.leader()
        print(f"   {cluster.node.name} is the new leader")
        web = await cluster.services.get("web")
        await show(cluster, web)
        await swarm.restart(crashed)

        print("5. Roll out a new version that reads a secret, two tasks at a time")
        await cluster.secrets.create("greeting", "good morning")
        script = 'echo "$(cat "$PYSWARM_SECRETS_DIR/greeting")"; exec sleep 3600'
        await web.update(command=["sh", "-c", script], secrets=["greeting"], update_parallelism=2)
        await show(cluster, web)
        async with web.logs(follow=True) as lines:
            print("   a task logs:", (await anext(lines)).data.decode())

        print("6. Run a service that needs an SSD, which no node has yet")
        db = await cluster.services.create(
            "db", command=["sleep", "3600"], constraints=["node.labels.disk==ssd"]
        )
        if isinstance(outcome := await db.wait_converged(timeout=60, check=False), Blocked):
            print("   db:", outcome.reason)
        await (await cluster.nodes.get("node-5")).label(disk="ssd")
        await show(cluster, db)

        print("7. Ask what draining that node would do")
        print(indent(str(await cluster.plan(drain="node-5")), "   "))
    print("Leaving the block has stopped all nodes and tasks.")


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR)  # the nodes would warn of each intended failure
    asyncio.run(main())
