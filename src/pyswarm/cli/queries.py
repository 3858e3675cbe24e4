"""Commands that query a swarm: status, ls, ps, logs, explain, whatif, rebalance, check, export.

``pyswarm --on ADDRESS`` names the swarm: a daemon's control socket, or whatever else
:meth:`pyswarm.Cluster.connect` takes, such as ``docker``. All but ``rebalance`` only read. Output
is in columns, for people and pipes; ``--json`` prints one value for programs.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from pyswarm.cli.address import CONTROL, connected
from pyswarm.cli.output import (
    JSON,
    print_json,
    print_line,
    print_report,
    print_tasks,
    table,
    write_files,
)
from pyswarm.cli.stack import yaml_of
from pyswarm.model.specs import MODE_WORDS

if TYPE_CHECKING:
    from pyswarm.model import Service, Task
    from pyswarm.node.whatif import WhatIf
    from pyswarm.orchestrator.diagnosis import Diagnosis

EXIT_NO = 1  # the exit code of `check` and `rebalance`, if something is wrong
PORTS_SHOWN = 3


# -- the present state


@click.command()
@CONTROL
@JSON
def status(control: str, as_json: bool) -> None:
    """Show the state of the swarm, and the services that have not converged."""
    with connected(control) as cluster:
        found = cluster.status()
        services = [one.value for one in cluster.services.list()]
        tasks = _by_service(one.value for one in cluster.tasks.list())
    behind = [
        {
            "service": one.spec.name,
            "running": running,
            "wanted": wanted,
            "error": _format_diagnosis(trouble, as_json),
        }
        for one in services
        for running, wanted, trouble in [_count(one, tasks.get(one.id, ()))]
        if running < wanted or trouble is not None
    ]
    if as_json:
        managers = [
            {"node": one.hostname, "leader": one.is_leader, "reachability": one.reachability}
            for one in found.managers
        ]
        form = {"swarm": found.swarm_id, "managers": managers, "nodes": dict(found.nodes)}
        print_json(
            {**form, "services": len(services), "tasks": dict(found.tasks), "behind": behind}
        )
        return
    leader = next((one.hostname for one in found.managers if one.is_leader), "")
    print_line(f"managers  {len(found.managers)}, {f'{leader} leads' if leader else 'no leader'}")
    print_line(f"nodes     {_counts(found.nodes)}")
    print_line(f"services  {len(services)}, {len(behind) or 'none'} behind")
    print_line(f"tasks     {_counts(found.tasks)}")
    for one in behind:
        error = f": {one['error']}" if one["error"] else ""
        print_line(f"  {one['service']}: {one['running']} of {one['wanted']} tasks run{error}")


def _counts(found: Mapping[str, int]) -> str:
    return ", ".join(f"{number} {state}" for state, number in found.items()) or "none"


def _by_service(tasks: Iterable[Task]) -> dict[str, list[Task]]:
    found: dict[str, list[Task]] = {}
    for task in tasks:
        found.setdefault(task.service_id, []).append(task)
    return found


def _count(service: Service, tasks: Collection[Task]) -> tuple[int, int, Diagnosis | None]:
    """Return how many tasks run, how many are wanted, and what is wrong with them."""
    from pyswarm.model import Replicated, TaskState
    from pyswarm.orchestrator.diagnosis import trouble_of

    live = [task for task in tasks if task.desired_state <= TaskState.RUNNING]
    running = sum(task.state is TaskState.RUNNING for task in live)
    mode = service.spec.mode
    wanted = mode.replicas if isinstance(mode, Replicated) else len(live)
    found = trouble_of(tasks, service.spec_version)
    counts = found is not None and (running < wanted or time.time() < found.until)
    return running, wanted, found if counts else None


@click.command()
@CONTROL
@JSON
def ls(control: str, as_json: bool) -> None:
    """List the services, with their running and wanted tasks."""
    from pyswarm.node.explain import service_note

    with connected(control) as cluster:
        services = [one.value for one in cluster.services.list()]
        tasks = _by_service(one.value for one in cluster.tasks.list())
    rows = []
    for service in services:
        running, wanted, trouble = _count(service, tasks.get(service.id, ()))
        container = service.spec.task.container
        rows.append(
            {
                "name": service.spec.name,
                "mode": MODE_WORDS[type(service.spec.mode)],
                "running": running,
                "wanted": wanted,
                "image": container.image if container else "",
                "ports": _ports(service),
                "error": _format_diagnosis(trouble, as_json),
                "note": service_note(service),
            }
        )
    if as_json:
        print_json(rows)
        return
    shown = [
        (
            *(row["name"], row["mode"], f"{row['running']}/{row['wanted']}", row["image"]),
            *(", ".join(row["ports"][:PORTS_SHOWN]), row["error"] or _plainly(row["note"])),
        )
        for row in rows
    ]
    table(("NAME", "MODE", "TASKS", "IMAGE", "PORTS", "NOTE"), shown)


def _format_diagnosis(trouble: Diagnosis | None, as_json: bool) -> str:
    """Return the error as a plain description, or in Docker's wording for programs."""
    if trouble is None:
        return ""
    return trouble.error if as_json else str(trouble)


