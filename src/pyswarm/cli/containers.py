"""The commands about one node's own tasks and volumes: ``exec``, ``inspect`` and ``volume``.

They use the node's Engine API, as the docker CLI does. So they work on workers, without a quorum,
and on a Docker engine. On a manager, ``exec`` also reaches the tasks of other nodes.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast
from urllib.parse import quote

import click

from pyswarm._base.ids import abbreviates
from pyswarm._io.host.platforms import require_unix
from pyswarm.cli.address import CONTROL, ON, chosen_address, chosen_engine, connected
from pyswarm.cli.formatting import FORMAT, INSPECT_FORMAT
from pyswarm.cli.names import remove_each
from pyswarm.cli.options import CONNECTING, AliasGroup
from pyswarm.cli.output import print_inspected, print_rows
from pyswarm.cli.waiting import WaitNotices, waiting_for
from pyswarm.errors import InvalidArgument, NotFound, SwarmError, Unavailable

if TYPE_CHECKING:
    from pyswarm._io.docker_client.engine import EngineClient
    from pyswarm.executors import Command, Execution

T = TypeVar("T")

LABEL = "com.docker.swarm."
INPUT_BYTES = 64 * 1024


def _with_engine(action: Callable[[EngineClient], Awaitable[T]]) -> T:
    """Run ``action`` with a client of the node's Engine API."""
    import trio

    from pyswarm._io.docker_client.engine import EngineClient
    from pyswarm._io.failures.errorgroups import plain_errors

    client = EngineClient(chosen_engine())
    with WaitNotices(f"an answer from {chosen_address()}").running(), plain_errors():
        return trio.run(action, client)


async def _container_id(client: EngineClient, reference: str) -> str:
    """Return the container of the running task on this node that ``reference`` names. If a service
    has several tasks here, the first task by name is chosen."""
    from pyswarm._io.docker_client.engine import fields, items

    def is_named(labels: Mapping[str, str]) -> bool:
        task = labels[f"{LABEL}task.name"]
        return reference in (labels[f"{LABEL}service.name"], task, task.rpartition(".")[0])

    def has_id_prefix(container: Mapping[str, Any]) -> bool:
        ids = (container["Id"], container["Labels"][f"{LABEL}task.id"])
        return any(abbreviates(reference, id) for id in ids)

    listed = items(await client.ask("GET", "/containers/json"))
    tasks = [
        container for container in listed if f"{LABEL}task.name" in fields(container, "Labels")
    ]
    tasks.sort(key=lambda container: container["Labels"][f"{LABEL}task.name"])
    matches = [container for container in tasks if is_named(container["Labels"])][:1] or [
        *filter(has_id_prefix, tasks)
    ]
    if not matches:
        raise NotFound(f"no task of {reference} runs on this node")
    if len(matches) > 1:
        names = ", ".join(entry["Labels"][f"{LABEL}task.name"] for entry in matches)
        raise InvalidArgument(f"{reference} is ambiguous", hint=f"choose one of {names}")
    return str(matches[0]["Id"])


@contextmanager
def _naming_other_nodes(reference: str) -> Iterator[None]:
    """Add to a ``NotFound`` the nodes on which the service or task does run, if this node knows."""
    try:
        yield
    except NotFound as error:
        error.hint = "`pyswarm ps` on a manager shows where tasks run"
        with suppress(SwarmError), connected() as cluster:
            names = {node.id: node.name for node in cluster.nodes.list(stale=True)}
            nodes = {
                names.get(task.node_id, task.node_id)
                for task in cluster.tasks.running(stale=True)
                if reference in (task.id, task.name) or task.name.startswith(f"{reference}.")
            }
            if nodes:
                error.hint = f"it runs on {', '.join(sorted(nodes))}; repeat the command there"
        raise


@click.command("exec", context_settings={"allow_interspersed_args": False})
@click.argument("reference", metavar="SERVICE|TASK")
@click.argument("program", metavar="COMMAND")
@click.argument("arguments", metavar="[ARG]...", nargs=-1)
@click.option("-i", "--interactive", is_flag=True, help="Pass standard input to the command.")
@click.option("-t", "--tty", is_flag=True, help="Give the command a pseudo-terminal.")
@click.option(
    "-e", "--env", multiple=True, metavar="KEY=VALUE", help="Set a variable (repeatable)."
)
@click.option("-u", "--user", metavar="USER[:GROUP]", help="Run it as this user.")
@click.option("-w", "--workdir", metavar="DIR", help="Run it in this directory.")
@CONTROL
def execute(
    reference: str,
    program: str,
    arguments: tuple[str, ...],
    interactive: bool,
    tty: bool,
    env: tuple[str, ...],
    user: str | None,
    workdir: str | None,
) -> None:
    """Run a command inside a task, and exit with its exit code.

    The task is given by its service, its slot (web.2), its name or its id. Options go before it.
    The command's output is passed on unchanged. A task on this node is preferred. A manager also
    reaches the tasks of other nodes, but without -i, -t, -e, -u and -w.

    \b
      pyswarm exec web cat /run/secrets/password
      pyswarm exec -it web.2 sh
    """
    if program == "--" and arguments:  # as kubectl requires it
        program, arguments = arguments[0], arguments[1:]
    needs_own_node = bool(interactive or tty or env or user or workdir)
    if chosen_address().startswith("pyswarm://") and not needs_own_node:
        sys.exit(_run_through_manager(reference, (program, *arguments)))
    require_unix("`pyswarm exec`")
    from pyswarm.cli.docker_syntax import variable
    from pyswarm.executors.container import execs
    from pyswarm.model.engine import Command

    if tty and interactive and not sys.stdin.isatty():
        raise click.UsageError("-it needs a terminal as standard input; for a pipe, use only -i")
    variables = tuple(map(variable, env))
    size = _terminal_size() if tty else (0, 0)
    command = Command(
        argv=(program, *arguments),
        env=variables,
        user=user or "",
        directory=workdir or "",
        tty=tty,
        size=size,
        stdin=interactive,
        stdout=True,
        stderr=True,
    )

    async def run(container_id: str, client: EngineClient) -> int:
        execution = await execs.execute(client, container_id, command)
        waiting_for("")
        with _raw_terminal() if tty and interactive else nullcontext():
            code = await _relay(execution, command)
        if execution.error is not None:
            message = f"the command's exit code is unknown: {execution.error}"
            raise Unavailable(message, hint=execution.error.hint, outcome="unknown")
        return code

    try:
        with _naming_other_nodes(reference):
            container_id = _with_engine(partial(_container_id, reference=reference))
    except NotFound:
        if needs_own_node or not _reaches_other_nodes():
            raise
        sys.exit(_run_through_manager(reference, command.argv))
    sys.exit(_with_engine(partial(run, container_id)))


