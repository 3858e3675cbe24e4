"""Commands that show the current state of a swarm: status, ls, ps and logs."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from pyswarm.cli.address import CONTROL, STALE, connected
from pyswarm.cli.completion import SERVICES
from pyswarm.cli.formatting import FORMAT
from pyswarm.cli.names import for_each_name
from pyswarm.cli.options import NO_TRUNC, QUIET_LIST, filter_option, list_matching, with_options
from pyswarm.cli.output import (
    JSON,
    format_time,
    json_option,
    print_json,
    print_line,
    print_result,
    print_rows,
    print_tasks,
)
from pyswarm.cli.waiting import waiting_for
from pyswarm.errors import NotFound, Unavailable
from pyswarm.model import Node, Service, Task
from pyswarm.model.specs import MODE_WORDS

if TYPE_CHECKING:
    from pyswarm import Status
    from pyswarm.blocking import Cluster, ServiceHandle, TaskHandle

EXIT_UNHEALTHY = 1
PORTS_SHOWN = 3
EXPLAINED_MAX = 50  # the most services that one list explains, since each examines every node


def service_or_task(cluster: Cluster, reference: str) -> ServiceHandle | TaskHandle:
    """Return the service or task with this name or id. ``web.2`` is that slot's newest task."""
    with suppress(NotFound):
        return cluster.services.get(reference)
    with suppress(NotFound):
        return cluster.tasks.get(reference)
    service, _, slot = reference.rpartition(".")  # older daemons do not find tasks by name
    if service and slot.isdecimal() and (tasks := cluster.tasks.list(service=service, slot=slot)):
        return max(tasks, key=lambda task: task.created_at)
    raise NotFound(f"service or task {reference} not found", hint="`pyswarm ls` lists the services")


def _service_rows(
    cluster: Cluster, nodes: Sequence[Node], *, stale: bool = False
) -> Iterator[dict[str, Any]]:
    """Yield the state of each service as plain data."""
    from pyswarm.orchestrator.conditions import service_note
    from pyswarm.orchestrator.diagnosis import (
        describe_activity,
        service_state,
        specific_reason,
        summarize,
    )

    services = [service.value for service in cluster.services.list(stale=stale)]
    by_id = {task.id: task.value for task in cluster.tasks.list(stale=stale)}
    tasks: dict[str, list[Task]] = {}
    for task in by_id.values():
        tasks.setdefault(task.service_id, []).append(task)
    nodes_by_id = {node.id: node for node in nodes}
    hostnames = {node.id: node.hostname for node in nodes}
    explained = 0
    for service in services:
        summary = summarize(service, tasks.get(service.id, ()), time.time(), nodes_by_id)
        reason = ""
        if summary.pending_task and not stale and (explained := explained + 1) <= EXPLAINED_MAX:
            with suppress(NotFound):
                explanation = cluster.explain(by_id[summary.pending_task])
                reason = specific_reason(explanation) if explanation.rejections else ""
        state = service_state(service, summary)
        if state == "incomplete":
            reason = describe_activity(tasks.get(service.id, ()), hostnames)
        container = service.spec.task.container
        yield {
            "id": service.id,
            "name": service.spec.name,
            "mode": MODE_WORDS[type(service.spec.mode)],
            "running": summary.running,
            "wanted": summary.wanted,
            "completed": summary.completed,
            "state": state,
            "image": container.image if container else "",
            "ports": _ports(service),
            "error": summary.error,
            "problem": summary.problem,
            "reason": reason,
            "note": service_note(service),
        }


def _ports(service: Service) -> list[str]:
    ports = service.endpoint.ports if service.endpoint else ()
    return [f"{port.published_port}->{port.target_port}/{port.protocol}" for port in ports]


@click.command()
@click.option(
    "--check",
    is_flag=True,
    help="Exit 1 if there is no leader, or a node, service or object has a problem.",
)
@CONTROL
@JSON
def status(check: bool, control: str, as_json: bool) -> None:
    """Show the state of the swarm, and what is wrong with it."""
    with connected(control) as cluster:
        node_status = cluster.status()
        try:
            problems = (
                _swarm_status(cluster, node_status)
                if node_status.managers
                else _worker_status(node_status)
            )
        except Unavailable:  # the leader was lost after the status was read
            problems = _swarm_status(cluster, cluster.status())
    if check and problems:
        raise click.exceptions.Exit(EXIT_UNHEALTHY)


