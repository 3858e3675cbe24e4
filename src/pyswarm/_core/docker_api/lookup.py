"""Finds objects by id or name, and implements the filters that all lists share.

A reference is an exact id, else an exact name, else a unique prefix of an id. The engine resolves
it before it calls the managers, so these errors lack the prefix ``rpc error: …``.
"""

from collections.abc import Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Any

from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import Filters, strict_bool
from pyswarm._core.docker_api.messages import HttpRequest
from pyswarm._core.docker_api.operations import Query
from pyswarm._core.store import Reader
from pyswarm.model.labels import has_label
from pyswarm.model.objects import Task

CASE_INSENSITIVE_KINDS = ("secret", "config")
"""Kinds whose names ignore case, as in Docker; other names must match exactly."""


def find(reader: Reader, kind: str, reference: str) -> Any:
    """Find the object. Raises ``Refused``: 404 if there is none, 400 if the prefix is ambiguous."""
    obj = reader.get(kind, reference)
    matches = [obj] if obj is not None else _by_name(reader, kind, reference)
    if not matches:
        ids = reader.ids_with_prefix(kind, reference)
        matches = [reader.get(kind, id) for id in ids]
    matches = [match for match in matches if not getattr(match, "internal", False)]
    if not matches:
        raise Refused(404, f"{kind} {reference} not found")
    if len(matches) > 1:
        raise Refused(400, f"{kind} {reference} is ambiguous ({len(matches)} matches found)")
    return matches[0]


def has_name(task: Task, name: str) -> bool:
    """Return whether a task has this name. The docker CLI computes names itself, and shows the
    node's id for index 0 of a job."""
    return name in (task.name, f"{task.service_name}.{task.slot or task.node_id}.{task.id}")


def _by_name(reader: Reader, kind: str, name: str) -> list[Any]:
    if kind == "node":
        return [node for node in reader.nodes_by_hostname(name) if node.hostname == name]
    if kind == "task":
        task = reader.task(name.rpartition(".")[2])
        return [task] if task is not None and has_name(task, name) else []
    obj = reader.by_name(kind, name)
    if obj is None or (obj.spec.name != name and kind not in CASE_INSENSITIVE_KINDS):
        return []
    return [obj]


def lookup_query(kind: str, reference: str) -> Query:
    """Create the query for one stored object."""
    return lambda reader, _: find(reader, kind, reference)


def sorted_by_id(objects: Iterable[Any]) -> list[Any]:
    """Sort objects by id, as Docker does."""
    return sorted(objects, key=attrgetter("id"))


def _matches_prefix(values: Sequence[str], text: str) -> bool:
    """Whether ``text`` begins with one of the filter's values, or the filter has none."""
    return not values or any(text.startswith(value) for value in values)


def labels_match(values: Sequence[str], labels: Mapping[str, str]) -> bool:
    """Whether the labels match every filter: ``key``, ``key=`` (any value) or ``key=value``."""
    return not values or all(has_label(labels, wanted) for wanted in values)


def matches_common_filters(filters: Filters, id: str, name: str, labels: Mapping[str, str]) -> bool:
    """Apply the filters ``id`` and ``name`` (by prefix) and ``label``."""
    return (
        _matches_prefix(filters.get("id", ()), id)
        and _matches_prefix(filters.get("name", ()), name)
        and labels_match(filters.get("label", ()), labels)
    )


def parse_flag(request: HttpRequest, name: str) -> bool:
    """Parse a boolean parameter like Go; False if it is missing. Raises ``Refused``."""
    text = request.param(name)
    if not text:
        return False
    value = strict_bool(text)
    if value is None:
        reason = f'strconv.ParseBool: parsing "{text}": invalid syntax'
        raise Refused(400, f"invalid value for {name}: {text}: {reason}")
    return value
