"""``pyswarm lock``: runs a command under a lock, lists locks, and releases them by force."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from pyswarm.cli.address import CONTROL, ON, connected
from pyswarm.cli.completion import names_of
from pyswarm.cli.options import CONNECTING, READING, ListingGroup
from pyswarm.cli.output import print_failure, print_result, print_rows, wants_json
from pyswarm.cli.payloads import created
from pyswarm.cli.waiting import waiting_for
from pyswarm.errors import FailedPrecondition, PermissionDenied

if TYPE_CHECKING:
    from pyswarm._api.sdk.core import LockRow

CANNOT_RUN, NOT_FOUND = 126, 127  # the exit statuses that shells use


@click.group(cls=ListingGroup)
@ON
def lock() -> None:
    """Run a command under a lock, and list or release locks."""


@lock.command()
@click.argument("name", required=False, shell_complete=names_of("locks"))
@READING
def ls(name: str | None, stale: bool) -> None:
    """List the holders and waiters of all locks, or of the lock NAME.

    Singletons, partitions and controllers get further rows: `failed` for a recent exception, and
    `unowned` if nobody runs them.
    """
    with connected() as cluster:
        found: list[LockRow] = cluster.locks._rows(name, stale)  # type: ignore[attr-defined]
        hostnames = {}
        with suppress(PermissionDenied):  # a credential may be granted locks, but not monitoring
            hostnames = {node.id: node.hostname for node in cluster.nodes.list(stale=stale)}
    rows = [
        {
            **row.lock.to_dict(),
            "state": row.state,
            "node": hostnames.get(row.lock.node_id, row.lock.node_id),
            "share": row.partitions,
            "problem": row.problem,
        }
        for row in found
    ]
    shares = [partitions] if any(row.partitions for row in found) else []
    problems = ["problem"] if any(row.problem for row in found) else []
    print_rows(rows, "name", "state", *shares, "node", pid, limit, ttl, created, *problems)


def partitions(row: dict[str, Any]) -> str:
    """Return the cell of the column PARTITIONS."""
    return str(row["share"])


def pid(row: dict[str, Any]) -> str:
    """Return the cell of the column PID. A row without an id stands for no process."""
    return str(row["pid"]) if row["id"] else ""


def limit(row: dict[str, Any]) -> str:
    """Return the cell of the column LIMIT. Any number of processes may share partitions."""
    return str(row["limit"]) if row["id"] and not row["partitions"] else ""


def ttl(row: dict[str, Any]) -> str:
    """Return the cell of the column TTL."""
    return f"{row['ttl']:g}s" if row["id"] else ""


@lock.command()
@click.argument("name", shell_complete=names_of("locks"))
@CONNECTING
def release(name: str) -> None:
    """Take the lock NAME from its holders, and grant it to the next in its queue.

    The swarm refuses the former holders' fenced writes at once. They get LeaseLost when they next
    renew their leases, within a quarter of the lock's TTL, and keep running until then. This
    also retires a singleton that `pyswarm status` reports because nobody runs it.
    """
    with connected(write=True) as cluster:
        cluster.locks.release(name)
    print_result({"released": name}, f"{name}: released")


@lock.command()
@click.argument("name", shell_complete=names_of("locks"))
@click.argument("command", nargs=-1, required=True)
@click.option(
    "--ttl",
    "lease_ttl",
    default="10s",
    show_default=True,
    metavar="DURATION",
    help="How long the lock stays held if this process dies.",
)
@click.option("--timeout", metavar="DURATION", help="Give up if the lock is not free by then.")
@CONTROL
def run(name: str, command: tuple[str, ...], lease_ttl: str, timeout: str | None) -> None:
    """Wait for the lock NAME, run COMMAND on this host, and exit with its status.

    The command has this process's descriptors, receives its signals, and finds the fencing token in
    PYSWARM_LOCK_TOKEN. The lock is held until its descendants have ended too. They get SIGTERM if
    they outlive it by the TTL. If the lease expires, all of them are killed before anyone else gets
    the lock. The exit status is then 1, as it is after a timeout.

    \b
    Example:
      pyswarm lock run migrate -- python manage.py migrate
    """
    from pyswarm._api.sdk.leases.leased_command import LeasedCommand, checked_command, has_terminal
    from pyswarm.cli.signal_relay import SignalRelay

    arguments, in_foreground = checked_command(command), has_terminal()
    with SignalRelay() as relay, connected(write=True) as cluster:
        waiting_for(f"the lock {name}")
        with cluster.lock(name, ttl=lease_ttl, timeout=timeout) as lease:
            waiting_for("", needs_leader=False)
            child = LeasedCommand(lease._wrapped, arguments, in_foreground=in_foreground)
            relay.send = lambda *received: lease._loop.soon(partial(child.signal, *received))
            try:
                status = lease._loop.call(child.run)
            except OSError as error:
                failure = FailedPrecondition(f"cannot run {arguments[0]}: {error.strerror}")
                print_failure(failure, as_json=wants_json())
                status = NOT_FOUND if isinstance(error, FileNotFoundError) else CANNOT_RUN
        relay.note_status(status)
    click.get_current_context().exit(status)
