"""The output of all commands: columns for people and pipes, JSON for programs.

Text from specs, tasks and logs is not trusted. Commands print only through this module, which
escapes control characters, so that such text cannot control the terminal or forge a row.
"""

from __future__ import annotations

import json
import logging
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime
from itertools import zip_longest
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

import attrs
import click

from pyswarm.cli.formatting import (
    TABLE,
    chosen_template,
    expand_template,
    table_cells,
    template_fields,
)
from pyswarm.model.strings import CONTROL_CHARACTERS, printable, printable_document, printable_lines

if TYPE_CHECKING:
    from pyswarm.errors import SwarmError
    from pyswarm.model import Task

LINE_MAX = 1_000_000  # a long string in YAML is not wrapped

INTERNAL_FIELDS = (
    "spec_written",
    "spec_version",
    "previous_spec_version",
    "placement_format",
    "spec_history",
)
USER_MAPPINGS = ("labels", "options", "sysctls")
"""The name suffixes of mappings with user-defined keys. Their empty values are meaningful, so
pretty output keeps them."""

AS_JSON = "pyswarm.json"
"""The ``Context.meta`` key that stores whether the command was given ``--json``."""

Column = str | Callable[[dict[str, Any]], str]
"""The key of a row's cell, or a function that formats the cell and is named like the column."""


def json_option(text: str) -> Callable[[Any], Any]:
    """Return the option ``--json``, which also applies to errors and warnings. A command
    reads it with :func:`wants_json`."""

    def remember(ctx: click.Context, param: click.Parameter, value: bool) -> None:
        ctx.meta[AS_JSON] = value

    return click.option("--json", is_flag=True, callback=remember, expose_value=False, help=text)


JSON = json_option("Print the result, or the error, as JSON.")
PRETTY = click.option("--pretty", is_flag=True, help="Print YAML, without empty fields.")


def wants_json() -> bool:
    """Return whether the running command was given ``--json``."""
    ctx = click.get_current_context(silent=True)
    return ctx is not None and bool(ctx.meta.get(AS_JSON))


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


def print_failure(error: SwarmError, *, as_json: bool) -> None:
    """Print an error and its hint on standard error."""
    if as_json:
        print_json({"error": {**error.to_wire(), "hint": error.hint}}, err=True)
        return
    print_error(f"Error: {error}")
    if error.hint:
        print_error(f"Hint: {error.hint}")


def print_warning(*messages: str, as_json: bool = False) -> None:
    """Print each message on standard error; as JSON with ``as_json`` or ``--json``."""
    for message in messages:
        if as_json or wants_json():
            print_json({"warning": message}, err=True)
        else:
            print_line(f"Warning: {message}", err=True)


class _WarningHandler(logging.Handler):
    """Prints log records as the command's own warnings, from any thread."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self._as_json = wants_json()

    def emit(self, record: logging.LogRecord) -> None:
        if record.name != "pyswarm.services":  # commands print all warnings of a service
            print_warning(record.getMessage(), as_json=self._as_json)


@contextmanager
def logs_as_warnings() -> Iterator[None]:
    """Print the library's log records as warnings, unless the program has configured logging."""
    previous, logging.lastResort = logging.lastResort, _WarningHandler()
    try:
        yield
    finally:
        logging.lastResort = previous


def print_output(text: str, *, err: bool = False) -> None:
    """Print a program's output, with control characters escaped as in its log."""
    (sys.stderr if err else sys.stdout).write(
        printable_lines(line.removesuffix("\r") for line in text.split("\n"))
    )


def print_stream(data: bytes, *, err: bool = False) -> None:
    """Print a command's output: escaped on a terminal, and otherwise as it was written."""
    if not (sys.stderr if err else sys.stdout).isatty():
        click.echo(data, nl=False, err=err)
    elif data:
        print_output(data.decode(errors="replace").removesuffix("\n") + "\n", err=err)