def _plainly(error: str) -> str:
    from pyswarm.orchestrator.event_messages import describe_error

    return describe_error(error)


def _ports(service: Service) -> list[str]:
    ports = service.endpoint.ports if service.endpoint else ()
    return [f"{one.published_port}->{one.target_port}/{one.protocol}" for one in ports]


@click.command()
@click.argument("service", required=False)
@click.option("-a", "--all", "ended", is_flag=True, help="Show tasks that have ended, too.")
@CONTROL
@JSON
def ps(service: str | None, ended: bool, control: str, as_json: bool) -> None:
    """List the tasks, of one SERVICE or of all."""
    from pyswarm.model import TaskState
    from pyswarm.orchestrator.diagnosis import last_failures, place_of

    with connected(control) as cluster:
        nodes = {node.id: node.hostname for node in cluster.nodes.list()}
        found = cluster.tasks.list(**({"service": service} if service else {}))
        tasks = [one.value for one in found]
    live = [task for task in tasks if ended or task.desired_state <= TaskState.RUNNING]
    live.sort(key=lambda task: (task.service_name, task.slot))
    failures = last_failures(tasks)
    why = {
        task.id: failures.get(place_of(task), "") for task in live if task.state < TaskState.RUNNING
    }
    print_tasks(live, nodes, as_json, why)


@click.command()
@click.argument("reference", metavar="SERVICE|TASK")
@click.option("-f", "--follow", is_flag=True, help="Keep streaming new output.")
@click.option("-n", "--tail", metavar="N", help="The last N lines of each task.")
@click.option(
    "--since",
    metavar="TIME",
    help="Show only lines since this time: a duration such as 10m, or a date and time.",
)
@click.option("-t", "--timestamps", is_flag=True, help="Show the time of each line.")
@CONTROL
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object a line.")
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
    from pyswarm.errors import NotFound

    with connected(control) as cluster:
        try:
            of: Any = cluster.services.get(reference)
        except NotFound:
            of = cluster.tasks.get(reference)
        options: dict[str, Any] = {"follow": follow, "timestamps": timestamps}
        options |= {"tail": tail} if tail else {}
        options |= {"since": since} if since else {}
        with of.logs(**options) as lines:
            for line in lines:
                if as_json:
                    form = {"task": line.task_name, "stream": line.stream, "time": line.time}
                    print_json({**form, "text": line.text})
                else:
                    # a task with a terminal ends its lines with CR LF
                    text = str(line).removesuffix("\r")
                    print_line(f"{line.task_name.rpartition('.')[0]} | {text}")


# -- why, and what if


@click.command()
@click.argument("reference", metavar="SERVICE|TASK")
@CONTROL
@JSON
def explain(reference: str, control: str, as_json: bool) -> None:
    """Explain why each task is on its node, or what each node lacks for it."""
    from pyswarm.node.explain import service_note
    from pyswarm.scheduler.explain import together

    with connected(control) as cluster:
        found = cluster.explain(reference)
        explanations = found if isinstance(found, tuple) else (found,)
        names = {one.id: one.name for one in cluster.tasks.list()}
        service = cluster.services.get(reference).value if isinstance(found, tuple) else None
    if as_json:
        print_json([explanation_form(one, names.get(one.task_id, "")) for one in explanations])
        return
    if service is not None and (note := service_note(service)):
        print_line(_plainly(note))
    for one in explanations:
        head = one.reason or (f"placed on {one.node}" if one.node else "unknown")
        print_line(f"{names.get(one.task_id, one.task_id).rpartition('.')[0]}: {head}")
        for line in filter(None, (one.note, one.lacks)):
            print_line(f"  {line}")
        for candidate in one.ranking:
            print_line(f"  {str(candidate).strip()}")
        for kind, nodes in one.rejections.items():
            for line in together(nodes):
                print_line(f"  {kind}: {line}")


def explanation_form(one: Any, name: str) -> dict[str, Any]:
    """Return an explanation as plain data."""
    import attrs

    return {
        "task": one.task_id,
        "name": name,
        "node": one.node,
        "reason": one.reason,
        "note": one.note,
        "lacks": one.lacks,
        "rejections": {
            kind: [attrs.asdict(node) for node in nodes] for kind, nodes in one.rejections.items()
        },
        "ranking": [attrs.asdict(candidate) for candidate in one.ranking],
    }


