"""The CLI commands. Each parses its arguments, makes one call, and prints the result.

Each command imports what it needs when it runs, so that ``pyswarm --help`` stays quick. Exit codes:
0 done, 1 failure (a violated invariant, a rejected request), 2 wrong usage.
"""

from __future__ import annotations

import gc
import logging
import shlex
import signal
import time
from collections import UserDict
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar

import click

from pyswarm import __version__
from pyswarm._io.host.paths import is_dir, is_socket
from pyswarm._io.host.platforms import require_unix
from pyswarm._io.net.addresses import is_swarm_url
from pyswarm.cli.address import ON, STALE, TYPED_ADDRESS, connected, default_state_dir
from pyswarm.cli.backups import SECRET_FILE
from pyswarm.cli.leads import raise_lead
from pyswarm.cli.names import HAS_FAILED
from pyswarm.cli.options import AliasGroup
from pyswarm.cli.output import (
    AS_JSON,
    JSON,
    print_failure,
    print_json,
    print_report,
    print_result,
    wants_json,
)
from pyswarm.cli.waiting import waiting_for
from pyswarm.errors import FailedPrecondition, InvalidArgument, SwarmError, Unavailable
from pyswarm.model.strings import printable

if TYPE_CHECKING:
    from pyswarm._runtime.backups.backup import Backup

EXIT_REFUSED = 1
FILE = click.Path(dir_okay=False, path_type=Path)
MODULES = {
    "pyswarm.cli.backups": "backups restore",
    "pyswarm.cli.completion": "completion",
    "pyswarm.cli.containers": "container exec inspect volume",
    "pyswarm.cli.credentials": "credential",
    "pyswarm.cli.events": "events",
    "pyswarm.cli.locks": "lock",
    "pyswarm.cli.networks": "network",
    "pyswarm.cli.nodes": "node",
    "pyswarm.cli.objects": "object objects",
    "pyswarm.cli.payloads": "config secret",
    "pyswarm.cli.queries": "check explain export rebalance whatif",
    "pyswarm.cli.services": "run service",
    "pyswarm.cli.simulation": "simulate",
    "pyswarm.cli.stack_commands": "stack",
    "pyswarm.cli.stats": "stats",
    "pyswarm.cli.status": "logs ls ps status",
    "pyswarm.cli.swarm": "swarm",
}
"""The commands that each module defines."""


class LazyCommands(UserDict[str, Any]):
    """Commands by name. The name of a module stands for its command, until that is needed."""

    def __getitem__(self, name: str) -> Any:
        if isinstance(module := self.data[name], str):
            values = vars(import_module(module)).values()
            commands = (one for one in values if isinstance(one, click.Command))
            self.data[name] = next(one for one in commands if one.name == name)
        return self.data[name]


class SwarmGroup(AliasGroup):
    """A group whose commands report an error as one sentence and its hint, or as JSON."""

    aliases: ClassVar[Mapping[str, str]] = {"info": "status"}
    sections: ClassVar[Mapping[str, str]] = {
        "Run a swarm": "daemon swarm node credential",
        "Run work": "service stack run secret config network volume rebalance",
        "Observe and debug": "status ls ps logs stats events explain exec inspect check",
        "Coordinate applications": "object objects lock",
        "Back up and restore": "backup backups restore export",
        "Plan and test": "whatif plan simulate demo",
    }

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        # A usage error can arise before the option is parsed; parsing it corrects this guess.
        ctx.meta[AS_JSON] = "--json" in args
        with _reporting_errors(ctx):
            return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        with _reporting_errors(ctx):
            try:
                result = super().invoke(ctx)
            except click.NoSuchOption as error:
                raise_lead(error.ctx or ctx, error.option_name)
                raise
        if ctx.meta.get(HAS_FAILED):
            ctx.exit(EXIT_REFUSED)
        return result


@contextmanager
def _reporting_errors(ctx: click.Context) -> Iterator[None]:
    try:
        yield
    except BrokenPipeError:
        raise  # click ends the command quietly
    except (SwarmError, OSError) as error:
        failure = error if isinstance(error, SwarmError) else FailedPrecondition(str(error))
        print_failure(failure, as_json=ctx.meta[AS_JSON])
        ctx.exit(EXIT_REFUSED)
    except click.ClickException as error:
        if ctx.meta[AS_JSON]:
            print_failure(InvalidArgument(error.format_message()), as_json=True)
            ctx.exit(error.exit_code)
        is_help = isinstance(error, click.exceptions.NoArgsIsHelpError)
        if is_help or printable(error.message) == error.message:
            raise
        raise click.UsageError(printable(error.format_message())) from None


@click.group(
    cls=SwarmGroup,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
    commands=LazyCommands(
        {name: module for module, names in MODULES.items() for name in names.split()}
    ),
    epilog="Every command has --help. For shell completion of commands and names, see "
    "`pyswarm completion --help`.",
)
@click.version_option(package_name="pyswarm-orchestrator")
@ON
def pyswarm() -> None:
    """Run and operate a swarm with pyswarm, Docker Swarm mode as a Python library.

    \b
    To get started (Docker is not needed):
      pyswarm daemon                  # a node; keep it running in another terminal
      pyswarm swarm init --advertise-addr 127.0.0.1
      pyswarm service create --name web --replicas 3 host sleep 3600
      pyswarm status
    """


