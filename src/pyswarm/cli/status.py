"""Commands that show the present state of a swarm: status, ls, ps and logs."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from pyswarm.cli.address import CONTROL, STALE, connected
from pyswarm.cli.completion import SERVICES
from pyswarm.cli.formatting import FORMAT
from pyswarm.cli.names import for_each_name
from pyswarm.cli.options import NO_TRUNC, QUIET_LIST, filter_option, with_options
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
    service, _, slot = reference.rpartition(".")
    if service and slot.isdecimal() and (tasks := cluster.tasks.list(service=service, slot=slot)):
        return max(tasks, key=lambda one: one.created_at)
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

    services = [one.value for one in cluster.services.list(stale=stale)]
    by_id = {one.id: one.value for one in cluster.tasks.list(stale=stale)}
    tasks: dict[str, list[Task]] = {}
    for task in by_id.values():
        tasks.setdefault(task.service_id, []).append(task)
    nodes_by_id = {one.id: one for one in nodes}
    hostnames = {one.id: one.hostname for one in nodes}
    explained = 0
    for service in services:
        found = summarize(service, tasks.get(service.id, ()), time.time(), nodes_by_id)
        reason = ""
        if found.pending_task and not stale and (explained := explained + 1) <= EXPLAINED_MAX:
            with suppress(NotFound):
                why = cluster.explain(by_id[found.pending_task])
                reason = specific_reason(why) if why.rejections else ""
        state = service_state(service, found)
        if state == "incomplete":
            reason = describe_activity(tasks.get(service.id, ()), hostnames)
        container = service.spec.task.container
        yield {
            "id": service.id,
            "name": service.spec.name,
            "mode": MODE_WORDS[type(service.spec.mode)],
            "running": found.running,
            "wanted": found.wanted,
            "completed": found.completed,
            "state": state,
            "image": container.image if container else "",
            "ports": _ports(service),
            "error": found.error,
            "problem": found.problem,
            "reason": reason,
            "note": service_note(service),
        }


def _ports(service: Service) -> list[str]:
    ports = service.endpoint.ports if service.endpoint else ()
    return [f"{one.published_port}->{one.target_port}/{one.protocol}" for one in ports]


@click.command()
@click.option(
    "--check",
    is_flag=True,
    help="Exit 1 if there is no leader, a node has a fault, or a service fails or lacks tasks.",
)
@CONTROL
@JSON
def status(check: bool, control: str, as_json: bool) -> None:
    """Show the state of the swarm, and what is wrong with it."""
    with connected(control) as cluster:
        found = cluster.status()
        try:
            problems = _swarm_status(cluster, found) if found.managers else _worker_status(found)
        except Unavailable:  # the leader was lost after the status was read
            problems = _swarm_status(cluster, cluster.status())
    if check and problems:
        raise click.exceptions.Exit(EXIT_UNHEALTHY)


def _worker_status(found: Status) -> list[str]:
    """Print the status of a node that has no copy of the swarm's state; return its problems."""
    problems = [] if found.has_session else [f"no session with a manager: {found.reason}"]
    problems += [found.problem] if found.problem else []
    print_result(
        {"swarm": found.swarm_id, "role": found.role, "problems": problems},
        f"{found.hostname} is a {found.role}; ask a manager for the state of the swarm",
        *(f"  {one}" for one in problems),
    )
    return problems


