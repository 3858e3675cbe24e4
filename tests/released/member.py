"""A manager as a process of its own, run by whatever package ``PYTHONPATH`` names.

``python member.py STATE_DIR LISTEN_ADDR [REMOTE TOKEN]`` founds a swarm, joins one, or starts the
node again that is in the directory. With ``--form PEER...`` in place of the last two, it is a
replica of ``Cluster.form``. Each line on standard input is a command, and each answer a JSON line.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import trio

sys.path.insert(0, str(Path(__file__).parents[1]))

from pyswarm import Cluster
from released.stored import FORM_SECRET, options


async def obey(cluster: Cluster, command: str, argument: str) -> Any:
    match command:
        case "token":
            return await cluster.join_token(argument)
        case "create":
            return (await cluster.services.create(argument, image="reader")).id
        case "services":
            return sorted(service.name for service in await cluster.services.list())
        case "manages":
            return cluster.is_manager
        case "leads":
            return cluster.is_leader
    raise AssertionError(command)


async def main(state_dir: str, addr: str, *join: str) -> None:
    given = {"state_dir": state_dir, **options(addr, Path(state_dir).name)}
    if join[:1] == ("--form",):
        entered = Cluster.form(peers=join[1:], managers=3, secret=FORM_SECRET, **given)
    elif (Path(state_dir) / "state").exists():
        entered = Cluster.open(**given)
    elif join:
        entered = Cluster.join([join[0]], join[1], **given)
    else:
        entered = Cluster.init(**given)
    async with entered as cluster:
        print(json.dumps(cluster.addr), flush=True)
        while line := await trio.to_thread.run_sync(sys.stdin.readline, abandon_on_cancel=True):
            command, _, argument = line.strip().partition(" ")
            print(json.dumps(await obey(cluster, command, argument)), flush=True)


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