@pyswarm.command()
@JSON
def version() -> None:
    """Show the version of this command."""
    print_result({"version": __version__}, f"pyswarm, version {__version__}")


@pyswarm.command("help")
@click.argument("names", metavar="[COMMAND]...", nargs=-1)
def show_help(names: tuple[str, ...]) -> None:
    """Show the help of a command."""
    ctx = click.get_current_context().find_root()
    for name in names:
        group = ctx.command
        command = group.get_command(ctx, name) if isinstance(group, click.Group) else None
        if command is None:
            raise click.UsageError(f"No such command {name!r}.", ctx)
        ctx = click.Context(command, ctx, name, **command.context_settings)
    print_report(ctx.get_help())


@pyswarm.command()
def demo() -> None:
    """Demonstrate a swarm of five nodes in this process."""
    require_unix("`pyswarm demo`")
    from pyswarm.cli import demo as demonstration

    logging.basicConfig(level=logging.ERROR)  # the nodes would warn of each intended failure
    demonstration.run()


@pyswarm.command()
@click.option(
    "-H",
    "--host",
    multiple=True,
    metavar="ADDRESS",
    help="Serve the Docker Engine API at unix:///path.sock or tcp://127.0.0.1:PORT (repeatable).",
)
@click.option(
    "--read-only-host",
    multiple=True,
    metavar="ADDRESS",
    help="Serve only the API's lists, inspection and events at this address (repeatable).",
)
@click.option(
    "--tlsverify",
    is_flag=True,
    help="Serve the API's tcp:// addresses over TLS and require a client certificate. They need "
    "not be loopback addresses then.",
)
@click.option(
    "--tlscacert",
    type=FILE,
    help="Trust only client certificates that this CA signed (a PEM file).",
)
@click.option("--tlscert", type=FILE, help="The API's TLS certificate, a PEM file.")
@click.option("--tlskey", type=FILE, help="The key of --tlscert.")
@click.option(
    "--state-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="The directory for the node's persistent state (default: $XDG_STATE_HOME/pyswarm, or "
    "~/.local/state/pyswarm).",
)
@click.option(
    "--control",
    type=FILE,
    help="The control socket, for Cluster.connect (default: control.sock in the state directory).",
)
@click.option("--hostname", help="The node's host name (default: that of this system).")
@click.option("--label", multiple=True, metavar="K=V", help="A label of the engine (repeatable).")
@click.option("--cpus", metavar="N", help="The CPUs that tasks can reserve (default: all).")
@click.option("--memory", metavar="SIZE", help="The memory that tasks can reserve (default: all).")
@click.option(
    "--generic-resource",
    multiple=True,
    metavar="KIND=N",
    help="A resource that tasks can reserve: gpu=2, or gpu=NAME for each named one (repeatable).",
)
@click.option(
    "--image",
    multiple=True,
    metavar="NAME=COMMAND",
    help="Define an image name and the command that it runs: nginx='sleep infinity' (repeatable).",
)
@click.option("--executor", type=click.Choice(["process"]), default="process", show_default=True)
@click.option(
    "--live-restore",
    is_flag=True,
    help="Keep process tasks running while the daemon is stopped, and adopt them when it starts.",
)
@click.option(
    "--engine",
    metavar="ADDRESS",
    help="Run tasks as containers of this Docker or Podman (unix:///run/podman/podman.sock). API "
    "requests outside swarm mode are forwarded to it.",
)
@click.option(
    "--pull-idle-timeout",
    metavar="DURATION",
    help="With --engine, give up a pull that makes no progress for this long, such as 90s.",
)
@click.option(
    "--fail-stuck-starts",
    is_flag=True,
    help="Fail a task whose start hangs for 60 to 90 s, so that another node can take over.",
)
@click.option(
    "--plugin-services",
    is_flag=True,
    help="With --engine, let the swarm install Docker plug-ins, which have the host's privileges.",
)
@click.option(
    "--insecure-registry",
    multiple=True,
    metavar="HOST",
    help="Query this registry (HOST, HOST:PORT or a CIDR) without verified TLS (repeatable).",
)
@click.option(
    "--web",
    metavar="ADDRESS",
    help="Serve the dashboard and metrics at this address, such as 127.0.0.1:8090.",
)
@click.option(
    "--web-cert",
    type=FILE,
    help="The dashboard's TLS certificate, a PEM file (default: a self-signed one).",
)
@click.option("--web-key", type=FILE, help="The certificate's key.")
@click.option(
    "--plugins",
    metavar="MODULE",
    help="A Python module that defines admission, filters, strategy, ipam, secret_drivers or "
    "external_ca.",
)
@click.option(
    "--publish-addr",
    metavar="ADDRESS",
    help="Open published ports only at this address or interface. The node remembers it.",
)
@click.option(
    "--backup",
    metavar="LOCATION",
    help="While this node leads, back the swarm up continuously to this URL or directory.",
)
@SECRET_FILE
@click.option("--log-json", is_flag=True, help="Log each event as one line of JSON.")
@click.option("-D", "--debug", is_flag=True, help="Log debugging details.")
def daemon(**options: Any) -> None:
    """Run a node, until Ctrl-C or SIGTERM.

    The daemon resumes from its state directory. A new one waits for `pyswarm swarm init` or
    `pyswarm swarm join`. Its tasks are processes, or containers with --engine.
    """
    require_unix("`pyswarm daemon`")
    if options["state_dir"] is None:
        if TYPED_ADDRESS in click.get_current_context().meta:
            raise click.UsageError("a daemon takes --state-dir DIR, not --on")
        options["state_dir"] = default_state_dir()
    # These signals must not kill the daemon, even while it starts or stops. A no-op handler is used
    # because child programs would inherit SIG_IGN.
    for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, lambda *_: None)

    from pyswarm.cli import daemon as daemon_process

    if thresholds := click.get_current_context().obj:
        gc.set_threshold(*thresholds)  # the node tunes the collector itself
    daemon_process.run(options)


