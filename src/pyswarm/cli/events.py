"""``pyswarm events`` and ``pyswarm objects``: the swarm's changes, and applications' objects."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import attrs
import click

from pyswarm.cli.address import CONTROL, STALE, connected
from pyswarm.cli.formatting import FORMAT, chosen_template, go_fields
from pyswarm.cli.output import (
    JSON,
    PRETTY,
    format_time,
    json_option,
    print_inspected,
    print_json,
    print_line,
    print_objects,
    print_rows,
)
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
def events(filters: tuple[str, ...], after: str | None, control: str, as_json: bool) -> None:
    """Print changes in the swarm as they happen, until Ctrl-C."""
    wanted: dict[str, list[Any]] = {}
    for key, _, value in (text.partition("=") for text in filters):
        if key not in FILTERS or not value:
            raise click.UsageError(f"--filter takes KEY=VALUE with the keys {', '.join(FILTERS)}")
        wanted.setdefault(key, []).append(value)
    kinds = wanted.pop("type", None)
    with connected(control) as cluster, cluster.events(after, kinds=kinds) as stream:
        waiting_for("")
        nodes = {node.id: node.name for node in cluster.nodes.list(stale=True)}
        for event in stream:
            if event.kind == "node":
                nodes[event.id] = event.name
            fields = _filter_values(event, nodes)
            if not all(fields.get(key) in values for key, values in wanted.items()):
                continue
            if as_json:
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
    from pyswarm.orchestrator.event_messages import describe_change

    line = describe_change(event.old, event.new, event.because, nodes)
    return line or ("" if event.kind == "task" else str(event))


@attrs.frozen
class _AnySpec:
    """Stands in for an application's class; ``to_dict`` returns the stored spec regardless."""


@click.command()
@click.argument("kind", required=False)
@click.argument("name", required=False)
@PRETTY
@FORMAT
@STALE
@CONTROL
@JSON
def objects(
    kind: str | None, name: str | None, pretty: bool, stale: bool, control: str, as_json: bool
) -> None:
    """List the objects that applications have stored, or print one.

    Without KIND, the objects of all kinds are listed.
    """
    with connected(control) as cluster:
        if kind and name:
            handle = cluster.objects(_AnySpec, kind=kind).get(name, stale=stale)
            if chosen_template() is None:
                print_objects(handle.to_dict(), pretty=pretty)
            else:
                print_inspected([handle.to_dict()], go_fields, pretty=pretty)
            return
        stale_option = {"stale": True} if stale else {}  # older daemons do not know the keyword
        kinds = [kind] if kind else cluster.object_kinds(**stale_option)
        rows = [
            obj.to_dict()
            for each_kind in kinds
            for obj in cluster.objects(_AnySpec, kind=each_kind).list(stale=stale)
        ]

    def status(row: dict[str, Any]) -> str:
        if row["error"] or row["pending_delete"]:
            return f"error: {row['error']}" if row["error"] else "being removed"
        return json.dumps(row["status"], ensure_ascii=False) if row["status"] else ""

    if pretty:
        print_inspected(rows, go_fields, pretty=True)
    else:
        print_rows(
            rows,
            *("kind", "name", "generation", status, "labels"),
            extra_template_fields=lambda row: {
                "spec": json.dumps(row["spec"], ensure_ascii=False),
                "status": status(row),
            },
        )