def _reaches_other_nodes() -> bool:
    from pyswarm._api.sdk.backends.protocols import supports
    from pyswarm._api.sdk.sync import to_async

    with suppress(SwarmError), connected() as cluster:
        return cluster.is_manager and supports(to_async(cluster)._backend, "task_commands")
    return False


def _run_through_manager(reference: str, argv: tuple[str, ...]) -> int:
    """Run a command in a task on any node, and return its exit code."""
    with connected(write=True) as cluster:
        tasks = sorted(cluster.tasks.running(), key=lambda task: task.name)
        named = [task for task in tasks if f"{task.name}.".startswith(f"{reference}.")]
        matches = named[:1] or [task for task in tasks if abbreviates(reference, task.id)]
        if not matches:
            raise NotFound(f"no task of {reference} is running", hint="`pyswarm ps` lists tasks")
        if len(matches) > 1:
            names = ", ".join(task.name for task in matches)
            raise InvalidArgument(f"{reference} is ambiguous", hint=f"choose one of {names}")
        waiting_for("")
        code: int = cast("Any", matches[0])._run_into(argv, _write_output)
        return code


def _write_output(stream: str, data: bytes) -> None:
    output = (sys.stderr if stream == "stderr" else sys.stdout).buffer
    output.write(data)
    output.flush()


def _terminal_size() -> tuple[int, int]:
    with suppress(OSError):
        size = os.get_terminal_size()
        return size.lines, size.columns
    return 0, 0


@contextmanager
def _raw_terminal() -> Iterator[None]:
    """Pass every key, also Ctrl-C, to the command's terminal."""
    import termios
    import tty

    before = termios.tcgetattr(sys.stdin)
    try:
        tty.setraw(sys.stdin)
        yield
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)


async def _relay(execution: Execution, command: Command) -> int:
    """Connect the command's streams to this process's standard streams, and return its exit
    code."""
    import trio

    async def pass_input() -> None:
        data = None
        while data != b"":
            # Standard input may be a file, which cannot be polled.
            data = await trio.to_thread.run_sync(os.read, 0, INPUT_BYTES, abandon_on_cancel=True)
            await execution.feed(data)

    async def pass_size() -> None:
        with trio.open_signal_receiver(signal.SIGWINCH) as changes:
            async for _ in changes:
                execution.resize(*_terminal_size())

    async with trio.open_nursery() as nursery:
        if command.stdin:
            nursery.start_soon(pass_input)
        if command.tty:
            nursery.start_soon(pass_size)
        while (part := await execution.read()) is not None:
            _write_output(*part)
        nursery.cancel_scope.cancel()
    execution.close()
    return await execution.wait()


@click.command()
@click.argument("reference", metavar="SERVICE|TASK")
@click.option("--show-secrets", is_flag=True, help="Include the variables that hold secrets.")
@INSPECT_FORMAT
@CONNECTING
def inspect(reference: str, show_secrets: bool) -> None:
    """Print the details of a task on this node, as JSON."""
    from pyswarm.model.settings.env_secrets import remove_secret_variables

    async def read(client: EngineClient) -> Any:
        return await client.ask("GET", f"/containers/{await _container_id(client, reference)}/json")

    with _naming_other_nodes(reference):
        container = _with_engine(read)
        if not show_secrets:
            remove_secret_variables(container)
        print_inspected([container], lambda details: details, pretty=False)


container: click.Group = click.Group(
    "container", [execute, inspect], help="Docker's longer names for exec and inspect.", hidden=True
)


@click.group(cls=AliasGroup)
@ON
def volume() -> None:
    """List and remove the volumes of this node."""


@volume.command()
@click.option("-q", "--quiet", is_flag=True, help="Print only the names.")
@FORMAT
@CONNECTING
def ls(quiet: bool) -> None:
    """List the volumes."""
    volumes = _with_engine(lambda client: client.ask("GET", "/volumes"))["Volumes"] or ()
    rows = [
        {
            "id": entry["Name"],
            "name": entry["Name"],
            "driver": entry["Driver"],
            "mountpoint": entry["Mountpoint"],
        }
        for entry in volumes
    ]
    print_rows(rows, "name", "driver", "mountpoint", quiet=quiet)


@volume.command()
@click.argument("names", metavar="VOLUME...", nargs=-1, required=True)
@CONNECTING
def rm(names: tuple[str, ...]) -> None:
    """Remove volumes that no task uses, with their data."""

    def remove(name: str) -> None:
        path = f"/volumes/{quote(name, safe='')}"
        _with_engine(lambda client: client.ask("DELETE", path))

    remove_each(names, remove)