def print_document(text: str, *, err: bool = False) -> None:
    """Print JSON or YAML, as UTF-8 in any locale."""
    click.echo(printable_document(text).removesuffix("\n").encode(), err=err)


def print_json(value: Any, *, err: bool = False) -> None:
    """Print a value on one line."""
    print_document(json.dumps(value, default=str), err=err)


def print_result(value: Any, *lines: str) -> None:
    """Print ``value`` if the command was given ``--json``, and otherwise the lines."""
    if wants_json():
        print_json(value)
    else:
        for line in lines:
            print_line(line)


def print_objects(value: Any, *, pretty: bool) -> None:
    """Print plain data as indented JSON, or with ``pretty`` as YAML without its empty fields."""
    if not pretty:
        print_document(json.dumps(value, indent=None if wants_json() else 2))
    elif wants_json():
        raise click.UsageError("--pretty prints YAML, so it cannot be combined with --json")
    else:
        print_document(yaml_of(_without_empty(value)))


def print_inspected(
    objects: Sequence[Any], to_engine_api: Callable[[Any], object], *, pretty: bool
) -> None:
    """Print objects in full, or each one through the template of ``--format``."""
    template = _template(has_other_format=pretty)
    if template is None:
        plain = [obj if isinstance(obj, dict) else obj.to_dict() for obj in objects]
        print_objects(_without_noise(objects, plain) if pretty else plain, pretty=pretty)
    else:
        print_output(
            "".join(f"{expand_template(template, to_engine_api(obj))}\n" for obj in objects)
        )


def _template(*, has_other_format: bool) -> str | None:
    template = chosen_template()
    if template is not None and (has_other_format or wants_json()):
        raise click.UsageError("--format cannot be combined with --json, --pretty or --quiet")
    return template


def yaml_of(data: object) -> str:
    """Return plain data as YAML. Strings that a parser could read as another type are quoted."""
    import yaml

    from pyswarm._base.document import ScalarNode

    class Dumper(yaml.SafeDumper):
        def ignore_aliases(self, data: Any) -> bool:
            return True

    def represent_string(dumper: yaml.SafeDumper, value: str) -> yaml.ScalarNode:
        node = ScalarNode(value)
        node.plain = True
        style = "|" if "\n" in value else None if isinstance(node.value, str) else '"'
        if CONTROL_CHARACTERS.search(value.replace("\n", "")):
            style = '"'  # the only style that has escapes
        return dumper.represent_scalar("tag:yaml.org,2002:str", value, style=style)

    Dumper.add_representer(str, represent_string)
    Dumper.add_multi_representer(dict, yaml.SafeDumper.represent_dict)
    return yaml.dump(data, Dumper=Dumper, sort_keys=False, allow_unicode=True, width=LINE_MAX)


def _without_noise(value: Any, data: Any) -> Any:
    """Return the plain ``data`` of a value without internal fields, and without the zeros that only
    mean "not set"."""
    if isinstance(value, list | tuple) and isinstance(data, list):
        return list(map(_without_noise, value, data))
    if not attrs.has(type(value)) or not isinstance(data, dict):
        return data
    defaults = {field.name: field.default for field in attrs.fields(type(value))}
    return {
        key: _without_noise(getattr(value, key, None), content)
        for key, content in data.items()
        if key not in INTERNAL_FIELDS and (content or defaults.get(key) != 0)
    }


def _without_empty(value: Any) -> Any:
    if isinstance(value, list):
        return [_without_empty(item) for item in value]
    if not isinstance(value, dict):
        return value
    kept = _read_by_apply(value) if value.keys() >= {"kind", "spec", "class_version"} else {}
    fields = {key: kept[key] if key in kept else _pretty_field(key, value[key]) for key in value}
    return {key: x for key, x in fields.items() if key in kept or x not in (None, "", [], {})}