def _swarm_status(cluster: Cluster, found: Status) -> list[str]:
    """Print the state of the swarm, and return its problems."""
    from pyswarm.orchestrator.diagnosis import UNHEALTHY_STATES

    leader = next((one.hostname for one in found.managers if one.is_leader), None)
    nodes = [one.value for one in cluster.nodes.list(stale=leader is None)]
    services = list(_service_rows(cluster, nodes, stale=leader is None))
    behind = [row for row in services if row["state"] in UNHEALTHY_STATES]
    problems = list(_node_problems(found, nodes))
    for row in behind:
        count = f"{row['running']} of {row['wanted']} tasks run" if row["wanted"] else ""
        problems.append(
            ": ".join(filter(None, (row["name"], count, row["problem"], row["reason"])))
        )
    stale = " (last known)" if leader is None else ""
    voters = sum(one.is_voter for one in found.managers)
    keys = ("running", "wanted", "error", "reason")
    print_result(
        {
            "swarm": found.swarm_id,
            "role": found.role,
            "managers": [
                {"node": one.hostname, "leader": one.is_leader, "reachability": one.reachability}
                for one in found.managers
            ],
            "nodes": dict(found.nodes),
            "services": len(services),
            "tasks": dict(found.tasks),
            "behind": [{"service": x["name"], **{key: x[key] for key in keys}} for x in behind],
            "stale_since": found.stale_since,
            "problems": problems,
        },
        f"managers  {voters}, {'no leader' if leader is None else f'{leader} leads'}",
        f"nodes     {_format_counts(found.nodes)}{stale}",
        f"services  {len(services)}, {len(behind) or 'none'} behind{stale}",
        f"tasks     {_format_counts(found.tasks)}{stale}",
        *(f"  {one}" for one in problems),
    )
    return problems


def _node_problems(found: Status, nodes: Sequence[Node]) -> Iterator[str]:
    from pyswarm.orchestrator.diagnosis import node_problem

    if not any(one.is_leader for one in found.managers):
        since = f": the state shown is from {format_time(x)}" if (x := found.stale_since) else ""
        yield f"the swarm has no leader, so nothing can change{since}"
        if found.problem:  # without a leader, it is not recorded in the node's object
            yield f"node {found.hostname}: {found.problem}"
    lost = {one.node_id for one in found.managers if one.reachability == "unreachable"}
    yield from filter(None, (node_problem(one, is_unreachable=one.id in lost) for one in nodes))


def _format_counts(found: Mapping[str, int]) -> str:
    return ", ".join(f"{number} {state}" for state, number in found.items()) or "none"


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
        only = {x.id for x in cluster.services.list(stale=stale, **filters)} if filters else None
        print_services(cluster, only, quiet=quiet, stale=stale)


def print_services(
    cluster: Cluster, only: Collection[str] | None = None, *, quiet: bool, stale: bool
) -> None:
    """Print all services, or ``only`` those with these ids."""
    from pyswarm.orchestrator.event_messages import describe_error

    nodes = [one.value for one in cluster.nodes.list(stale=stale)]
    rows = [
        x for x in _service_rows(cluster, nodes, stale=stale) if only is None or x["id"] in only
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
                names, lambda name: cluster.tasks.list(stale=stale, **filters, **{kind: name})
            )
        else:
            lists = [cluster.tasks.list(stale=stale, **filters)]
    tasks = list({one.id: one.value for listed in lists for one in listed}.values())
    ended = ended or "desired_state" in filters
    live = [task for task in tasks if ended or task.desired_state <= TaskState.RUNNING]
    live.sort(key=lambda task: (task.service_name, task.slot))
    failures = last_failures(tasks)
    why = {
        task.id: failures.get(slot_identity(task), "")
        for task in live
        if task.state < TaskState.RUNNING
    }
    print_tasks(live, nodes, as_json, why, quiet=quiet)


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
        of = service_or_task(cluster, reference)
        options: dict[str, Any] = {"follow": follow, "timestamps": timestamps}
        options |= {"tail": tail} if tail else {}
        options |= {"since": since} if since else {}
        with of.logs(**options) as lines:
            waiting_for("" if follow else "the logs from the nodes")
            for line in lines:
                if as_json:
                    form = {"task": line.task_name, "stream": line.stream, "time": line.time}
                    print_json({**form, "text": line.text})
                else:
                    # a task with a terminal ends its lines with CR LF
                    text = str(line).removesuffix("\r")
                    print_line(f"{line.task_name.rpartition('.')[0]} | {text}")
