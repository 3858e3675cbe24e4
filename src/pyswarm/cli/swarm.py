"""``pyswarm swarm``: a daemon's membership, and the swarm's settings, tokens and keys."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from pyswarm.cli.address import ON, connected, connected_daemon
from pyswarm.cli.options import CONNECTING, WAITING, ListingGroup, Waiting, with_options
from pyswarm.cli.output import print_line, print_result, print_warning, wants_json
from pyswarm.cli.waiting import waiting_for
from pyswarm.errors import AlreadyExists, DeadlineExceeded, FailedPrecondition, InvalidArgument
from pyswarm.model.strings import abridged

if TYPE_CHECKING:
    from pyswarm.blocking import Cluster, Rotation

PROGRESS_S = 1.0  # the interval between two reports on a rotation

NODE_OPTIONS = with_options(
    click.option(
        "--advertise-addr",
        metavar="ADDRESS",
        help="The IP address or interface, with an optional port, at which other nodes reach this "
        "one.",
    ),
    click.option(
        "--listen-addr",
        metavar="ADDRESS",
        help="The address to listen at (default: 0.0.0.0:2377, or the advertised address if that "
        "has another port). Port 0 chooses a free port.",
    ),
    click.option(
        "--data-path-addr", metavar="ADDRESS", help="The address for traffic between tasks."
    ),
    click.option(
        "--availability",
        type=click.Choice(["active", "pause", "drain"]),
        help="Whether the node takes tasks (default: active).",
    ),
)
ROTATE = click.option("--rotate", is_flag=True, help="Replace it with a new one first.")
QUIET = click.option("-q", "--quiet", is_flag=True, help="Print only the token or key.")


@click.group(cls=ListingGroup)
@ON
def swarm() -> None:
    """Create, join, leave, unlock, recover or configure a swarm.

    These commands act on a running `pyswarm daemon`, except for `recover`.
    """


def _without_unset(options: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if value not in (None, ())}


@contextmanager
def _address_hints() -> Iterator[None]:
    """Name the option that solves a problem with the node's addresses."""
    from pyswarm.errors import AlreadyInSwarm

    try:
        yield
    except AlreadyInSwarm as error:
        error.hint = "for another daemon on this host, add --on with its state directory"
        raise
    except AlreadyExists as error:
        error.hint = error.hint or (
            "each node on a host needs its own port: add --listen-addr 127.0.0.1:0 for a free one"
        )
        raise
    except InvalidArgument as error:
        if error.details.get("missing") == "advertise_addr":
            error.hint = "add --advertise-addr ADDRESS; 127.0.0.1 will do for a swarm on one host"
        raise


def _join_instructions(cluster: Cluster, role: str, token: str) -> list[str]:
    status = cluster.status()
    address = next(
        (manager.addr for manager in status.managers if manager.node_id == status.node_id),
        status.addr,
    )
    return [
        f"To add a {role} to this swarm, start `pyswarm daemon` on its host, and run there:",
        "",
        f"    pyswarm swarm join --token {token} {address}",
        "",
        "For another node on this host, see `pyswarm swarm join --help`.",
    ]


def _unlock_instructions(key: str) -> list[str]:
    return [
        "After a manager restarts, run `pyswarm swarm unlock` and enter this key:",
        "",
        f"    {key}",
        "",
        "Keep it in a password manager: a manager cannot restart without it.",
    ]


