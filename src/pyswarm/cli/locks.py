"""``pyswarm lock``: lists the holders and waiters of locks, and releases locks by force."""

from __future__ import annotations

from typing import Any

import click

from pyswarm.cli.address import CONTROL, ON, STALE, connected
from pyswarm.cli.completion import names_of
from pyswarm.cli.formatting import FORMAT
from pyswarm.cli.output import JSON, print_result, print_rows
from pyswarm.cli.payloads import created


@click.group()
@ON
def lock() -> None:
    """List and release the locks of applications."""


@lock.command()
@click.argument("name", required=False, shell_complete=names_of("locks"))
@FORMAT
@STALE
@CONTROL
@JSON
def ls(name: str | None, stale: bool, control: str, as_json: bool) -> None:
    """List the holders and waiters of all locks, or of the lock NAME."""
    with connected(control) as cluster:
        locks = cluster.locks.list(name, stale=stale)
        hostnames = {node.id: node.hostname for node in cluster.nodes.list(stale=stale)}
    rows = [
        {
            **lock.to_dict(),
            "state": "held" if lock.is_held else "waiting",
            "node": hostnames.get(lock.node_id, lock.node_id),
        }
        for lock in locks
    ]
    print_rows(rows, "name", "state", "node", "pid", "limit", ttl, created)


def ttl(row: dict[str, Any]) -> str:
    """Return the cell of the column TTL."""
    return f"{row['ttl']:g}s"


@lock.command()
@click.argument("name", shell_complete=names_of("locks"))
@CONTROL
@JSON
def release(name: str, control: str, as_json: bool) -> None:
    """Take the lock NAME from its holders, and grant it to the next in its queue.

    The swarm refuses the former holders' fenced writes at once. They get LeaseLost when they next
    renew their leases, within a quarter of the lock's TTL, and keep running until then.
    """
    with connected(control, write=True) as cluster:
        cluster.locks.release(name)
    print_result({"released": name}, f"{name}: released")
