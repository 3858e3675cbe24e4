"""``pyswarm node``: lists nodes, and changes their availability, role and labels."""

from __future__ import annotations

from collections.abc import Callable
from operator import methodcaller
from typing import TYPE_CHECKING, Any

import click

from pyswarm.cli.address import ON, connected
from pyswarm.cli.completion import NODES
from pyswarm.cli.names import for_each_name
from pyswarm.cli.options import (
    CONNECTING,
    INSPECTING,
    QUIET_LIST,
    READING,
    WAITING,
    AliasGroup,
    Waiting,
    filter_option,
    list_matching,
    pairs,
)
from pyswarm.cli.output import print_inspected, print_result, print_rows
from pyswarm.cli.status import TASK_OPTIONS, list_tasks
from pyswarm.errors import InvalidArgument, NotFound
from pyswarm.model import Node
from pyswarm.model.encoding.formats import version_of

if TYPE_CHECKING:
    from pyswarm.blocking import Cluster, NodeHandle

NODE = click.argument("name", metavar="NODE", shell_complete=NODES)
NAMES = click.argument("names", metavar="NODE...", nargs=-1, required=True, shell_complete=NODES)


@click.group(cls=AliasGroup)
@ON
def node() -> None:
    """List, update, drain, promote and remove nodes.

    NODE is a host name, an id, or `self`.
    """


def _get(cluster: Cluster, name: str, *, stale: bool = False) -> NodeHandle:
    return cluster.nodes.get(cluster.node_id if name == "self" else name, stale=stale)


def _change(names: tuple[str, ...], done: str, change: Callable[[NodeHandle], None]) -> None:
    """Apply ``change`` to each named node. ``done`` is the word that reports a success."""

    def change_one(name: str) -> NodeHandle:
        node = _get(cluster, name)
        change(node)
        return node

    with connected(write=True) as cluster:
        nodes = for_each_name(names, change_one)
    print_result({done: [node.name for node in nodes]}, *(f"{node.name}: {done}" for node in nodes))


@node.command()
@filter_option("node.label", "role", "membership")
@QUIET_LIST
@READING
def ls(filters: dict[str, Any], quiet: bool, stale: bool) -> None:
    """List the nodes."""
    with connected() as cluster:
        nodes = sorted(
            list_matching(cluster.nodes, filters, stale=stale), key=lambda node: node.name
        )
        managers = cluster.status().managers
    leaders = {manager.node_id for manager in managers if manager.is_leader}
    spares = {manager.node_id for manager in managers if not manager.is_voter}
    unreachable = {manager.node_id for manager in managers if manager.reachability == "unreachable"}
    rows = [
        {
            "id": node.id,
            "hostname": node.name,
            "status": str(node.state),
            "availability": str(node.availability),
            "role": str(node.role),
            "leader": node.id in leaders,
            "spare": node.id in spares,
            "unreachable": node.id in unreachable,
            "version": version_of(node.description),
            "labels": dict(node.labels),
        }
        for node in nodes
    ]

    def role(row: dict[str, Any]) -> str:
        return ", ".join(
            [row["role"], *(key for key in ("leader", "spare", "unreachable") if row[key])]
        )

    def extra_template_fields(row: dict[str, Any]) -> dict[str, object]:
        state = "Leader" if row["leader"] else "Unreachable" if row["unreachable"] else "Reachable"
        words = {key: row[key].title() for key in ("status", "availability")}
        return {**words, "manager_status": state if row["role"] == "manager" else ""}

    columns = ("id", "hostname", "status", "availability", role, "version", "labels")
    print_rows(rows, *columns, quiet=quiet, extra_template_fields=extra_template_fields)


@node.command()
@click.argument("names", metavar="[NODE]...", nargs=-1, shell_complete=NODES)
@TASK_OPTIONS
def ps(names: tuple[str, ...], **options: Any) -> None:
    """List the tasks of the named nodes, or of this one."""
    list_tasks("node", names or ["self"], **options)


@node.command()
@NAMES
@INSPECTING
def inspect(names: tuple[str, ...], pretty: bool, stale: bool) -> None:
    """Print everything about nodes, as JSON."""
    with connected() as cluster:
        nodes = for_each_name(names, lambda name: _get(cluster, name, stale=stale).value)
        managers = {manager.node_id: manager for manager in cluster.status().managers}

    def to_engine_api(node: Node) -> dict[str, Any]:
        from pyswarm._core.docker_api.convert.nodes import show_node

        state = managers.get(node.id)
        if state is None:
            return show_node(node, False, "unknown")
        return show_node(node, state.is_leader, state.reachability)

    print_inspected(nodes, to_engine_api, pretty=pretty)