@swarm.command()
@NODE_OPTIONS
@click.option("--autolock", is_flag=True, help="Require an unlock key to restart a manager.")
@click.option("--data-path-port", type=int, metavar="PORT", help="The UDP port of overlay traffic.")
@click.option(
    "--default-addr-pool",
    "default_addr_pools",
    multiple=True,
    metavar="CIDR",
    help="A pool for the subnets of networks (repeatable; default: 10.0.0.0/8).",
)
@click.option(
    "--default-addr-pool-mask-length",
    "subnet_size",
    type=int,
    metavar="BITS",
    help="The prefix length of those subnets (default: 24).",
)
@click.option(
    "--force-new-cluster",
    is_flag=True,
    help="Recover from a lost quorum or an expired root, with this node as the only manager.",
)
@CONNECTING
def init(**options: Any) -> None:
    """Create a swarm, with this daemon as its first manager."""
    with connected_daemon() as daemon, _address_hints():
        node_id = daemon.init(**_without_unset(options))
        cluster = daemon.cluster
        token, key = cluster.join_token("worker"), cluster.unlock_key()
        print_result(
            {"node_id": node_id, "addr": cluster.addr, "token": token, "unlock_key": key},
            f"Swarm initialized: this node ({cluster.node.name}) is now a manager.",
            "",
            *_join_instructions(cluster, "worker", token),
            *(["", *_unlock_instructions(key)] if key else []),
        )


@swarm.command()
@click.argument("managers", metavar="HOST:PORT...", nargs=-1, required=True)
@click.option("--token", required=True, help="The token from `pyswarm swarm join-token`.")
@NODE_OPTIONS
@CONNECTING
def join(managers: tuple[str, ...], token: str, **options: Any) -> None:
    """Join a swarm; the token decides whether as a worker or a manager.

    Several nodes on one host each need their own state directory, name and port:

    \b
      pyswarm daemon --state-dir n2 --hostname n2    # keeps running
      pyswarm swarm join --on n2 --listen-addr 127.0.0.1:0 \\
          --token TOKEN 127.0.0.1:2377
    """
    with connected_daemon() as daemon, _address_hints():
        waiting_for(f"a manager at {', '.join(managers)} to admit this node")
        daemon.join(managers, token, **_without_unset(options))
        state = daemon.state()
    role = "manager" if state.control_available else "worker"
    print_result({"node_id": state.node_id, "role": role}, f"This node joined a swarm as a {role}.")


@swarm.command("join-token")
@click.argument("role", type=click.Choice(["worker", "manager"]))
@ROTATE
@QUIET
@CONNECTING
def join_token(role: str, rotate: bool, quiet: bool) -> None:
    """Print the command with which a node joins this swarm."""
    with connected(write=rotate) as cluster:
        token = cluster.rotate_join_token(role) if rotate else cluster.join_token(role)
        lines = [token] if quiet else _join_instructions(cluster, role, token)
        print_result({"role": role, "token": token, "addr": cluster.addr}, *lines)


@swarm.command()
@click.option("-f", "--force", is_flag=True, help="Leave even if this node is a manager.")
@CONNECTING
def leave(force: bool) -> None:
    """Leave the swarm, and delete this node's state."""
    with connected_daemon() as daemon:
        waiting_for("this node's tasks to stop")
        daemon.leave(force=force)
    print_result({"left": True}, "This node left the swarm.")


@swarm.command()
@CONNECTING
def unlock() -> None:
    """Unlock a restarted manager.

    The key is read from the terminal, or from standard input.
    """
    with connected_daemon() as daemon:
        if daemon.state().state != "locked":
            key = ""  # the daemon says why it cannot be unlocked
        elif sys.stdin.isatty():
            waiting_for("")
            key = click.prompt("Please enter unlock key", hide_input=True, err=True)
        else:
            waiting_for("the unlock key on standard input")
            key = sys.stdin.buffer.readline().decode("utf-8-sig", "replace")
        waiting_for("the manager to open its state")
        daemon.unlock(key.strip())
    print_result({"unlocked": True}, "This manager is unlocked.")


