"""``pyswarm secret`` and ``pyswarm config``, which have the same commands."""

from __future__ import annotations

from typing import Any

import click

from pyswarm.cli.address import ON, connected
from pyswarm.cli.completion import names_of
from pyswarm.cli.names import for_each_name, remove_command
from pyswarm.cli.options import (
    CONNECTING,
    INSPECTING,
    QUIET_LIST,
    READING,
    AliasGroup,
    filter_option,
    list_matching,
    pairs,
)
from pyswarm.cli.output import format_time, print_inspected, print_result, print_rows
from pyswarm.cli.waiting import waiting_for
from pyswarm.model.encoding.serializable import to_json


def _group(kind: str, summary: str) -> click.Group:
    """Return the commands for ``cluster.secrets`` or ``cluster.configs``."""
    collection = f"{kind}s"
    names_argument = click.argument(
        "names", metavar="NAME...", nargs=-1, required=True, shell_complete=names_of(collection)
    )

    @click.group(kind, cls=AliasGroup, help=summary)
    @ON
    def group() -> None: ...

    @group.command(help=f"Create a {kind} from FILE, or from standard input if FILE is `-`.")
    @click.argument("name")
    @click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True))
    @click.option(
        "-l", "--label", multiple=True, metavar="KEY=VALUE", help="Set a label (repeatable)."
    )
    @click.option(
        "--template-driver",
        type=click.Choice(["golang"]),
        help="Expand the content as a template for each task.",
    )
    @CONNECTING
    def create(
        name: str,
        file: str,
        label: tuple[str, ...],
        template_driver: str | None,
    ) -> None:
        options = {"labels": pairs(label, "--label"), "templating": template_driver or ""}
        with click.open_file(file, "rb") as data, connected(write=True) as cluster:
            if file == "-":
                waiting_for(f"the content of the {kind} on standard input")
            handle = getattr(cluster, collection).create(name, data, **options)
        print_result({"id": handle.id, "name": handle.name}, handle.id)

    @group.command(help=f"List the {collection}.")
    @filter_option()
    @QUIET_LIST
    @READING
    def ls(filters: dict[str, Any], quiet: bool, stale: bool) -> None:
        with connected() as cluster:
            handles = list_matching(getattr(cluster, collection), filters, stale=stale)
        rows = [
            {
                "id": handle.id,
                "name": handle.name,
                "created_at": handle.created_at,
                "labels": dict(handle.spec.labels),
            }
            for handle in handles
        ]
        print_rows(rows, "id", "name", created, "labels", quiet=quiet, extra_template_fields=_times)

    @group.command(help=f"Print {collection} as JSON. Only a config includes its content.")
    @names_argument
    @INSPECTING
    def inspect(names: tuple[str, ...], pretty: bool, stale: bool) -> None:
        from pyswarm._core.docker_api.convert.payloads import show_config, show_secret

        engine_api_json: dict[str, object] = {}

        def read(name: str) -> dict[str, Any]:
            handle = getattr(cluster, collection).get(name, stale=stale)
            row: dict[str, Any] = handle.to_dict()
            if kind == "secret":
                engine_api_json[handle.id] = show_secret(handle.value)
                return row
            data = b"" if handle.spec.driver else handle.data(stale=stale)
            engine_api_json[handle.id] = show_config(handle.value, data)
            return row | {"data": data.decode(errors="replace") if pretty else to_json(data)}

        with connected() as cluster:
            rows = for_each_name(names, read)
        print_inspected(rows, lambda row: engine_api_json[row["id"]], pretty=pretty)

    rm = remove_command(collection, names_argument, f"Remove {collection} that no service uses.")
    group.add_command(rm)
    return group


def _times(row: dict[str, Any]) -> dict[str, object]:
    return {"created_at": created(row)}


def created(row: dict[str, Any]) -> str:
    """Return the cell of the column CREATED."""
    return format_time(row["created_at"])


secret: click.Group = _group("secret", "Create, list, inspect and remove secrets.")
config: click.Group = _group("config", "Create, list, inspect and remove configs.")
