"""Commands that examine a swarm: explain, whatif, rebalance, check and export.

All but ``rebalance`` only read. They work on a pyswarm daemon and on a Docker swarm alike.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from pyswarm.cli.address import connected
from pyswarm.cli.completion import NODES, SERVICES, Completer
from pyswarm.cli.options import CONNECTING, QUIET_PROGRESS, TIMEOUT, counts
from pyswarm.cli.output import (
    print_json,
    print_line,
    print_report,
    print_result,
    wants_json,
    write_files,
    yaml_of,
)
from pyswarm.cli.status import service_or_task
from pyswarm.model import Service, Task
from pyswarm.model.strings import abridged, quantity

if TYPE_CHECKING:
    from pyswarm._core.node.queries.whatif import WhatIf
    from pyswarm.blocking import Cluster
    from pyswarm.scheduler import Explanation

EXIT_FAILED = 1  # the exit code of `check` and `rebalance`, if something is wrong


@click.command()
@click.argument("reference", metavar="SERVICE|TASK", shell_complete=SERVICES)
@click.option("--rank", is_flag=True, help="Also show how the nodes rank for each task.")
@CONNECTING
def explain(reference: str, rank: bool) -> None:
    """Explain why a service is not running, or why its tasks are where they are."""
    from pyswarm._core.orchestrator.event_messages import short_task_name

    with connected() as cluster:
        subject = service_or_task(cluster, reference).value
        if isinstance(subject, Service):
            explanations = cluster.explain(subject)
            tasks = {task.id: task.value for task in cluster.tasks.list(service=subject.id)}
        else:
            explanations, tasks = (cluster.explain(subject),), {subject.id: subject}
        if wants_json():
            names = {id: task.name for id, task in tasks.items()}
            print_json(
                [
                    explanation_to_dict(explanation, names.get(explanation.task_id, ""))
                    for explanation in explanations
                ]
            )
            return
        nodes = {node.id: node.name for node in cluster.nodes.list()}
        for line in _problem_lines(cluster, subject, list(tasks.values()), nodes):
            print_line(line)
    groups: dict[tuple[str, ...], list[str]] = {}
    for explanation in explanations:
        name = (
            short_task_name(tasks[explanation.task_id], nodes)
            if explanation.task_id in tasks
            else explanation.task_id
        )
        groups.setdefault(tuple(_placement_lines(explanation, rank)), []).append(name)
    for (head, *details), group in groups.items():
        print_line(f"{abridged(group)}: {head}")
        for line in details:
            print_line(f"  {line}")


def _problem_lines(
    cluster: Cluster, subject: Service | Task, tasks: Sequence[Task], nodes: Mapping[str, str]
) -> list[str]:
    """Return the lines that say what is wrong with a service or task, or that nothing is."""
    from pyswarm._core.orchestrator.conditions import is_cancelled, service_note
    from pyswarm._core.orchestrator.diagnosis import has_problem, latest_task, summarize
    from pyswarm._core.orchestrator.event_messages import describe_error, describe_problem
    from pyswarm.cli.progress import diagnose

    culprit, lines = latest_task(filter(has_problem, tasks)), []
    if isinstance(subject, Service):
        summary = summarize(
            subject, tasks, time.time(), {node.id: node.value for node in cluster.nodes.list()}
        )
        count = (
            f"{summary.completed} completed"
            if summary.is_completed
            else f"{summary.running} running"
        )
        note = "the job was cancelled" if is_cancelled(subject) else ""
        note = "; ".join(filter(None, (note, describe_error(service_note(subject)))))
        lines = [f"{subject.spec.name}: {count} of {summary.wanted} wanted{note and '; '}{note}"]
        culprit = culprit if culprit and describe_problem(culprit) in summary.problem else None
        if summary.problem and culprit is None and summary.problem != note:
            lines.insert(0, f"{subject.spec.name}: {summary.problem}")
    if culprit is not None:
        cause, *details = diagnose(cluster, culprit, tasks, nodes).lines()
        lines = [cause, *(f"  {line}" for line in details), *lines]
    return [*lines, ""] if lines else []


def _placement_lines(explanation: Explanation, rank: bool) -> Iterator[str]:
    """Yield a task's node, or why it has none, followed by the details."""
    from pyswarm.scheduler.explain import together

    yield explanation.reason or (
        f"placed on {explanation.node}" if explanation.node else "waits for a node"
    )
    yield from filter(None, (explanation.note, explanation.lacks, *explanation.errors))
    if rank:
        yield from (str(candidate).strip() for candidate in explanation.ranking)
    if rank or not explanation.node:
        for kind, nodes in explanation.rejections.items():
            yield from (f"{kind}: {line}" for line in together(nodes))


