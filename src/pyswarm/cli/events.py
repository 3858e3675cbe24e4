"""``pyswarm events``: prints the swarm's changes as they happen."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from pyswarm.cli.address import CONTROL, connected
from pyswarm.cli.output import format_time, json_option, print_json, print_line, wants_json
from pyswarm.cli.waiting import waiting_for

if TYPE_CHECKING:
    from pyswarm import Event

FILTERS = ("type", "event", "service", "node")


@click.command()
@click.option(
    "-f",
    "--filter",
    "filters",
    multiple=True,
    metavar="KEY=VALUE",
    help="Show only type=KIND, event=create|update|remove, service=NAME or node=NAME (repeatable).",
)
@click.option(
    "--after", metavar="POSITION", help="Resume after this `position` of an event in JSON."
)
@CONTROL
@json_option("Print every change, as one JSON object a line.")
def events(filters: tuple[str, ...], after: str | None) -> None:
    """Print changes in the swarm as they happen, until Ctrl-C."""
    wanted: dict[str, list[Any]] = {}
    for key, _, value in (text.partition("=") for text in filters):
        if key not in FILTERS or not value:
            raise click.UsageError(f"--filter takes KEY=VALUE with the keys {', '.join(FILTERS)}")
        wanted.setdefault(key, []).append(value)
    kinds = wanted.pop("type", None)
    with connected() as cluster, cluster.events(after, kinds=kinds) as stream:
        waiting_for("")
        nodes = {node.id: node.name for node in cluster.nodes.list(stale=True)}
        for event in stream:
            if event.kind == "node":
                nodes[event.id] = event.name
            fields = _filter_values(event, nodes)
            if not all(fields.get(key) in values for key, values in wanted.items()):
                continue
            if wants_json():
                print_json(event.to_dict())
            elif line := _describe_event(event, nodes):
                print_line(f"{format_time(event.time)}  {line}")


def _filter_values(event: Event, nodes: Mapping[str, str]) -> dict[str, str]:
    """Return the values of an event that filters compare with."""
    from pyswarm.model import Task

    fields = {"event": event.action, event.kind: event.name}
    if isinstance(task := event.new or event.old, Task):
        fields |= {"service": task.service_name, "node": nodes.get(task.node_id, "")}
    return fields


def _describe_event(event: Event, nodes: Mapping[str, str]) -> str:
    """Describe an event; "" for the intermediate steps of a task."""
    from pyswarm._core.orchestrator.event_messages import describe_change

    line = describe_change(event.old, event.new, event.because, nodes)
    return line or ("" if event.kind == "task" else str(event))
