"""Opens state directories and backups with whatever package ``PYTHONPATH`` names.

``python reopen.py JSON`` takes a list of places. For each, it prints a JSON line with the swarm's
contents or with the name of the error. A place may also be a running ``replica`` to back up, or the
state of a replica that starts with ``peers``.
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


async def downloaded(replica, target):
    async with pyswarm.Cluster.connect(f"pyswarm://{replica}", secret=FORM_SECRET) as client:
        await client.backup(target)


async def returned(state, addr, peers):
    given = {"peers": peers, "secret": FORM_SECRET, **options(addr, Path(state).name)}
    async with pyswarm.Cluster.form(state, managers=1, bootstrap_expect=2, timeout=WAIT_S, **given):
        pass


for place in json.loads(sys.argv[1]):
    action = downloaded if "replica" in place else returned if "peers" in place else contents
    try:
        found = trio.run(partial(action, **place))
    except pyswarm.SwarmError as error:
        print(error, file=sys.stderr)
        found = type(error).__name__
    print(json.dumps(found), flush=True)
