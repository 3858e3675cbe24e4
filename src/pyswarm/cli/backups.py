"""``pyswarm backups`` and ``pyswarm restore``."""

from __future__ import annotations

import os
import shlex
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING

import click

from pyswarm.cli.address import read_secrets
from pyswarm.cli.output import JSON, print_line, print_result, print_warning
from pyswarm.errors import InvalidArgument

if TYPE_CHECKING:
    from pyswarm._core.backups.policy import BackupPolicy
    from pyswarm.secretstore import UnlockKey

SECRET_FILE = click.option(
    "--secret-file",
    metavar="FILE",
    help="The file with the backup's secret (default: the value of $PYSWARM_SECRET).",
)
UNLOCK_KEY = click.option(
    "--unlock-key", help="The swarm's unlock key; `-` asks for it.", metavar="KEY"
)


def backup_secrets(path: str | None) -> list[str]:
    """Return the secrets of a continuous backup."""
    return read_secrets(path, "a continuous backup", "the backup's secret")


def _with_new_secret(location: str) -> BackupPolicy:
    from pyswarm._core.backups.policy import BackupPolicy

    if not (secret := os.environ.get("PYSWARM_NEW_SECRET", "").strip()):
        raise InvalidArgument(
            "a clone needs a secret of its own", hint="put a new one in $PYSWARM_NEW_SECRET"
        )
    return BackupPolicy(location, secret=secret)


def _unlock_key(text: str | None) -> UnlockKey | None:
    from pyswarm.secretstore import UnlockKey

    if text == "-":
        text = click.prompt("Please enter unlock key", hide_input=True, err=True)
    return UnlockKey.parse(text) if text else None


def _time(ctx: click.Context, param: click.Parameter, text: str | None) -> datetime | None:
    try:
        return None if text is None else datetime.fromisoformat(text.strip()).astimezone()
    except ValueError, OverflowError:
        raise click.BadParameter(f"{text!r}: expected a time like 2027-01-05T09:30:00Z") from None


@click.command()
@click.argument("location")
@click.option("--verify", is_flag=True, help="Read all of it, and rebuild every state.")
@SECRET_FILE
@UNLOCK_KEY
@JSON
def backups(location: str, verify: bool, secret_file: str | None, unlock_key: str | None) -> None:
    """Show the times that can be restored from a continuous backup.

    LOCATION is a URL such as s3://company/app, or a directory. The endpoint and the credentials
    come from the provider's usual environment variables.
    """
    import attrs
    import trio

    from pyswarm._api.sdk.backends.local.restoring import summarize
    from pyswarm.cli.backup_progress import printed_progress

    secrets, key = backup_secrets(secret_file), _unlock_key(unlock_key)
    with printed_progress() as progress:
        job = partial(summarize, verify=verify, progress=progress)
        found = trio.run(job, location, secrets, key)
    earliest, latest = found.earliest.isoformat(), found.latest.isoformat()
    state = "stopped cleanly" if found.is_closed else "running, or not stopped cleanly"
    lines = [
        f"Swarm:     {found.swarm_id} ({state})",
        f"Earliest:  {earliest}",
        f"Latest:    {latest} (version {found.version})",
    ]
    before_move = found.before_move and found.before_move.isoformat()
    if before_move:
        lines.append(f"Upgraded:  the previous storage format was used until {before_move}")
    if found.is_locked:
        lines.append("Autolock:  a restore needs the unlock key")
    if found.unchecked is not None:
        lines.append(f"Verified:  {found.records - found.unchecked} of {found.records} records")
    if found.unchecked:
        lines.append(f"The other {found.unchecked} records need an earlier unlock key.")
    times = {"earliest": earliest, "latest": latest, "before_move": before_move}
    print_result(attrs.asdict(found) | times, *lines)


@click.command()
@click.argument("source")
@click.argument("target")
@click.option(
    "--at",
    metavar="TIME",
    callback=_time,
    help="Restore the state of this time, such as 2027-01-05T09:30:00Z (default zone: local).",
)
@SECRET_FILE
@click.option(
    "--unlock-key",
    "unlock_keys",
    metavar="KEY",
    multiple=True,
    help="The swarm's unlock key; `-` asks for it. Repeat it if the key has changed since TIME.",
)
@click.option(
    "--advertise-addr",
    help="The address at which other nodes reach this one (default: unchanged, or a free loopback "
    "port for a clone).",
)
@click.option(
    "--clone",
    is_flag=True,
    help="Make a swarm of its own, with new keys. A URL gets the secret in $PYSWARM_NEW_SECRET.",
)
def restore(
    source: str,
    target: str,
    at: datetime | None,
    secret_file: str | None,
    unlock_keys: tuple[str, ...],
    advertise_addr: str | None,
    clone: bool,
) -> None:
    """Restore the backup SOURCE into a new state directory or backup URL.

    SOURCE is a directory from `pyswarm backup`, or the location of a continuous backup. A directory
    as TARGET becomes a swarm with a single manager. All objects, tokens and secrets are kept;
    workers find the manager at the address they know. The swarm's other managers must not be
    started again. From a URL as TARGET, replicas without state restore themselves.
    """
    import trio

    from pyswarm._api.sdk.backends.local.restoring import is_continuous, is_location, restore_any
    from pyswarm.cli.backup_progress import printed_progress

    if not is_location(source):
        ctx = click.get_current_context()
        click.Path(exists=True, file_okay=False).convert(source, ctx.command.params[0], ctx)
    needs_secret = is_continuous(source) or (is_location(target) and not clone)
    secrets = backup_secrets(secret_file) if needs_secret else None
    keys = [key for text in unlock_keys if (key := _unlock_key(text)) is not None]
    place = _with_new_secret(target) if clone and is_location(target) else target
    with printed_progress() as progress:
        job = partial(restore_any, clone=clone, progress=progress)
        done = trio.run(job, source, place, secrets, at, keys, advertise_addr)
    print_warning(*filter(None, (done.warning, done.revived)))
    if done.time is not None:
        print_line(f"Restored the state of {done.time.isoformat()}.")
    if clone:
        print_line("The clone has new keys and autolock off, but the application's secrets.")
    if is_location(target):
        print_line(f"{target}: a new backup; replicas without state start from it as backup=")
        if not clone:
            print_line("It lacks all later writes. Give a running swarm an empty location instead.")
        return
    if clone and not advertise_addr:
        print_line("Other hosts can join it only if you give it an --advertise-addr.")
    print_line(f"{target}: manager {done.node_id} of a new cluster; start it with Cluster.open")
    print_line(f"or with `pyswarm daemon --state-dir {shlex.quote(target)}`")