def _read_by_apply(row: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of an application's object that must stay exact for `object apply`."""
    kept: dict[str, Any] = {key: row[key] for key in ("spec", "types") if key in row}
    if row["expires_at"]:
        kept["expires_at"] = str(datetime.fromtimestamp(row["expires_at"]).astimezone())
    return kept


def _pretty_field(key: str, value: Any) -> Any:
    if key.endswith(USER_MAPPINGS):
        return value
    if key.endswith("_at") and isinstance(value, float):
        return format_time(value) if value else None
    return _without_empty(value)


def print_rows(
    rows: Sequence[dict[str, Any]],
    *columns: Column,
    quiet: bool = False,
    extra_template_fields: Callable[[dict[str, Any]], Mapping[str, object]] = lambda row: {},
) -> None:
    """Print a list as a table, as JSON or through ``--format``; with ``quiet``, only the ids.

    ``extra_template_fields`` returns the additional fields of a row that Docker's templates offer.
    """

    def cell(row: dict[str, Any], column: Column) -> str:
        value = row[column] if isinstance(column, str) else column(row)
        if isinstance(value, dict):
            return ", ".join(f"{key}={content}" for key, content in value.items())
        return ", ".join(value) if isinstance(value, list) else str(value)

    if (template := _template(has_other_format=quiet)) is not None:
        fields = [template_fields({**row, **extra_template_fields(row)}) for row in rows]
        if not template.startswith(TABLE):
            print_output(
                "".join(f"{expand_template(template, row_fields)}\n" for row_fields in fields)
            )
        elif cells := table_cells(template, fields):
            table(cells[0], cells[1:])
    elif quiet:
        ids = [row["id"] for row in rows]
        print_result(ids, *ids)
    elif wants_json():
        print_json(rows)
    else:
        heads = [
            (column if isinstance(column, str) else column.__name__).upper() for column in columns
        ]
        table(heads, [[cell(row, column) for column in columns] for row in rows])


def format_time(seconds: float) -> str:
    """Format seconds since the epoch as local time."""
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds))


def write_files(folder: Path, files: Mapping[str, bytes]) -> None:
    """Write files by their paths below ``folder``, which is created if it is missing."""
    for path, content in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(content)


def table(heads: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print columns that are as wide as their content."""
    rows = [[printable(cell).replace("\t", " ") for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip_longest(heads, *rows, fillvalue="")]
    for row in (heads, *rows):
        cells = [cell.ljust(width) for cell, width in zip(row, widths, strict=False)]
        print_line("  ".join(cells).rstrip())


def print_tasks(
    tasks: Iterable[Task],
    nodes: Mapping[str, str],
    failures: Mapping[str, str] = MappingProxyType({}),
    *,
    quiet: bool = False,
) -> None:
    """Print tasks, with the host names of ``nodes`` by id. Errors are in plain words, except in
    JSON.

    ``failures`` has the reasons, by a task's id, why the attempts before it failed.
    """
    from pyswarm._core.orchestrator.diagnosis import failed_before
    from pyswarm._core.orchestrator.event_messages import describe_problem, short_task_name
    from pyswarm.model.rules.backoff import retry_note

    def error(task: Task) -> str:
        retry = retry_note(task, now)
        if wants_json():
            return task.err or retry
        problem, earlier_failure = (
            describe_problem(task),
            failed_before(retry, failures.get(task.id, "")),
        )
        return problem if task.err else "; ".join(filter(None, (problem, earlier_failure)))

    now = time.time()
    rows = [
        {
            "id": task.id,
            "name": short_task_name(task, nodes),
            "image": task.spec.container.image if task.spec.container else "",
            "node": nodes.get(task.node_id, ""),
            "desired": str(task.desired_state),
            "state": str(task.state),
            "error": error(task),
        }
        for task in tasks
    ]

    def extra_template_fields(row: dict[str, Any]) -> dict[str, object]:
        return {"desired_state": row["desired"].title(), "current_state": row["state"].title()}

    columns = ("id", "name", "image", "node", "desired", "state", "error")
    print_rows(rows, *columns, quiet=quiet, extra_template_fields=extra_template_fields)
