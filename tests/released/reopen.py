"""Opens state directories and backups with whatever package ``PYTHONPATH`` names.

``python reopen.py JSON`` takes a list of places. For each, it prints a JSON line with the swarm's
contents or with the name of the error.
"""

from __future__ import annotations

import json
import sys
from functools import partial
from pathlib import Path

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

import pyswarm
from released.stored import FORM_SECRET, WAIT_S, facts, options


async def contents(state, addr, backup=None, unlock_key=None):
    if backup is not None:
        secret = {} if Path(backup, "backup.json").exists() else {"secret": FORM_SECRET}
        await trio.to_thread.run_sync(partial(pyswarm.restore, backup, state, **secret))
    name = "manager" if backup is not None else Path(state).name
    async with pyswarm.Cluster.open(state, unlock_key=unlock_key, **options(addr, name)) as cluster:
        if not cluster.is_manager:
            return "worker"
        await cluster.wait_ready(timeout=WAIT_S)
        return await facts(cluster)


for place in json.loads(sys.argv[1]):
    try:
        found = trio.run(partial(contents, **place))
    except pyswarm.SwarmError as error:
        print(error, file=sys.stderr)
        found = type(error).__name__
    print(json.dumps(found), flush=True)
