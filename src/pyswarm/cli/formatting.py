"""``--format``: prints lists and objects through a Go template, with Docker's field names.

A list gives the template one flat row at a time. ``inspect`` gives it the object as the Engine API
shows it, so that templates written for the docker CLI work unchanged.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import click

from pyswarm.model.strings import printable

TEMPLATE = "pyswarm.format"
"""The key in ``Context.meta`` of the command's template."""

TABLE = "table "


def _store_in_context(ctx: click.Context, param: click.Parameter, value: str | None) -> None:
    if value is None:
        ctx.meta.pop(TEMPLATE, None)
    else:
        # Shells pass these escapes on literally, and the docker CLI interprets them.
        text = value.replace(r"\t", "\t").replace(r"\n", "\n")
        ctx.meta[TEMPLATE] = "{{json .}}" if text == "json" else text


def _option(*flags: str) -> Callable[[Any], Any]:
    text = "Print each entry with a Go template, such as '{{.ID}}'. '{{json .}}' shows all fields."
    return click.option(
        *flags, metavar="TEMPLATE", callback=_store_in_context, expose_value=False, help=text
    )


FORMAT = _option("--format")
INSPECT_FORMAT = _option("-f", "--format")


def chosen_template() -> str | None:
    """Return the template that the running command was given, if any."""
    ctx = click.get_current_context(silent=True)
    return None if ctx is None else ctx.meta.get(TEMPLATE)


def expand_template(template: str, data: object) -> str:
    """Expand a template. Raises ``TemplateError``, whose hint lists the available fields."""
    from pyswarm.templating import TemplateError, expand

    try:
        return expand(template, data, converters={"json": _json})
    except TemplateError as error:
        if isinstance(data, Mapping):
            error.hint = f"the fields are {', '.join(f'.{name}' for name in data)}"
        raise


def _json(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def go_fields(row: Mapping[str, Any]) -> dict[str, Any]:
    """Return a row with Go's field names."""
    return {
        "ID" if key == "id" else key.title().replace("_", ""): value for key, value in row.items()
    }


def template_fields(row: Mapping[str, Any]) -> dict[str, Any]:
    """Return a row with Go's field names, and with its lists and labels as strings."""
    return {name: _flat(value) for name, value in go_fields(row).items()}


def _flat(value: Any) -> Any:
    if isinstance(value, Mapping):
        value = [f"{key}={content}" for key, content in value.items()]
    if isinstance(value, list | tuple):
        value = ",".join(value)
    # A newline or tab in a label must not forge a row or a column.
    return printable(value).replace("\t", " ") if isinstance(value, str) else value


def table_cells(template: str, rows: Iterable[Mapping[str, Any]]) -> list[list[str]]:
    """Return the heading and the cells of each row for a template that begins with ``table``."""
    rows = list(rows)
    if not rows:
        return []
    heading = {name: name.upper() for name in rows[0]}
    return [
        expand_template(template.removeprefix(TABLE), row).split("\t") for row in (heading, *rows)
    ]
