"""``pyswarm object`` and ``pyswarm objects``: the objects that applications have stored."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, BinaryIO, TypeVar

import attrs
import click

from pyswarm._base.machine import Caller
from pyswarm._base.spelling import closest_match
from pyswarm.cli.address import ON, connected
from pyswarm.cli.formatting import chosen_template, go_fields
from pyswarm.cli.names import remove_each
from pyswarm.cli.options import CONNECTING, READING, ListingGroup
from pyswarm.cli.output import (
    PRETTY,
    format_time,
    print_inspected,
    print_objects,
    print_result,
    print_rows,
    print_warning,
    wants_json,
)
from pyswarm.errors import NotFound, PermissionDenied
from pyswarm.model.custom_objects.kinds import kind as declare_kind
from pyswarm.model.custom_objects.object_names import shown_name
from pyswarm.model.custom_objects.selectors import parse_selector
from pyswarm.model.labels import checked_label_filter
from pyswarm.model.strings import quantity

if TYPE_CHECKING:
    from pyswarm.blocking import Cluster, Objects

T = TypeVar("T")


@attrs.frozen
class _AnySpec:
    """A placeholder for the application's class. ``to_dict`` does not need the real class to return
    the stored spec."""


@declare_kind("Any", case_sensitive=True)
@attrs.frozen
class _AnyCaseSensitiveSpec:
    """The same for a case-sensitive kind."""


def _run(cluster: Cluster, kind: str, function: Callable[..., Awaitable[T]], *args: Any) -> T:
    """Call a function of ``object_files`` with the cluster's backend."""
    from pyswarm._api.sdk.sync import to_async

    cluster.objects(_AnySpec, kind=kind)  # this refuses a Docker swarm, and an invalid kind
    backend = to_async(cluster)._backend
    result: T = backend.loop.call(partial(function, backend, *args))
    return result


def _collection(cluster: Cluster, kind: str, stale: bool = False) -> Objects[Any]:
    from pyswarm._api.sdk.data.object_files import is_case_sensitive

    is_exact = _run(cluster, kind, is_case_sensitive, kind, stale)
    return cluster.objects(_AnyCaseSensitiveSpec if is_exact else _AnySpec, kind=kind)


def _report_unknown(
    cluster: Cluster, kind: str, *, stale: bool = False, is_new: bool = False
) -> None:
    """Warn if ``kind`` has no objects, because it may be misspelt. If the command creates the kind,
    only a similar name is suspicious."""
    with suppress(PermissionDenied):  # the caller may not read the other kinds
        if _collection(cluster, kind, stale).list(limit=1, stale=stale):
            return
        kinds = cluster.object_kinds(stale=stale)
        by_lowercase = {other.lower(): other for other in kinds}
        if near := closest_match(kind.lower(), by_lowercase, 0.8):
            similar = by_lowercase[near[0]]
            print_warning(f"no object has the kind {kind!r}; did you mean {similar!r}?")
        elif not is_new:
            hint = "`pyswarm object ls` lists all kinds" if kinds else "the swarm has no objects"
            print_warning(f"no object has the kind {kind!r}; {hint}")


@contextmanager
def _connected_for(kind: str, *, write: bool = False, stale: bool = False) -> Iterator[Cluster]:
    """Connect for a command that names objects, and explain one that is missing with its kind."""
    with connected(write=write) as cluster:
        try:
            yield cluster
        except NotFound:
            if not wants_json():  # standard error then has only the error's JSON
                _report_unknown(cluster, kind, stale=stale)
            raise


def _combined(selectors: tuple[str, ...]) -> tuple[str, ...] | None:
    """Return a label filter that requires all of the selectors."""
    if len(selectors) < 2:
        return selectors or None
    checked_label_filter(selectors)
    if not all(selectors) or not parse_selector(joined := ",".join(selectors)):
        raise click.BadParameter(
            "a selector cannot be combined with others if it is empty, or if a value contains "
            "spaces or operators."
        )
    return (joined,)


_LABEL = click.option(
    "-l",
    "--label",
    metavar="SELECTOR",
    multiple=True,
    callback=lambda _context, _option, selectors: _combined(selectors),
    help="Select by labels, as in `team=shop,stage!=test`. All conditions must hold (repeatable).",
)


@click.command()
@click.argument("kind", required=False)
@click.argument("name", required=False)
@PRETTY
@READING
def objects(kind: str | None, name: str | None, pretty: bool, stale: bool) -> None:
    """List the objects that applications have stored, or print one.

    Without KIND, the objects of all kinds are listed. `pyswarm object` can also change them.
    """
    if kind and name:
        _print_one(kind, name, pretty=pretty, stale=stale)
    else:
        _print_all(kind, pretty=pretty, stale=stale)


def _print_one(kind: str, name: str, *, pretty: bool, stale: bool) -> None:
    with _connected_for(kind, stale=stale) as cluster:
        row = _collection(cluster, kind, stale).get(name, stale=stale).to_dict()
    if chosen_template() is None:
        print_objects(row, pretty=pretty)
    else:
        print_inspected([row], go_fields, pretty=pretty)


