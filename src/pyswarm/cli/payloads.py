"""``pyswarm secret`` and ``pyswarm config``, which have the same commands."""

from __future__ import annotations

from typing import Any

import click

from pyswarm.cli.address import CONTROL, ON, connected
from pyswarm.cli.completion import names_of
from pyswarm.cli.options import QUIET_LIST, pairs
from pyswarm.cli.output import JSON, format_time, print_result, print_rows


def _group(kind: str, summary: str) -> click.Group:
    """Return the commands for ``cluster.secrets`` or ``cluster.configs``."""
    collection = f"{kind}s"

    @click.group(kind, help=summary)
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
    @CONTROL
    @JSON
    def create(
        name: str,
        file: str,
        label: tuple[str, ...],
        template_driver: str | None,
        control: str,
        as_json: bool,
    ) -> None:
        options = {"labels": pairs(label, "--label"), "templating": template_driver or ""}
        with click.open_file(file, "rb") as data, connected(control, write=True) as cluster:
            made = getattr(cluster, collection).create(name, data, **options)
        print_result({"id": made.id, "name": made.name}, made.id)

    @group.command(help=f"List the {collection}.")
    @QUIET_LIST
    @CONTROL
    @JSON
    def ls(quiet: bool, control: str, as_json: bool) -> None:
        with connected(control) as cluster:
            found = getattr(cluster, collection).list()
        rows = [
            {"id": x.id, "name": x.name, "created_at": x.created_at, "labels": dict(x.spec.labels)}
            for x in found
        ]
        print_rows(rows, "id", "name", created, "labels", quiet=quiet)

    @group.command(help=f"Remove {collection} that no service uses.")
    @click.argument(
        "names", metavar="NAME...", nargs=-1, required=True, shell_complete=names_of(collection)
    )
    @CONTROL
    @JSON
    def rm(names: tuple[str, ...], control: str, as_json: bool) -> None:
        with connected(control, write=True) as cluster:
            for one in [getattr(cluster, collection).get(name) for name in names]:
                one.remove()
        print_result({"removed": names}, *(f"{name}: removed" for name in names))

    return group


def created(row: dict[str, Any]) -> str:
    """Return the cell of the column CREATED."""
    return format_time(row["created_at"])


secret: click.Group = _group("secret", "Create, list and remove secrets.")
config: click.Group = _group("config", "Create, list and remove configs.")
