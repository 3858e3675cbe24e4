"""The program of one real process: an asyncio application that embeds a replica.

Its only argument is JSON. It appends its history to ``NAME.jsonl`` in the run's directory, and
reads the run's phase from the file ``phase`` there.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

from campaigns.outages.application import Client, Settings
from campaigns.outages.loops import Asyncio
from pyswarm import Cluster
from pyswarm.errors import SwarmError
from pyswarm.executors import ContainerExecutor
from pyswarm.model import TaskState

SECRET = "the secret of a swarm that exists for one test"
CONTAINERS = 6


async def report_tasks(cluster, image, record):
    """Keep a service of containers, and record the tasks that should be running."""
    while True:
        with suppress(SwarmError):
            if not await cluster.services.list(name="sleeper"):
                options = {"image": image, "command": ["sleep", "100000"], "replicas": CONTAINERS}
                await cluster.services.create("sleeper", **options)
            tasks = await cluster.tasks.list(service="sleeper")
            record("tasks", ids=[one.id for one in tasks if one.desired_state is TaskState.RUNNING])
        await asyncio.sleep(2)


async def main(directory, name, settings, form, engine):
    root = Path(directory)
    file = os.open(root / f"{name}.jsonl", os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def write(row):
        os.write(file, json.dumps(row).encode() + b"\n")  # unbuffered: the process may be killed

    def record(type, **fields):
        write({"type": type, "at": Asyncio.now(), "client": name, **fields})

    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    if engine:
        form["executor"] = ContainerExecutor(engine["address"])
    try:
        async with Cluster.form(root / form["name"], secret=SECRET, **form) as cluster:
            hooks = {"write": write, "phase": (root / "phase").read_text}
            extras = [lambda: report_tasks(cluster, engine["image"], record)] if engine else []
            async with Asyncio.background(*extras):
                await Client(name, cluster, Asyncio, Settings(**settings), **hooks).run()
    except Exception as error:
        record("crashed", error=repr(error)[:500])
        raise


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    with suppress(asyncio.CancelledError):
        asyncio.run(main(**json.loads(sys.argv[1])))