def explanation_to_dict(one: Any, name: str) -> dict[str, Any]:
    """Return an explanation as plain data."""
    import attrs

    return {
        "task": one.task_id,
        "name": name,
        "node": one.node,
        "reason": one.reason,
        "note": one.note,
        "lacks": one.lacks,
        "last_lines": list(one.last_lines),
        "rejections": {
            kind: [attrs.asdict(node) for node in nodes] for kind, nodes in one.rejections.items()
        },
        "ranking": [attrs.asdict(candidate) for candidate in one.ranking],
    }


def _change_option(flag: str, metavar: str, complete: Completer, what: str) -> Callable[[Any], Any]:
    text = f"Simulate {what} (repeatable)."
    return click.option(flag, multiple=True, metavar=metavar, shell_complete=complete, help=text)


@click.command()
@_change_option("--drain", "NODE", NODES, "draining a node")
@click.option("--graceful", is_flag=True, help="Simulate the drains as `node drain --graceful`.")
@_change_option(
    "--lose", "NODE|LABEL=VALUE", NODES, "the loss of a node, or of all nodes with this label"
)
@_change_option("--scale", "SERVICE=N", SERVICES, "scaling a service")
@_change_option("--remove", "SERVICE", SERVICES, "removing a service")
@CONNECTING
def whatif(
    drain: tuple[str, ...],
    graceful: bool,
    lose: tuple[str, ...],
    scale: tuple[str, ...],
    remove: tuple[str, ...],
) -> None:
    """Predict which tasks a change would stop and start. Nothing is changed."""
    if not (drain or lose or scale or remove):
        raise click.UsageError("nothing would change: give --drain, --lose, --scale or --remove")
    changes: dict[str, Any] = {"scale": counts(scale, "--scale"), "remove": list(remove)}
    if graceful and not drain:
        raise click.UsageError("--graceful needs --drain")
    with connected() as cluster:
        for key, words in ("drain", drain), ("lose", lose):
            changes[key] = [_node_selector(word, cluster.node_id) for word in words]
        if graceful:
            from pyswarm._core.node.queries.whatif import hypotheses

            changes = {"change": hypotheses(**changes, graceful=True)}
        plan: WhatIf = cluster.plan(**changes)
        nodes = {node.id: node.hostname for node in cluster.nodes.list()}
    if wants_json():
        print_json(plan_to_dict(plan, nodes))
        return
    print_report(plan)
    for task in sorted(plan.stopped, key=lambda task: (task.service_name, task.slot)):
        name, node = task.name.rpartition(".")[0], nodes.get(task.node_id, "no node")
        print_line(f"  {name} stops on {node}")


def _node_selector(word: str, own_id: str) -> str:
    """Return a node's name or id, and ``LABEL=VALUE`` as a constraint."""
    label, sign, value = word.partition("=")
    if not sign or value.startswith("=") or label.endswith("!"):
        return own_id if word == "self" else word
    return f"{label if '.' in label else f'node.labels.{label}'}=={value}"


