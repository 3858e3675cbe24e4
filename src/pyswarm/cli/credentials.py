"""``pyswarm credential``: creates, lists and removes credentials with limited rights."""

from __future__ import annotations

from typing import Any

import click

from pyswarm.cli.address import ON, connected
from pyswarm.cli.completion import names_of
from pyswarm.cli.options import CONNECTING, READING, AliasGroup
from pyswarm.cli.output import print_result, print_rows
from pyswarm.cli.payloads import created
from pyswarm.model import Grants


@click.group(cls=AliasGroup)
@ON
def credential() -> None:
    """Manage credentials with limited rights, for clients of pyswarm://."""


@credential.command()
@click.argument("name")
@click.option("--read", multiple=True, metavar="KIND[:NAME]", help="Objects to read (repeatable).")
@click.option(
    "--write", multiple=True, metavar="KIND[:NAME]", help="Objects to read and write (repeatable)."
)
@click.option("--lock", "locks", multiple=True, metavar="NAME", help="Locks to take (repeatable).")
@click.option(
    "--monitor", is_flag=True, help="Read status, health, events, logs, nodes, services and tasks."
)
@CONNECTING
def create(name: str, **rights: Any) -> None:
    """Create a credential, and print its secret, which cannot be shown again.

    A NAME of objects or locks that ends with * is a prefix.
    """
    grants = Grants(**rights)
    if grants == Grants():
        raise click.UsageError("give at least one of --read, --write, --lock and --monitor")
    with connected(write=True) as cluster:
        secret = cluster.credentials.create(name, grants)
    print_result({"name": name, "secret": secret}, secret)


@credential.command()
@READING
def ls(stale: bool) -> None:
    """List the credentials with their grants."""
    with connected() as cluster:
        listed = cluster.credentials.list(stale=stale)
    rows = [{**one.to_dict(), "grants": str(one.grants)} for one in listed]
    print_rows(rows, "name", "grants", created)


@credential.command()
@click.argument("name", shell_complete=names_of("credentials"))
@CONNECTING
def rm(name: str) -> None:
    """Remove a credential. Its connections end, and its locks pass on when their TTL ends."""
    with connected(write=True) as cluster:
        cluster.credentials.remove(name)
    print_result({"removed": name}, name)