@swarm.command()
@click.option("--dry-run", is_flag=True, help="Only show the survivor, and what may be lost.")
@CONNECTING
def recover(dry_run: bool) -> None:
    """End a lost quorum among the replicas of an application.

    The running replica with the most recent state becomes the only voter, and the others join it.
    Use it with `--on pyswarm://…`, and only if the missing replicas will not return.
    """
    with connected(write=not dry_run) as cluster:
        waiting_for("the replicas", needs_leader=False)
        recovery = cluster.recover(dry_run=dry_run)
    current_at = datetime.fromtimestamp(recovery.current_at, UTC)
    verb = "Would recover" if dry_run else "Recovered"
    print_result(
        recovery.to_dict(),
        f"{verb} from {recovery.survivor} ({recovery.addr}) at version {recovery.version}.",
        f"Joining it: {', '.join(recovery.followers) or 'no other running replica'}",
        f"Missing: {', '.join(recovery.missing) or 'none'}",
        f"Writes after {current_at.isoformat(timespec='seconds')} may be lost.",
    )
    if recovery.backup_warning:
        print_warning(recovery.backup_warning)


@swarm.command("unlock-key")
@ROTATE
@QUIET
@CONNECTING
def unlock_key(rotate: bool, quiet: bool) -> None:
    """Print the key that unlocks a restarted manager."""
    with connected(write=rotate) as cluster:
        key = cluster.rotate_unlock_key() if rotate else cluster.unlock_key()
    if not key:
        raise FailedPrecondition("the swarm has no unlock key, because autolock is off")
    print_result({"unlock_key": key}, *([key] if quiet else _unlock_instructions(key)))


def _duration(ctx: click.Context, param: click.Parameter, value: str | None) -> float | None:
    from pyswarm.model import parse_duration

    return None if value is None else parse_duration(value)


def _heartbeat(ctx: click.Context, param: click.Parameter, value: str | None) -> float | None:
    from pyswarm.model.rules.validate import check_heartbeat_period

    period = _duration(ctx, param, value)
    try:
        check_heartbeat_period(period or 0)
    except InvalidArgument as error:
        raise click.BadParameter("; ".join(filter(None, (error.message, error.hint)))) from None
    return period


CERT_EXPIRY = click.option(
    "--cert-expiry",
    "node_cert_expiry",
    metavar="DURATION",
    callback=_duration,
    help="How long node certificates are valid, such as 2160h.",
)


@swarm.command()
@click.option(
    "--autolock",
    type=bool,
    is_flag=False,
    flag_value=True,
    metavar="BOOL",
    help="Whether a manager needs an unlock key to restart: true or false.",
)
@CERT_EXPIRY
@click.option(
    "--dispatcher-heartbeat",
    "heartbeat_period",
    metavar="DURATION",
    callback=_heartbeat,
    help="The time between a node's heartbeats, from 10ms to 24h. 0s selects the default of 5s.",
)
@click.option(
    "--max-snapshots",
    "keep_old_snapshots",
    type=int,
    metavar="N",
    help="The number of older snapshots to keep.",
)
@click.option(
    "--snapshot-interval", type=int, metavar="N", help="The log entries between two snapshots."
)
@click.option(
    "--state-quota",
    metavar="SIZE",
    help="The largest size of the swarm's state, such as 1GiB.",
)
@click.option(
    "--task-history-limit",
    "task_history_retention_limit",
    type=int,
    metavar="N",
    help="The number of tasks to keep for each slot. A negative number keeps all.",
)
@CONNECTING
def update(**options: Any) -> None:
    """Change the swarm's settings."""
    settings = _without_unset(options)
    if not settings:
        raise click.UsageError("nothing would change: give an option such as --autolock=true")
    with connected(write=True) as cluster:
        cluster.update(**settings)
        key = cluster.unlock_key() if settings.get("autolock") else ""
    instructions = ["", *_unlock_instructions(key)] if key else []
    print_result({"updated": True, "unlock_key": key}, "Swarm updated.", *instructions)


PEM_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
CROSS_SIGNED = click.option(
    "--cross-signed", type=PEM_FILE, help="--ca-cert as signed by the current external CA."
)