def _print_all(kind: str | None, *columns: Any, pretty: bool, stale: bool, **where: Any) -> None:
    with connected() as cluster:
        kinds = [kind] if kind else cluster.object_kinds(stale=stale)
        rows = [
            obj.to_dict()
            for each_kind in kinds
            for obj in _collection(cluster, each_kind, stale).list(stale=stale, **where)
        ]
        if kind and not rows:
            _report_unknown(cluster, kind, stale=stale)

    def name(row: dict[str, Any]) -> str:
        return shown_name(row["name"])

    def status(row: dict[str, Any]) -> str:
        if row["error"] or row["pending_delete"]:
            return f"error: {row['error']}" if row["error"] else "being removed"
        return json.dumps(row["status"], ensure_ascii=False) if row["status"] else ""

    def extra_template_fields(row: dict[str, Any]) -> dict[str, object]:
        return {"spec": json.dumps(row["spec"], ensure_ascii=False), "status": status(row)}

    if pretty:
        print_inspected(rows, go_fields, pretty=True)
    else:
        columns = ("kind", name, "generation", status, "labels", *columns)
        print_rows(rows, *columns, extra_template_fields=extra_template_fields)


@click.group("object", cls=ListingGroup)
@ON
def object_group() -> None:
    """List, print, apply, renew and remove the objects of applications."""


@object_group.command()
@click.argument("kind", required=False)
@click.option("--prefix", default="", help="List only the names that begin with this.")
@_LABEL
@click.option("--limit", type=click.IntRange(1), help="List at most this many, in order of names.")
@click.option("--after", metavar="NAME", help="List the names that follow this one, in order.")
@READING
def ls(kind: str | None, stale: bool, **where: Any) -> None:
    """List the objects of KIND, or of all kinds."""
    if not kind and (where["limit"] or where["after"] is not None):
        raise click.UsageError("--limit and --after need a KIND, because each kind has its pages.")

    def updated(row: dict[str, Any]) -> str:
        who = f" by {Caller(**row['updated_by'])}" if row["updated_by"] else ""
        return format_time(row["updated_at"]) + who

    def expires(row: dict[str, Any]) -> str:
        return format_time(row["expires_at"]) if row["expires_at"] else ""

    _print_all(kind, updated, expires, pretty=False, stale=stale, **where)


@object_group.command()
@click.argument("kind")
@click.argument("name")
@PRETTY
@READING
def get(kind: str, name: str, pretty: bool, stale: bool) -> None:
    """Print an object, in the form that `apply` reads."""
    _print_one(kind, name, pretty=pretty, stale=stale)


@object_group.command()
@click.option(
    "-f",
    "--file",
    "files",
    type=click.File("rb"),
    multiple=True,
    required=True,
    help="A JSON or YAML file, or `-` for standard input (repeatable).",
)
@CONNECTING
def apply(files: tuple[BinaryIO, ...]) -> None:
    """Create or replace the objects of a file, all or none.

    Each object has `kind`, `name` and `spec`, and optionally `labels` and `class_version`, which
    are otherwise kept. One that expires needs `ttl` or `expires_at`. A file has one object, a list,
    or several YAML documents. Objects that were held or owned elsewhere are skipped. This command
    does not know the application's classes, so only admission functions can check a spec.
    """
    from pyswarm._api.sdk.data.object_files import apply_objects, parse_objects
    from pyswarm._base.document.reader import SIZE_MAX

    documents = [
        document
        for file in files
        for document in parse_objects(file.read(SIZE_MAX + 1), getattr(file, "name", "<stdin>"))
    ]
    with connected(write=True) as cluster:
        for kind in dict.fromkeys(one.kind for one in documents if not one.is_dependent):
            _report_unknown(cluster, kind, is_new=True)
        applied = _run(cluster, documents[0].kind, apply_objects, documents)
    rows = []
    for document, (result, warnings) in zip(documents, applied, strict=True):
        print_warning(*warnings)
        rows.append({"kind": document.kind, "name": document.name, "result": result})
    print_result(rows, *("{kind} {name}: {result}".format(**row) for row in rows))


@object_group.command()
@click.argument("kind")
@click.argument("name")
@click.option("--ttl", metavar="DURATION", help="Give the object this ttl, such as `30s`.")
@CONNECTING
def renew(kind: str, name: str, ttl: str | None) -> None:
    """Restart the ttl of an object."""
    with _connected_for(kind, write=True) as cluster:
        collection = _collection(cluster, kind)
        renewed = collection.renew(name) if ttl is None else collection.renew(name, ttl=ttl)
    print_result(renewed.to_dict(), f"{kind} {name}: renewed")


@object_group.command()
@click.argument("kind")
@click.argument("names", metavar="[NAME]...", nargs=-1)
@click.option("--prefix", default="", help="Remove all objects whose names begin with this.")
@_LABEL
@click.option("--force", is_flag=True, help="Do not wait for the controller's finalizer.")
@CONNECTING
def rm(
    kind: str, names: tuple[str, ...], prefix: str, label: tuple[str, ...] | None, force: bool
) -> None:
    """Remove objects, and everything that they own.

    If their controller has a finalizer, they stay listed as being removed until it has succeeded.
    """
    from pyswarm._api.sdk.data.object_files import remove_named

    if bool(names) == bool(prefix or label):
        raise click.UsageError("Give either names, or --prefix or --label.")
    if force and not names:
        raise click.UsageError("--force needs the names of the objects.")
    with _connected_for(kind, write=True) as cluster:
        if names:
            remove_each(names, lambda name: _run(cluster, kind, remove_named, kind, name, force))
        else:
            count = _collection(cluster, kind).remove_all(prefix=prefix, label=label)
            if not count:
                _report_unknown(cluster, kind)
            print_result({"removed": count}, f"removed {quantity(count, 'object')}")
