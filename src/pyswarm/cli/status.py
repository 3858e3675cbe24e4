"""Commands that show the current state of a swarm: status, ls, ps and logs."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from pyswarm.cli.address import CONTROL, connected
from pyswarm.cli.completion import SERVICES
from pyswarm.cli.names import for_each_name
from pyswarm.cli.options import (
    CONNECTING,
    NO_TRUNC,
    QUIET_LIST,
    READING,
    filter_option,
    list_matching,
    with_options,
)
from pyswarm.cli.output import (
    format_time,
    json_option,
    print_json,
    print_line,
    print_result,
    print_rows,
    print_tasks,
    wants_json,
)
from pyswarm.cli.waiting import waiting_for
from pyswarm.errors import NotFound, SwarmError, Unavailable
from pyswarm.model import Node, NodeState, Service, Task, TaskState
from pyswarm.model.specs import MODE_WORDS
from pyswarm.model.strings import abridged, quantity

if TYPE_CHECKING:
    from pyswarm import Health, Status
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
    raise NotFound(f"service or task {reference} not found", hint="`pyswarm ls` lists the services")


def _service_rows(cluster: Cluster, nodes: Sequence[Node], stale: bool) -> Iterator[dict[str, Any]]:
    """Yield the state of each service as plain data."""
    from pyswarm._core.orchestrator.conditions import service_note
    from pyswarm._core.orchestrator.diagnosis import (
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
            reason = describe_activity(tasks.get(service.id, ()), nodes_by_id)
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
    return [
        "127.0.0.1:" * port.is_loopback
        + f"{port.published_port}->{port.target_port}/{port.protocol}"
        for port in ports
    ]


@click.command()
@click.option(
    "--check",
    is_flag=True,
    help="Exit 1 if the swarm has a problem that is more than a warning.",
)
@CONNECTING
def status(check: bool) -> None:
    """Show the state of the swarm, and what is wrong with it."""
    with connected() as cluster:
        try:
            health = _print_status(cluster)
        except Unavailable:  # the leader was lost after the status was read
            health = _print_status(cluster)
    if check and not health.is_healthy:
        raise click.exceptions.Exit(EXIT_UNHEALTHY)


def _print_status(cluster: Cluster) -> Health:
    node_status, health = cluster.status(), cluster.health()
    if node_status.managers:
        fields, lines = _swarm_status(cluster, node_status)
    else:  # this node has no copy of the swarm's state
        name, role = node_status.hostname, node_status.role
        fields, lines = {}, [f"{name} is a {role}; ask a manager for the state of the swarm"]
    print_result(
        {
            "swarm": node_status.swarm_id,
            "role": node_status.role,
            **fields,
            "problems": [one.message for one in health.problems if one.severity == "error"],
            "health": health.to_dict(),
        },
        *lines,
        *_problem_lines(health, fields.get("behind", ())),
    )
    return health


def _problem_lines(health: Health, degraded: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return one line for each problem. That of a service gains the specific reason, if known."""
    reasons = {row["service"]: row["reason"] for row in degraded}
    lines = []
    for problem in health.problems:
        text = problem.message
        reason = reasons.get(text.partition(":")[0], "") if problem.code == "service" else ""
        if reason not in text:
            description, _, advice = text.rpartition("; ")
            text = f"{description}: {reason}; {advice}"
        lines.append(f"  {'warning: ' if problem.severity == 'warning' else ''}{text}")
    return ["", "Problems", *lines] if lines else []


def _swarm_status(cluster: Cluster, node_status: Status) -> tuple[dict[str, Any], list[str]]:
    """Describe the state of the swarm, as JSON fields and as lines."""
    from pyswarm._core.orchestrator.diagnosis import UNHEALTHY_STATES
    from pyswarm.model.encoding.formats import FORMAT, format_of
    from pyswarm.model.settings.label_settings import AFFECTS_HEALTH

    leader = next((manager.hostname for manager in node_status.managers if manager.is_leader), None)
    is_stale = leader is None or node_status.is_catching_up
    nodes = [node.value for node in cluster.nodes.list(stale=is_stale)]
    services = list(_service_rows(cluster, nodes, is_stale))
    behind = [row for row in services if row["state"] in UNHEALTHY_STATES]
    if behind:
        exempt = cluster.services.list(label={AFFECTS_HEALTH: "false"}, stale=is_stale)
        exempt_ids = {service.id for service in exempt}
        behind = [row for row in behind if row["id"] not in exempt_ids]
    stale = " (last known)" if is_stale else ""
    voters = sum(manager.is_voter for manager in node_status.managers)
    spares = len(node_status.managers) - voters
    members = f"{voters} and {quantity(spares, 'spare')}" if spares else voters
    since = node_status.stale_since
    no_leader = f"no leader; the state shown is from {format_time(since)}" if since else "no leader"
    awaited = [] if is_stale else _awaited_by_rotation(cluster, nodes)
    format, delay = node_status.format, node_status.format_delay
    if not delay and len({format_of(node.description) for node in nodes}) > 1:
        from pyswarm._core.node.members.upgrade import describe_upgrade

        delay = describe_upgrade(nodes)  # a manager of 1.5 does not know of newer formats
    keys = ("running", "wanted", "error", "reason")
    fields = {
        "managers": [
            {
                "node": manager.hostname,
                "leader": manager.is_leader,
                "voter": manager.is_voter,
                "reachability": manager.reachability,
            }
            for manager in node_status.managers
        ],
        "nodes": dict(node_status.nodes),
        "services": len(services),
        "tasks": dict(node_status.tasks),
        "behind": [{"service": row["name"], **{key: row[key] for key in keys}} for row in behind],
        "stale_since": since,
        "format": format,
        "format_delay": delay,
        "rotation_waits_for": awaited,
    }
    storage = "; ".join(filter(None, (str(format or "unknown"), delay)))
    degraded = f" ({len(behind)} degraded)" if behind else ""
    lag = node_status.backup_lag_s
    return fields, [
        f"managers  {members} ({no_leader if leader is None else f'leader: {leader}'})",
        f"nodes     {_format_counts(node_status.nodes)}{stale}",
        f"services  {len(services) or 'none'}{degraded}{stale}",
        f"tasks     {_format_counts(_task_counts(cluster, node_status, nodes))}{stale}",
        *_lock_lines(cluster),
        *([f"backup    {lag:.1f} s behind"] if lag is not None else []),
        *([f"format    {storage}"] if delay or 0 < format < FORMAT else []),
        *([f"rotation  waiting for {abridged(awaited)}"] if awaited else []),
    ]