def plan_to_dict(plan: WhatIf, nodes: Mapping[str, str]) -> dict[str, Any]:
    """Return a plan as plain data."""
    return {
        "stop": [
            {"service": task.service_name, "slot": task.slot, "node": nodes.get(task.node_id, "")}
            for task in plan.stopped
        ],
        "start": [
            {"service": assignment.service, "slot": assignment.slot, "node": assignment.node}
            for assignment in plan.placement.assignments
            if not plan.warning  # without a quorum, nothing starts
        ],
        "wait": [
            {"service": service, "tasks": count, "reason": reason}
            for service, count, reason in plan.placement.pending_counts()
        ],
        "warning": plan.warning,
        "missing": dict(plan.missing),
        "unfinished_drains": dict(plan.unfinished_drains),
        "left_volumes": list(plan.left_volumes),
    }


@click.command()
@CONNECTING
def check() -> None:
    """Check the swarm's internal invariants.

    They cover addresses, ports, reservations and references. Exits 1 if one is violated.
    """
    with connected() as cluster:
        violations = cluster.check()
    rows = [{"invariant": one.invariant, "message": one.message} for one in violations]
    summary = quantity(len(violations), "violation") if violations else "no violations"
    print_result(rows, *map(str, violations), summary)
    if violations:
        raise click.exceptions.Exit(EXIT_FAILED)


@click.command()
@click.argument("folder", type=click.Path(file_okay=False, path_type=Path))
@click.option("--name", default="swarm", show_default=True, help="The name of the stack.")
@CONNECTING
def export(folder: Path, name: str) -> None:
    """Write all services into FOLDER, as a compose file.

    The file includes their networks and configs, and the nodes' labels. Any swarm can deploy it,
    including pyswarm on a laptop. BY-HAND.txt lists what you must add, such as the contents of
    secrets, which cannot be read.
    """
    with connected() as cluster:
        exported = cluster.stacks.export(name, everything=True).for_docker()
    by_hand = "".join(f"{line}\n" for line in exported.by_hand)
    files = {f"{name}.yml": yaml_of(exported.data).encode(), **exported.files}
    files["BY-HAND.txt"] = by_hand.encode()
    write_files(folder, files)
    if wants_json():
        print_json({"files": list(files), "by_hand": list(exported.by_hand)})
        return
    print_line(f"{folder}: {', '.join(files)}")
    for line in exported.by_hand:
        print_line(line, err=True)


@click.command()
@click.argument("services", metavar="[SERVICE]...", nargs=-1, shell_complete=SERVICES)
@click.option("--dry-run", is_flag=True, help="Only show which tasks would move, and why.")
@click.option("--max-moves", type=click.IntRange(min=1), metavar="N", help="Move N tasks at most.")
@QUIET_PROGRESS
@TIMEOUT
@CONNECTING
def rebalance(
    services: tuple[str, ...],
    dry_run: bool,
    max_moves: int | None,
    quiet: bool,
    timeout: float | None,
) -> None:
    """Move tasks to where they would be placed now.

    Use it after a node came back or was added. Each new task is healthy before the old one stops.
    Stops and exits 1 if a task could not be moved.
    """
    from pyswarm.cli.progress import MoveProgress, show_progress

    with connected(write=True) as cluster:
        result = cluster.rebalance(services or None, max_moves=max_moves, dry_run=True)
        if result.moves and not dry_run:
            tasks = cluster.tasks.list(id=[move.task_id for move in result.moves])
            with show_progress(MoveProgress(cluster, [task.value for task in tasks]), quiet=quiet):
                result = cluster.rebalance(services or None, max_moves=max_moves, timeout=timeout)
    if wants_json():
        made = dict.fromkeys(result.made)
        moves = [
            {
                "service": move.service,
                "slot": move.slot,
                "from": move.node,
                "to": move.target,
                "reason": move.reason,
                "moved": move in made,
            }
            for move in result.moves
        ]
        print_json({"moves": moves, "failure": result.failure, "skipped": list(result.skipped)})
    else:
        print_report(result)
    if result.failure:
        raise click.exceptions.Exit(EXIT_FAILED)
