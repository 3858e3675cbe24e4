"""The output of all commands: columns for people and pipes, JSON for programs.

Text from specs, tasks and logs is not trusted. Commands print only through this module, which
escapes control characters, so that such text cannot control the terminal or forge a row.
"""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

import click

from pyswarm.model.strings import printable, printable_document, printable_lines

if TYPE_CHECKING:
    from pyswarm.model import Task

JSON = click.option("--json", "as_json", is_flag=True, help="Print one JSON value.")


def print_line(line: str, *, err: bool = False) -> None:
    """Print exactly one line."""
    click.echo(printable(line), err=err)


def print_report(report: object, *, err: bool = False) -> None:
    """Print an object whose ``str()`` has several lines, joined by ``printable_lines``."""
    click.echo(printable_lines(str(report).split("\n")), err=err)


def print_error(message: str) -> None:
    """Print a message on standard error. Lines after the first are indented, since they may come
    from a quoted value."""
    print_report(message.replace("\n", "\n  "), err=True)


def print_document(text: str) -> None:
    """Print JSON or YAML, as UTF-8 in any locale."""
    click.echo(printable_document(text).removesuffix("\n").encode())


def print_json(value: Any) -> None:
    """Print a value on one line."""
    print_document(json.dumps(value, default=str))


def write_files(folder: Path, files: Mapping[str, bytes]) -> None:
    """Write files by their paths below ``folder``, which is created if it is missing."""
    for path, content in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(content)


def table(heads: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print columns that are as wide as their content."""
    rows = [[printable(cell).replace("\t", " ") for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(heads, *rows, strict=True)]
    for row in (heads, *rows):
        cells = [cell.ljust(width) for cell, width in zip(row, widths, strict=True)]
        print_line("  ".join(cells).rstrip())


def print_tasks(
    tasks: Iterable[Task],
    nodes: Mapping[str, str],
    as_json: bool,
    failures: Mapping[str, str] = MappingProxyType({}),
) -> None:
    """Print tasks, with the host names of ``nodes`` by id. Errors are in plain words, except in
    JSON.

    ``failures`` has the reasons, by a task's id, why the attempts before it failed.
    """
    from pyswarm.model.backoff import retry_note
    from pyswarm.orchestrator.diagnosis import failed_before
    from pyswarm.orchestrator.event_messages import hindrance, label

    def error(task: Task) -> str:
        retry = retry_note(task, now)
        if as_json:
            return task.err or retry
        own, before = hindrance(task), failed_before(retry, failures.get(task.id, ""))
        return own if task.err else "; ".join(filter(None, (own, before)))

    now = time.time()
    rows = [
        {
            "id": task.id,
            "name": label(task, nodes),
            "image": task.spec.container.image if task.spec.container else "",
            "node": nodes.get(task.node_id, ""),
            "desired": str(task.desired_state),
            "state": str(task.state),
            "error": error(task),
        }
        for task in tasks
    ]
    if as_json:
        print_json(rows)
        return
    heads = ("id", "name", "image", "node", "desired", "state", "error")
    table(tuple(map(str.upper, heads)), [tuple(row[head] for head in heads) for row in rows])