def _task_counts(cluster: Cluster, node_status: Status, nodes: Sequence[Node]) -> Counter[str]:
    """Count the tasks by state. Whether a task on a silent node still runs is unknown."""
    counts = Counter(node_status.tasks)
    if silent := [node.id for node in nodes if node.state is not NodeState.READY]:
        tasks = cluster.tasks.list(node=silent, stale=True)
        counts["unknown"] = sum(task.state is TaskState.RUNNING for task in tasks)
        counts["running"] -= counts["unknown"]
    return +counts


def _lock_lines(cluster: Cluster) -> Iterator[str]:
    try:
        held = [lock for lock in cluster.locks.list(stale=True) if lock.is_held]
    except SwarmError:  # a Docker swarm has no locks, and a credential may not list them
        return
    if names := sorted({lock.name for lock in held if not lock.partitions}):
        yield f"locks     {abridged(names)}"
    for name, total in {lock.name: lock.partitions for lock in held if lock.partitions}.items():
        owned = sum(len(lock.owned) for lock in held if lock.name == name)
        yield f"work      {name}: {owned} of {quantity(total, 'partition')} assigned"


def _awaited_by_rotation(cluster: Cluster, nodes: Sequence[Node]) -> list[str]:
    """Return the names of the nodes for which a rotation of the root waits."""
    with suppress(SwarmError):  # not every kind of connection reports rotations
        progress, names = cluster.ca_rotation(), {node.id: node.hostname for node in nodes}
        return [names.get(id) or id for id in progress.waiting]
    return []


def _format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{number} {state}" for state, number in counts.items()) or "none"


@click.command()
@filter_option("mode")
@QUIET_LIST
@READING
def ls(filters: dict[str, Any], quiet: bool, stale: bool) -> None:
    """List the services, with their running and wanted tasks."""
    with connected() as cluster:
        only = None
        if filters:
            only = {service.id for service in list_matching(cluster.services, filters, stale=stale)}
        print_services(cluster, only, quiet=quiet, stale=stale)


def print_services(
    cluster: Cluster, only: Collection[str] | None = None, *, quiet: bool, stale: bool
) -> None:
    """Print all services, or ``only`` those with these ids."""
    from pyswarm._core.orchestrator.diagnosis import RESTING_JOB_STATES
    from pyswarm._core.orchestrator.event_messages import describe_error

    nodes = [node.value for node in cluster.nodes.list(stale=stale)]
    rows = [
        row for row in _service_rows(cluster, nodes, stale) if only is None or row["id"] in only
    ]

    def tasks(row: dict[str, Any]) -> str:
        done = f"{row['completed']}/{row['wanted']} completed"
        if row["state"] in ("completed", "scheduled"):
            return done if row["state"] == "completed" else "scheduled"
        if row["state"] in RESTING_JOB_STATES:
            return f"{row['state']}, {done}"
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
    READING,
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
) -> None:
    """Print the tasks that match ``filters`` and belong to one of the named services or nodes,
    depending on ``kind``. Without names, the tasks of all of them are printed."""
    from pyswarm._core.orchestrator.diagnosis import last_failures, slot_identity
    from pyswarm.model import TaskState

    if kind in filters:
        raise click.UsageError(f"--filter cannot select by {kind}, which the arguments do")
    with connected() as cluster:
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

    def is_live(task: Task) -> bool:
        is_of_job = task.desired_state is TaskState.COMPLETE
        return (task.state if is_of_job else task.desired_state) <= TaskState.RUNNING

    live = [task for task in tasks if ended or is_live(task)]
    live.sort(key=lambda task: (task.service_name, task.slot))
    failures = last_failures(tasks)
    failure_by_task = {
        task.id: failures.get(slot_identity(task), "")
        for task in live
        if task.state < TaskState.RUNNING
    }
    print_tasks(live, nodes, failure_by_task, quiet=quiet)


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
) -> None:
    """Print the logs of a service or a task."""
    with connected() as cluster:
        handle = service_or_task(cluster, reference)
        options: dict[str, Any] = {"follow": follow, "timestamps": timestamps}
        options |= {"tail": tail} if tail else {}
        options |= {"since": since} if since else {}
        with handle.logs(**options) as lines:
            waiting_for("" if follow else "the logs from the nodes")
            for line in lines:
                if wants_json():
                    fields = {"task": line.task_name, "stream": line.stream, "time": line.time}
                    print_json({**fields, "text": line.text})
                else:
                    # a task with a terminal ends its lines with CR LF
                    text = str(line).removesuffix("\r")
                    print_line(f"{line.task_name.rpartition('.')[0]} | {text}")
