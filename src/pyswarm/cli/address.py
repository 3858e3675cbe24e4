"""Finds the swarm that a command acts on, and connects to it.

The address is the last ``--on`` of the command line, else ``$PYSWARM_ON``, else
``$PYSWARM_CONTROL``, else the swarm of the task with grants that runs the command, else the default
state directory. A state directory stands for the control socket of its daemon. The secret for
``pyswarm://`` comes from a file or from the environment, never from an argument, which other users
of the host could read.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from pyswarm._api.daemon.paths import CONTROL as SOCKET, LOCK, api_socket, control_socket
from pyswarm._io.host.paths import is_socket
from pyswarm._io.host.platforms import require_unix
from pyswarm._io.net.addresses import is_swarm_url
from pyswarm.cli.output import logs_as_warnings
from pyswarm.cli.waiting import WaitNotices, lacks_leader
from pyswarm.errors import InvalidArgument, SwarmError, Unavailable

if TYPE_CHECKING:
    from pyswarm._io.docker_client.addresses import EngineAddress
    from pyswarm.blocking import Cluster, Daemon

TYPED_ADDRESS = "pyswarm.on"
"""The key in ``Context.meta`` of the last ``--on`` so far."""

ADDRESS = "pyswarm.address"
"""The key in ``Context.meta`` of the address that the command acts on."""

SECRET_FILE = "pyswarm.secret-file"
"""The key in ``Context.meta`` of the last ``--secret-file`` so far."""

SECRET_FILE_BYTES_MAX = 64 * 1024

OWN_SWARM = "this task's swarm"
"""Stands for the address in a task with grants, which needs none."""

HELP = (
    "The swarm: a daemon's state directory or control socket, replicas (pyswarm://), an engine "
    "(unix://, tcp://, ssh://), a docker context, or `docker` (default: $PYSWARM_ON, then a "
    "task's own swarm, then ~/.local/state/pyswarm)."
)


def default_state_dir() -> Path:
    """Return ``$XDG_STATE_HOME/pyswarm``. The XDG specification ignores a relative value."""
    base = os.environ.get("XDG_STATE_HOME", "")
    return (Path(base) if os.path.isabs(base) else Path.home() / ".local" / "state") / "pyswarm"


def _remember(key: str, ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    if value is not None:
        ctx.meta[key] = value


def _choose_address(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    typed: str | None = ctx.meta.get(TYPED_ADDRESS) if value is None else value
    address = typed or os.environ.get("PYSWARM_ON") or os.environ.get("PYSWARM_CONTROL")
    if not address and typed is not None:  # an unset shell variable must not select another swarm
        raise click.BadParameter("the address is empty")
    ctx.meta[ADDRESS] = address or (
        OWN_SWARM if _is_task_with_grants() else str(default_state_dir())
    )


def chosen_address() -> str:
    """Return the address that the running command acts on."""
    return str(click.get_current_context().meta[ADDRESS])


def _is_task_with_grants() -> bool:
    if "PYSWARM_SECRETS_DIR" not in os.environ:
        return False
    from pyswarm._io.host.task_identity import FILE_NAME

    return os.path.exists(os.path.join(os.environ["PYSWARM_SECRETS_DIR"], FILE_NAME))


def _address_options(*names: str, **settings: Any) -> Callable[[Any], Any]:
    address = click.option(*names, metavar="ADDRESS", help=HELP, expose_value=False, **settings)
    secret_file = click.option(
        "--secret-file",
        metavar="FILE",
        callback=partial(_remember, SECRET_FILE),
        expose_value=False,
        help="The file with the secret for pyswarm:// (default: the value of $PYSWARM_SECRET).",
    )
    return lambda command: address(secret_file(command))


ON = _address_options("--on", callback=partial(_remember, TYPED_ADDRESS))
"""The options of a group, which apply to its commands."""

CONTROL = _address_options("--on", callback=_choose_address)
"""The options of a command, which choose the address for :func:`connected`."""

STALE = click.option(
    "--stale",
    is_flag=True,
    help="Use this manager's last known state, which needs no leader and may be outdated.",
)


def _is_state_dir(address: str) -> bool:
    """Return whether an address names a state directory, which may not exist yet."""
    if address == "docker" or "://" in address:
        return False
    if not os.path.dirname(
        address
    ):  # an unrelated directory must not hide a docker context of its name
        return any(os.path.exists(os.path.join(address, name)) for name in (LOCK, SOCKET))
    return os.path.isdir(address) or address == str(default_state_dir())


def _socket_of(state_dir: str) -> Path:
    """Return the control socket of a state directory. Raises ``Unavailable`` if there is none."""
    require_unix("reaching a daemon through its state directory")
    path = control_socket(Path(state_dir))
    if not is_socket(path):
        is_default = state_dir == str(default_state_dir())
        start = "pyswarm daemon" + ("" if is_default else f" --state-dir {shlex.quote(state_dir)}")
        remedy = f"run `{start}` in another terminal"
        if is_default and "PYSWARM_TASK_ID" in os.environ and not _is_task_with_grants():
            remedy = "give this task's service grants, so that it can reach its own swarm"
        raise Unavailable(
            f"no daemon listens at {path}",
            hint=f"{remedy}, or choose a swarm with --on (`--on docker` for Docker's)",
        )
    return path


def _secret_for(address: str) -> list[str] | None:
    """Return the secrets for a ``pyswarm://`` address, one per line; None for any other address."""
    ctx = click.get_current_context(silent=True)
    path: str | None = None if ctx is None else ctx.meta.get(SECRET_FILE)
    if not is_swarm_url(address):
        if path is not None:
            raise click.UsageError("--secret-file is only for a pyswarm:// address")
        return None
    return read_secrets(path, "a pyswarm:// address", "the secret of Cluster.form")