@swarm.command()
@click.option(
    "--rotate", is_flag=True, help="Replace the root certificate, and all node certificates."
)
@click.option(
    "--ca-cert", type=PEM_FILE, help="The new root certificate (default: a generated one)."
)
@click.option("--ca-key", type=PEM_FILE, help="The key of --ca-cert.")
@CROSS_SIGNED
@CERT_EXPIRY
@WAITING
@CONNECTING
def ca(
    rotate: bool,
    ca_cert: Path | None,
    ca_key: Path | None,
    cross_signed: Path | None,
    node_cert_expiry: float | None,
    waiting: Waiting,
) -> None:
    """Print the swarm's root certificate, or rotate it.

    A rotation ends when every node has a new certificate. It also replaces the join tokens.
    """
    has_options = ca_cert or ca_key or cross_signed or node_cert_expiry is not None
    if not rotate and (has_options or waiting.detach or waiting.timeout):
        raise click.UsageError("these options apply to a rotation, so they need --rotate")
    with connected(write=rotate) as cluster:
        if rotate:
            files = ca_cert, ca_key, cross_signed
            cert, key, signed = (path.read_bytes() if path else None for path in files)
            rotation = cluster.rotate_ca(cert=cert, key=key, cross_signed=signed)
            if node_cert_expiry is not None:
                cluster.update(node_cert_expiry=node_cert_expiry)
            if not waiting.detach:
                waiting_for("" if waiting.quiet else "all nodes to renew their certificates")
                rotation.wait(timeout=waiting.timeout)
            root = rotation.progress().cert.decode()
        else:
            root = cluster.swarm().root_ca.cert.decode()
    print_result({"certificate": root}, *root.splitlines())


@swarm.command("rotate-keys")
@click.option(
    "--ca-cert", type=PEM_FILE, help="The new root certificate (default: a generated one)."
)
@click.option("--ca-key", type=PEM_FILE, help="The key of --ca-cert.")
@CROSS_SIGNED
@WAITING
@CONNECTING
def rotate_keys(
    ca_cert: Path | None, ca_key: Path | None, cross_signed: Path | None, waiting: Waiting
) -> None:
    """Replace the swarm's keys, as after a compromise.

    This replaces the root CA, both join tokens, the managers' data keys, the key that seals
    secrets, and the keys of the continuous backup and of networks. It ends when no node trusts the
    old root, so remove the nodes that will not come back.
    """
    files = ca_cert, ca_key, cross_signed
    cert, key, signed = (path.read_bytes() if path else None for path in files)
    with connected(write=True) as cluster:
        rotation = cluster.rotate_keys(wait=False, cert=cert, key=key, cross_signed=signed)
        if not waiting.detach:
            waiting_for("")
            _follow_rotation(cluster, rotation, waiting)
    message = "The rotation has begun." if waiting.detach else "The keys were replaced."
    print_result({"done": not waiting.detach, "certificate": rotation.cert.decode()}, message)


def _follow_rotation(cluster: Cluster, rotation: Rotation, waiting: Waiting) -> None:
    """Wait for a rotation, and report on standard error which nodes it waits for."""
    timeout, is_silent = waiting.timeout, waiting.quiet or wants_json()
    deadline, shown = time.monotonic() + (math.inf if timeout is None else timeout), ""
    while not (progress := rotation.progress()).is_done:
        names = {node.id: node.hostname for node in cluster.nodes.list()}
        awaited = [names.get(id) or id for id in progress.waiting]
        line = (
            f"{progress.renewed} of {progress.total} nodes have new certificates; waiting for "
            f"{abridged(awaited) or 'the leader'}"
        )
        if time.monotonic() >= deadline:
            raise DeadlineExceeded(
                f"the rotation did not end within {timeout:g} s: {line}",
                hint="the rotation continues; start the nodes that are down, or remove them",
            )
        if line != shown and not is_silent:
            print_line(f"{line}.", err=True)
        shown = line
        with suppress(DeadlineExceeded):
            rotation.wait(timeout=PROGRESS_S)