@pyswarm.command()
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True))
@JSON
def plan(file: str) -> None:
    """Place the services of a plan file on its nodes, without a swarm.

    FILE is JSON or YAML with the lists `nodes`, `services` and, optionally, `existing`; `-` reads
    standard input. For a compose file, use `pyswarm stack diff`.
    """
    from pyswarm._base.document.reader import SIZE_MAX, read_document
    from pyswarm.scheduler.planfile import parse_plan, plan_to_dict

    with click.open_file(file, "rb") as stream:
        text = stream.read(SIZE_MAX + 1)
    name = "<stdin>" if file == "-" else file
    data = read_document(text, name)
    if data is None:
        raise InvalidArgument(
            f"{name} is empty", hint="a plan file has the lists nodes and services"
        )
    if isinstance(data, dict) and isinstance(data.get("services"), dict) and "nodes" not in data:
        raise InvalidArgument(
            f"{name} is a stack file, not a plan file with nodes",
            hint=f"`pyswarm stack diff -c {shlex.quote(file)} NAME` shows where its tasks would "
            "start in your swarm, without changing anything",
        )
    parsed, drains = parse_plan(data, name), None
    if parsed.has_graceful_drain:
        from pyswarm.testing.placement import document

        fleet = document(data, name)
        result, drains = fleet.plan, dict(fleet.unfinished_drains)
    else:
        result = parsed.run()
    if wants_json():
        print_json(plan_to_dict(result) | ({} if drains is None else {"unfinished_drains": drains}))
        return
    print_report(result)
    for waiting, reason in (drains or {}).items():
        print_report(f"{waiting}: {reason}", err=True)
    for waiting in dict.fromkeys(pending.service for pending in result.pending):
        print_report(f"{waiting}: {result.explain(waiting)}", err=True)


def _backup_source(ctx: click.Context, param: click.Parameter, value: str) -> str:
    if not is_swarm_url(value):
        click.Path(exists=True).convert(value, param, ctx)
    return value


@pyswarm.command()
@click.argument("source", metavar="STATE_DIR|SOCKET|URL", callback=_backup_source)
@click.argument("target", type=click.Path(path_type=Path))
@STALE
@JSON
def backup(source: str, target: Path, stale: bool) -> None:
    """Back up a manager into the new directory TARGET.

    STATE_DIR is the state directory of a stopped manager or a running daemon; SOCKET is a daemon's
    control socket; URL is the pyswarm:// address of an application's replicas. No unlock key is
    needed. To back up another manager that is embedded in a program, call `cluster.backup(path)`.
    """
    require_unix("`pyswarm backup`")
    if is_swarm_url(source):
        with connected(source) as cluster:
            waiting_for("the backup", needs_leader=not stale)
            written = cluster.backup(target, stale=stale)
    else:
        written = _back_up(Path(source), target, stale)
    result = {"path": str(written.path), "files": len(written.files), "bytes": written.size}
    lines = [f"{written.path}: {len(written.files)} files, {written.size} bytes"]
    if written.locked:
        lines.append("It is locked: keep the swarm's unlock key too, in another place.")
    print_result({**result, "locked": written.locked}, *lines)


def _back_up(source: Path, target: Path, stale: bool) -> Backup:
    """Back up through the daemon that answers at ``source``, or else copy the files."""
    from pyswarm._api.daemon.paths import control_socket
    from pyswarm._runtime.backups.backup import copy_stopped

    control = control_socket(source) if is_dir(source) else source
    if not is_socket(control):
        return copy_stopped(source, target, time.time())
    with ExitStack() as stack:
        try:
            cluster = stack.enter_context(connected(f"unix://{control.absolute()}", write=True))
        except Unavailable:
            if not is_dir(source):
                raise  # a socket in a directory may be left from a killed process
        else:
            return cluster.backup(target, stale=stale)
    return copy_stopped(source, target, time.time())