def _worker_status(node_status: Status) -> list[str]:
    """Print the status of a node that has no copy of the swarm's state; return its problems."""
    problems = (
        [] if node_status.has_session else [f"no session with a manager: {node_status.reason}"]
    )
    problems += [node_status.problem] if node_status.problem else []
    print_result(
        {"swarm": node_status.swarm_id, "role": node_status.role, "problems": problems},
        f"{node_status.hostname} is a {node_status.role}; ask a manager for the state of the swarm",
        *(f"  {problem}" for problem in problems),
    )
    return problems


def _swarm_status(cluster: Cluster, node_status: Status) -> list[str]:
    """Print the state of the swarm, and return its problems."""
    from pyswarm.orchestrator.diagnosis import UNHEALTHY_STATES
    from pyswarm.sdk.object_requests import object_problems
    from pyswarm.sdk.sync import to_async

    leader = next((manager.hostname for manager in node_status.managers if manager.is_leader), None)
    nodes = [node.value for node in cluster.nodes.list(stale=leader is None)]
    services = list(_service_rows(cluster, nodes, stale=leader is None))
    behind = [row for row in services if row["state"] in UNHEALTHY_STATES]
    problems = list(_node_problems(node_status, nodes))
    for row in behind:
        count = f"{row['running']} of {row['wanted']} tasks run" if row["wanted"] else ""
        problems.append(
            ": ".join(filter(None, (row["name"], count, row["problem"], row["reason"])))
        )
    backend = to_async(cluster)._backend
    problems += backend.loop.call(partial(object_problems, backend, stale=leader is None))
    stale = " (last known)" if leader is None else ""
    voters = sum(manager.is_voter for manager in node_status.managers)
    keys = ("running", "wanted", "error", "reason")
    print_result(
        {
            "swarm": node_status.swarm_id,
            "role": node_status.role,
            "managers": [
                {
                    "node": manager.hostname,
                    "leader": manager.is_leader,
                    "reachability": manager.reachability,
                }
                for manager in node_status.managers
            ],
            "nodes": dict(node_status.nodes),
            "services": len(services),
            "tasks": dict(node_status.tasks),
            "behind": [
                {"service": row["name"], **{key: row[key] for key in keys}} for row in behind
            ],
            "stale_since": node_status.stale_since,
            "problems": problems,
        },
        f"managers  {voters}, {'no leader' if leader is None else f'{leader} leads'}",
        f"nodes     {_format_counts(node_status.nodes)}{stale}",
        f"services  {len(services)}, {len(behind) or 'none'} behind{stale}",
        f"tasks     {_format_counts(node_status.tasks)}{stale}",
        *(f"  {problem}" for problem in problems),
    )
    return problems


def _node_problems(node_status: Status, nodes: Sequence[Node]) -> Iterator[str]:
    from pyswarm.orchestrator.diagnosis import node_problem

    if not any(manager.is_leader for manager in node_status.managers):
        since = (
            f": the state shown is from {format_time(stale_since)}"
            if (stale_since := node_status.stale_since)
            else ""
        )
        yield f"the swarm has no leader, so nothing can change{since}"
    # A problem reaches the node's object only after a while, and only through a leader.
    recorded = next((node.message for node in nodes if node.id == node_status.node_id), "")
    if node_status.problem and node_status.problem != recorded:
        yield f"node {node_status.hostname}: {node_status.problem}"
    unreachable = {
        manager.node_id for manager in node_status.managers if manager.reachability == "unreachable"
    }
    yield from filter(
        None, (node_problem(node, is_unreachable=node.id in unreachable) for node in nodes)
    )


def _format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{number} {state}" for state, number in counts.items()) or "none"


@click.command()
@filter_option("mode")
@QUIET_LIST
@FORMAT
@STALE
@CONTROL
@JSON
def ls(filters: dict[str, Any], quiet: bool, stale: bool, control: str, as_json: bool) -> None:
    """List the services, with their running and wanted tasks."""
    with connected(control) as cluster:
        only = (
            {service.id for service in list_matching(cluster.services, filters, stale=stale)}
            if filters
            else None
        )
        print_services(cluster, only, quiet=quiet, stale=stale)