@node.command()
@NODE
@click.option(
    "--availability",
    type=click.Choice(["active", "pause", "drain"]),
    help="Whether the node takes tasks. Unlike `node drain`, this does not wait.",
)
@click.option("--role", type=click.Choice(["worker", "manager"]), help="The node's role.")
@click.option("--label-add", multiple=True, metavar="KEY=VALUE", help="Set a label (repeatable).")
@click.option("--label-rm", multiple=True, metavar="KEY", help="Remove a label (repeatable).")
@CONNECTING
def update(
    name: str,
    availability: str | None,
    role: str | None,
    label_add: tuple[str, ...],
    label_rm: tuple[str, ...],
) -> None:
    """Change a node's availability, role or labels."""
    options = {"availability": availability, "desired_role": role}
    fields: dict[str, Any] = {key: value for key, value in options.items() if value}
    added = pairs(label_add, "--label-add")
    if not fields and not added and not label_rm:
        raise click.UsageError("nothing would change: give --availability, --role or a label")

    def change(node: NodeHandle) -> None:
        labels = _label_changes(node, added, label_rm)
        if missing := [key for key in label_rm if key in labels and key not in node.labels]:
            raise NotFound(f"node {node.name} has no label {missing[0]}")
        if fields:  # first, because the swarm may refuse a change of the role
            node.update(**fields)
        if labels:
            node.label(**labels)

    _change((name,), "updated", change)


@node.command()
@NAMES
@click.option(
    "--order",
    type=click.Choice(["start-first", "stop-first"]),
    help="Whether each replacement starts before its task stops (default: the service's order).",
)
@click.option(
    "--graceful",
    is_flag=True,
    help="Move each service's tasks a few at a time, by its budget or its update parallelism.",
)
@click.option("--force", is_flag=True, help="Ignore the services' budgets (--max-unavailable).")
@WAITING
@CONNECTING
def drain(
    names: tuple[str, ...], order: str | None, graceful: bool, force: bool, waiting: Waiting
) -> None:
    """Move the tasks of nodes elsewhere, and give the nodes no new ones.

    Waits until the nodes are empty and the replacements run, and exits 1 if they cannot. The nodes
    stay drained until `pyswarm node activate`.
    """
    from pyswarm.cli.progress import Deadline, MoveProgress, check_outcomes, show_progress

    with connected(write=True) as cluster:
        nodes = [_get(cluster, name) for name in names]
        drained = [node.name for node in nodes]
        deadline = Deadline(waiting.timeout)
        moves = MoveProgress(cluster, [task.value for node in nodes for task in node.tasks()])
        # All are drained before the first wait, so that no task moves to one of the others.
        for node in nodes if waiting.detach or len(nodes) > 1 else ():
            node.drain(order=order, graceful=graceful, force=force)
        if not waiting.detach:
            with show_progress(moves, quiet=waiting.quiet):
                for node in nodes:
                    node.drain(
                        order=order,
                        wait=True,
                        timeout=deadline.remaining(),
                        graceful=graceful,
                        force=force,
                    )
                outcomes = [deadline.wait_converged(service) for service in moves.replicated()]
            verb = "is" if len(nodes) == 1 else "are"
            check_outcomes(outcomes, f"{', '.join(drained)} {verb} drained, but ")
    print_result({"drained": drained}, *(f"{name}: drained" for name in drained))


def _method_command(method: str, done: str, text: str) -> None:
    """Add the command that calls ``method`` of each named node. ``text`` is its help."""

    @node.command(method, help=text)
    @NAMES
    @CONNECTING
    def command(names: tuple[str, ...]) -> None:
        _change(names, done, methodcaller(method))


_method_command(
    "activate",
    "activated",
    "Let nodes take tasks again.\n\nRunning tasks move back only with `pyswarm rebalance`.",
)
_method_command("pause", "paused", "Give nodes no new tasks, and keep those that they have.")
_method_command("promote", "promoted", "Promote workers to managers.")
_method_command("demote", "demoted", "Demote managers to workers.")


@node.command()
@NODE
@click.argument("labels", metavar="[KEY=VALUE]...", nargs=-1)
@click.option("--rm", "removed", multiple=True, metavar="KEY", help="Remove a label (repeatable).")
@CONNECTING
def label(name: str, labels: tuple[str, ...], removed: tuple[str, ...]) -> None:
    """Set or remove labels, which constraints see as node.labels.KEY."""
    added = pairs(labels, "KEY=VALUE")
    if not added and not removed:
        raise click.UsageError("nothing would change: give KEY=VALUE or --rm KEY")
    _change((name,), "labelled", lambda node: node.label(**_label_changes(node, added, removed)))


def _label_changes(
    node: NodeHandle, added: dict[str, str], removed: tuple[str, ...]
) -> dict[str, str | None]:
    """Return the keywords of ``node.label``. A label to remove is ``KEY`` or ``KEY=VALUE``."""
    changes: dict[str, str | None] = {**added}
    for text in removed:
        key, sign, value = (text, "", "") if text in node.labels else text.partition("=")
        if key in added:
            raise InvalidArgument(
                f"label {key} is both removed and added", hint="to change it, only add it"
            )
        if sign and node.labels.get(key) != value:
            raise NotFound(f"node {node.name} has no label {text}")
        changes[key] = None
    return changes


@node.command()
@NAMES
@click.option("-f", "--force", is_flag=True, help="Remove a worker even if it is not down.")
@CONNECTING
def rm(names: tuple[str, ...], force: bool) -> None:
    """Remove workers that have left or are down."""
    _change(names, "removed", lambda node: node.remove(force=force))