def read_secrets(path: str | None, needed_by: str, which: str) -> list[str]:
    """Return the lines of the ``--secret-file`` at ``path``, or else of ``$PYSWARM_SECRET``."""
    from pyswarm._base.document.reader import decode
    from pyswarm._io.net.shared_secret import SECRET_CHARACTERS_MIN

    if path is None:
        text = os.environ.get("PYSWARM_SECRET", "")
    else:
        try:
            with open(path, "rb") as file:
                text = decode(file.read(SECRET_FILE_BYTES_MAX), path)
        except OSError as problem:  # the path is not shown, in case it is the secret itself
            raise InvalidArgument(f"cannot read the --secret-file: {problem.strerror}") from None
    for number, line in enumerate(text.splitlines(), 1) if path is not None else ():
        if 0 < (length := len(line.strip())) < SECRET_CHARACTERS_MIN:
            raise InvalidArgument(
                f"{path}:{number}: the secret has {length} characters, but needs at least "
                f"{SECRET_CHARACTERS_MIN}",
                hint="each line of a --secret-file is one secret, and it cannot have comments",
            )
    if secrets := [line for line in text.splitlines() if line.strip()]:
        return secrets
    raise InvalidArgument(
        f"{needed_by} needs a secret" + ("" if path is None else f", but {path} is empty"),
        hint=f"put {which} in $PYSWARM_SECRET, or in a file for --secret-file",
    )


def _daemon_address() -> str:
    """Return the address for a command that acts on one daemon, which no grant allows."""
    address = chosen_address()
    if is_swarm_url(address):
        raise click.UsageError(
            "this command acts on one daemon, so it needs a state directory or a socket, not "
            "pyswarm://"
        )
    return str(default_state_dir()) if address == OWN_SWARM else address


@contextmanager
def connected(address: str | None = None, *, write: bool = False) -> Iterator[Cluster]:
    """Connect to the command's swarm, or the one at ``address``, for the duration of the block."""
    from pyswarm.blocking import Cluster

    address = chosen_address() if address is None else address
    url: Path | str | None = None
    if address != OWN_SWARM:
        url = _socket_of(address) if _is_state_dir(address) else address
    secret = _secret_for(address)
    with ExitStack() as stack:
        stack.enter_context(logs_as_warnings())
        notices = stack.enter_context(WaitNotices(f"an answer from {address}").running())
        try:
            cluster = stack.enter_context(Cluster.connect(url, write=write, secret=secret))
        except InvalidArgument as error:
            # Such an address was interpreted as the name of a docker context.
            if "/" not in address and address not in ("docker", OWN_SWARM):
                error.hint = f"{address} is not a daemon's state directory either; check --on"
            raise
        notices.cluster = cluster
        try:
            yield cluster
        except Unavailable as error:
            _suggest_stale(cluster, error)
            raise


def _suggest_stale(cluster: Cluster, error: Unavailable) -> None:
    """Point to ``--stale``, if the command has that option and the swarm has no leader."""
    ctx = click.get_current_context(silent=True)
    with suppress(SwarmError):
        if ctx is not None and ctx.params.get("stale") is False and lacks_leader(cluster.status()):
            advice = "add --stale to use this manager's last known state"
            error.hint = "; ".join(filter(None, (error.hint, advice)))


def chosen_engine() -> EngineAddress:
    """Return the Engine API of the command's daemon or engine."""
    from pyswarm._io.docker_client.addresses import find_engine

    address = _daemon_address()
    if _is_state_dir(address):
        return find_engine(f"unix://{api_socket(_socket_of(address).absolute())}")
    daemon_api_socket = api_socket(Path(address.removeprefix("unix://") or ".").absolute())
    return find_engine(f"unix://{daemon_api_socket}" if is_socket(daemon_api_socket) else address)


@contextmanager
def connected_daemon() -> Iterator[Daemon]:
    """Connect to the command's daemon, which need not be in a swarm."""
    from pyswarm.blocking import Daemon

    address = _daemon_address()
    if address == "docker":
        raise click.UsageError("this command manages a pyswarm daemon, not a Docker engine")
    is_missing_socket = address.endswith(".sock") and not os.path.exists(address)
    names_socket = "://" in address or is_socket(Path(address)) or is_missing_socket
    url = address if names_socket else _socket_of(address)
    with ExitStack() as stack:
        stack.enter_context(WaitNotices(f"an answer from {address}").running())
        try:
            daemon = stack.enter_context(Daemon.connect(url))
        except Unavailable as error:
            error.hint = error.hint or "this command needs a state directory or a control socket"
            raise
        yield daemon