def print_services(
    cluster: Cluster, only: Collection[str] | None = None, *, quiet: bool, stale: bool
) -> None:
    """Print all services, or ``only`` those with these ids."""
    from pyswarm.orchestrator.event_messages import describe_error

    nodes = [node.value for node in cluster.nodes.list(stale=stale)]
    rows = [
        node
        for node in _service_rows(cluster, nodes, stale=stale)
        if only is None or node["id"] in only
    ]

    def tasks(row: dict[str, Any]) -> str:
        if row["state"] in ("completed", "scheduled"):
            done = f"{row['completed']}/{row['wanted']} completed"
            return done if row["state"] == "completed" else "scheduled"
        completed = f", {row['completed']} completed" if row["completed"] else ""
        return f"{row['running']}/{row['wanted']}{completed}"

    def ports(row: dict[str, Any]) -> str:
        return ", ".join(row["ports"][:PORTS_SHOWN])

    def note(row: dict[str, Any]) -> str:
        return str(row["reason"] or row["problem"] or describe_error(row["note"]))

    def extra_template_fields(row: dict[str, Any]) -> dict[str, object]:
        return {"replicas": f"{row['running']}/{row['wanted']}"}

    columns = ("name", "mode", tasks, "image", ports, note)
    print_rows(rows, *columns, quiet=quiet, extra_template_fields=extra_template_fields)


TASK_OPTIONS: Callable[[Any], Any] = with_options(
    click.option("-a", "--all", "ended", is_flag=True, help="Show tasks that have ended, too."),
    filter_option("desired-state", "node"),
    NO_TRUNC,
    QUIET_LIST,
    FORMAT,
    STALE,
    CONTROL,
    JSON,
)
"""The options of the commands that list tasks, which are the keywords of :func:`list_tasks`."""


@click.command()
@click.argument("services", metavar="[SERVICE]...", nargs=-1, shell_complete=SERVICES)
@TASK_OPTIONS
def ps(services: tuple[str, ...], **options: Any) -> None:
    """List the tasks of the named services, or of all."""
    list_tasks("service", [name for name in services if name], **options)


def list_tasks(
    kind: str,
    names: Sequence[str],
    *,
    ended: bool,
    filters: dict[str, Any],
    quiet: bool,
    stale: bool,
    control: str,
    as_json: bool,
) -> None:
    """Print the tasks that match ``filters`` and belong to one of the named services or nodes,
    depending on ``kind``. Without names, the tasks of all of them are printed."""
    from pyswarm.model import TaskState
    from pyswarm.orchestrator.diagnosis import last_failures, slot_identity

    if kind in filters:
        raise click.UsageError(f"--filter cannot select by {kind}, which the arguments do")
    with connected(control) as cluster:
        nodes = {node.id: node.hostname for node in cluster.nodes.list(stale=stale)}
        if names:
            lists = for_each_name(
                names,
                lambda name: list_matching(cluster.tasks, filters, stale=stale, **{kind: name}),
            )
        else:
            lists = [list_matching(cluster.tasks, filters, stale=stale)]
    tasks = list({task.id: task.value for listed in lists for task in listed}.values())
    ended = ended or "desired_state" in filters
    live = [task for task in tasks if ended or task.desired_state <= TaskState.RUNNING]
    live.sort(key=lambda task: (task.service_name, task.slot))
    failures = last_failures(tasks)
    failure_by_task = {
        task.id: failures.get(slot_identity(task), "")
        for task in live
        if task.state < TaskState.RUNNING
    }
    print_tasks(live, nodes, as_json, failure_by_task, quiet=quiet)


@click.command()
@click.argument("reference", metavar="SERVICE|TASK", shell_complete=SERVICES)
@click.option("-f", "--follow", is_flag=True, help="Keep streaming new output.")
@click.option("-n", "--tail", metavar="N", help="The last N lines of each task.")
@click.option(
    "--since",
    metavar="TIME",
    help="Show only lines since this time: a duration such as 10m, or a date and time.",
)
@click.option("-t", "--timestamps", is_flag=True, help="Show the time of each line.")
@CONTROL
@json_option("Print one JSON object a line.")
def logs(
    reference: str,
    follow: bool,
    tail: str | None,
    since: str | None,
    timestamps: bool,
    control: str,
    as_json: bool,
) -> None:
    """Print the logs of a service or a task."""
    with connected(control) as cluster:
        handle = service_or_task(cluster, reference)
        options: dict[str, Any] = {"follow": follow, "timestamps": timestamps}
        options |= {"tail": tail} if tail else {}
        options |= {"since": since} if since else {}
        with handle.logs(**options) as lines:
            waiting_for("" if follow else "the logs from the nodes")
            for line in lines:
                if as_json:
                    fields = {"task": line.task_name, "stream": line.stream, "time": line.time}
                    print_json({**fields, "text": line.text})
                else:
                    # a task with a terminal ends its lines with CR LF
                    text = str(line).removesuffix("\r")
                    print_line(f"{line.task_name.rpartition('.')[0]} | {text}")