@click.command()
@click.option("--drain", multiple=True, metavar="NODE", help="A node is drained (repeatable).")
@click.option(
    "--lose",
    multiple=True,
    metavar="NODE|LABEL=VALUE",
    help="Simulate the loss of a node, or of all nodes with this label (repeatable).",
)
@click.option(
    "--scale", multiple=True, metavar="SERVICE=N", help="A service gets N tasks (repeatable)."
)
@click.option("--remove", multiple=True, metavar="SERVICE", help="A service goes (repeatable).")
@CONTROL
@JSON
def whatif(
    drain: tuple[str, ...],
    lose: tuple[str, ...],
    scale: tuple[str, ...],
    remove: tuple[str, ...],
    control: str,
    as_json: bool,
) -> None:
    """Show which tasks would stop, and where new ones would start. Nothing is changed."""
    if not (drain or lose or scale or remove):
        raise click.UsageError("nothing would change: give --drain, --lose, --scale or --remove")
    changes: dict[str, Any] = {
        "drain": [_meant(word) for word in drain],
        "lose": [_meant(word) for word in lose],
        "scale": dict(map(_scaled, scale)),
        "remove": list(remove),
    }
    with connected(control) as cluster:
        plan: WhatIf = cluster.plan(**changes)
        nodes = {node.id: node.hostname for node in cluster.nodes.list()}
    if as_json:
        print_json(plan_form(plan, nodes))
        return
    print_report(plan)
    for task in sorted(plan.stopped, key=lambda task: (task.service_name, task.slot)):
        name, node = task.name.rpartition(".")[0], nodes.get(task.node_id, "no node")
        print_line(f"  {name} stops on {node}")


def _meant(word: str) -> str:
    """Return a node's name as it is, and ``LABEL=VALUE`` as a constraint."""
    label, sign, value = word.partition("=")
    if not sign or value.startswith("=") or label.endswith("!"):
        return word
    return f"{label if '.' in label else f'node.labels.{label}'}=={value}"


def _scaled(word: str) -> tuple[str, int]:
    service, _, number = word.rpartition("=")
    if not service or not number.isdecimal():
        raise click.UsageError(f"--scale takes SERVICE=N, such as web=9, not {word!r}")
    return service, int(number)


def plan_form(plan: WhatIf, nodes: Mapping[str, str]) -> dict[str, Any]:
    """Return a plan as plain data."""
    return {
        "stop": [
            {"service": one.service_name, "slot": one.slot, "node": nodes.get(one.node_id, "")}
            for one in plan.stopped
        ],
        "start": [
            {"service": one.service, "slot": one.slot, "node": one.node}
            for one in plan.placement.assignments
        ],
        "wait": [
            {"service": service, "tasks": count, "reason": reason}
            for service, count, reason in plan.placement.pending_counts()
        ],
        "warning": plan.warning,
    }


@click.command()
@CONTROL
@JSON
def check(control: str, as_json: bool) -> None:
    """Check the swarm's invariants: addresses, ports, reservations, references.

    Exits 1 if one is broken.
    """
    with connected(control) as cluster:
        broken = cluster.check()
    if as_json:
        print_json([{"invariant": one.invariant, "message": one.message} for one in broken])
    else:
        for one in broken:
            print_line(str(one))
        print_line(f"{len(broken) or 'no'} violation{'' if len(broken) == 1 else 's'}")
    if broken:
        raise click.exceptions.Exit(EXIT_NO)


@click.command()
@click.argument("folder", type=click.Path(file_okay=False, path_type=Path))
@click.option("--name", default="swarm", show_default=True, help="The name of the stack.")
@CONTROL
@JSON
def export(folder: Path, name: str, control: str, as_json: bool) -> None:
    """Write all services of the swarm into FOLDER, as a compose file with their networks, configs
    and the nodes' labels.

    Any swarm can deploy the file, including pyswarm on a laptop. BY-HAND.txt lists what you must
    add, such as the contents of secrets, which cannot be read.
    """
    with connected(control) as cluster:
        found = cluster.stacks.export(name, everything=True)
    by_hand = "".join(f"{line}\n" for line in found.by_hand)
    files = {f"{name}.yml": yaml_of(found.data).encode(), **found.files}
    files["BY-HAND.txt"] = by_hand.encode()
    write_files(folder, files)
    if as_json:
        print_json({"files": list(files), "by_hand": list(found.by_hand)})
        return
    print_line(f"{folder}: {', '.join(files)}")
    for line in found.by_hand:
        print_line(line, err=True)


@click.command()
@click.argument("services", metavar="[SERVICE]...", nargs=-1)
@click.option("--dry-run", is_flag=True, help="Only show which tasks would move, and why.")
@click.option("--max-moves", type=click.IntRange(min=1), metavar="N", help="Move N tasks at most.")
@CONTROL
@JSON
def rebalance(
    services: tuple[str, ...], dry_run: bool, max_moves: int | None, control: str, as_json: bool
) -> None:
    """Move tasks to where they would be placed now, as after a node came back or was added.

    Each new task is healthy before the old one stops. Stops and exits 1 if a task could not be
    moved.
    """
    with connected(control, write=True) as cluster:
        found = cluster.rebalance(services or None, max_moves=max_moves, dry_run=dry_run)
    if as_json:
        made = dict.fromkeys(found.made)
        moves = [
            {
                "service": move.service,
                "slot": move.slot,
                "from": move.node,
                "to": move.target,
                "reason": move.reason,
                "moved": move in made,
            }
            for move in found.moves
        ]
        print_json({"moves": moves, "failure": found.failure})
    else:
        print_report(found)
    if found.failure:
        raise click.exceptions.Exit(EXIT_NO)


COMMANDS = (status, ls, ps, logs, explain, whatif, rebalance, check, export)
