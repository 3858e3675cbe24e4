"""A store that mirrors a Docker swarm, as its engine describes it.

Each answer replaces the part that was queried: its objects are written, and objects that are
missing from it are removed. The actual changes are one commit, so watches and events work as on a
pyswarm swarm. The JSON is kept beside each object: a change is merged into it, and so keeps the
fields that are not known here.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

import attrs

from pyswarm._base.machine import Reason
from pyswarm._core.docker_api.client.read_set import ALL_KINDS, SwarmPart
from pyswarm._core.docker_api.client.secret_digests import DIGEST_LABEL
from pyswarm._core.docker_api.client.task_variables import without_variables
from pyswarm._core.docker_api.convert.objects import (
    Json,
    config_of,
    network_of,
    node_of,
    secret_of,
    service_of,
    swarm_of,
)
from pyswarm._core.docker_api.convert.task_objects import TaskConverter
from pyswarm._core.store import Change, Commit, Store
from pyswarm.errors import SwarmError
from pyswarm.model import Config, MountType, Predecessors, Secret

CHANGE_REASON = Reason("seen")  # the reason of every change: an engine gives none

ORIGIN_LABEL = "org.pyswarm.rotated-from"
"""Lists the names of the versions that a rotation has replaced, oldest first and separated by
commas, since Docker has no field for that."""

VERSION_LABEL = "org.pyswarm.version-of"
"""Names the first version of a secret or config whose name looks like that of a later version. An
object that is nobody's version has its own name here."""

HIDDEN_LABELS = (DIGEST_LABEL, ORIGIN_LABEL, VERSION_LABEL)

AUTOSCALED_LABEL = "org.pyswarm.autoscaled"
"""Marks a service whose number of replicas an autoscaler has chosen. Handles do not show it."""


def _without_hidden_labels(payload: Secret | Config) -> Secret | Config:
    labels = payload.spec.labels
    shown = {name: value for name, value in labels.items() if name not in HIDDEN_LABELS}
    spec: Any = attrs.evolve(payload.spec, labels=shown)
    names = tuple(labels[ORIGIN_LABEL].split(",")) if ORIGIN_LABEL in labels else ()
    first_name = labels.get(VERSION_LABEL, spec.name)
    return attrs.evolve(
        payload,
        spec=spec,
        predecessors=Predecessors(names[0], names=names) if names else None,
        version_of="" if names or first_name == spec.name else first_name,
        has_recorded_origin=VERSION_LABEL in labels,
    )


def _as_written(spec: Json) -> Json:
    """Return a service's spec without the variables and the label that this client adds."""
    labels = {**(spec.get("Labels") or {})}
    labels.pop(AUTOSCALED_LABEL, None)
    template = without_variables(spec.get("TaskTemplate") or {})
    return {**spec, "Labels": labels, "TaskTemplate": template}


_READERS: dict[str, Callable[[Json], Any]] = {
    "swarm": swarm_of,
    "node": node_of,
    "network": network_of,
    "secret": lambda data: _without_hidden_labels(secret_of(data)),
    "config": lambda data: _without_hidden_labels(config_of(data)),
}

CONVERSION_ERRORS = (SwarmError, LookupError, TypeError, ValueError, AttributeError)
"""The errors of converting an object that this version does not understand."""

EMPTY_OBJECT: Json = {"Spec": {}}

Draft = dict[str, dict[str, Any]]  # kind → id → the object as it is now, None if it is gone


class Mirror:
    """The swarm as the engine last described it."""

    def __init__(self) -> None:
        self.store: Store = Store()
        self.unread: dict[str, str] = {}
        """The objects that could not be converted and are left out, by kind and id, each with the
        reason."""
        self._json: dict[str, dict[str, Json]] = {kind: {} for kind in ALL_KINDS}
        self._query_count = 0
        self._open_queries: dict[int, None] = {}
        self._latest_query: dict[tuple[str, str], int] = {}
        """For each object, the number of the latest query that returned it. It is kept while older
        queries are open, because answers can arrive out of order."""
        self._tasks = TaskConverter()

    def said(self, kind: str, id: str) -> Json | None:
        """Return the JSON of an object, as it was last read."""
        return self._json[kind].get(id)

    def ask(self) -> int:
        """Begin a query; return its number, for :meth:`take` or :meth:`give_up`."""
        self._query_count += 1
        self._open_queries[self._query_count] = None
        return self._query_count

    def give_up(self, asked: int) -> None:
        """End a query: no more answers will come."""
        self._open_queries.pop(asked, None)
        if not self._open_queries:
            self._latest_query.clear()

    def take(
        self, answers: Mapping[SwarmPart, Sequence[Json]], now: float, asked: int = 0
    ) -> Commit | None:
        """Replace these parts by the answers. Return the changes, or None if there are none."""
        asked = asked or self.ask()
        draft: Draft = {kind: {} for kind in ALL_KINDS}
        try:
            for kind in ALL_KINDS:  # tasks last: they are read with their services
                for part, items in answers.items():
                    if part.kind == kind:
                        self._apply_answer(part, items, asked, draft)
        finally:
            self.give_up(asked)
        self._refresh_service_tasks(draft)
        changes = {kind: self._changes(kind, objects) for kind, objects in draft.items()}
        if not any(changes.values()):
            return None
        versions = [
            change.new.version
            for of_kind in changes.values()
            for change in of_kind.values()
            if change.new
        ]
        return self.store.mirror(max(self.store.version + 1, *versions, 0), now, changes)

    def _apply_answer(
        self, part: SwarmPart, items: Sequence[Json], query_number: int, draft: Draft
    ) -> None:
        kind, documents = part.kind, self._json[part.kind]
        returned_ids: dict[str, None] = {}
        for data in items:
            id = data["Id"] if kind == "network" else data["ID"]
            returned_ids[id] = None
            if self._is_latest(kind, id, query_number) and documents.get(id) != data:
                documents[id] = data
                self._read(kind, id, draft)
        for id in [id for id in self._known_ids(part) if id not in returned_ids]:
            if not self._is_latest(kind, id, query_number):
                continue
            documents.pop(id, None)
            self.unread.pop(f"{kind} {id}", None)
            draft[kind][id] = None

    def _is_latest(self, kind: str, id: str, query_number: int) -> bool:
        """Whether no later query has returned this object already."""
        if self._latest_query.get((kind, id), 0) > query_number:
            return False
        self._latest_query[kind, id] = query_number
        return True

    def _known_ids(self, part: SwarmPart) -> Iterable[str]:
        """Return the ids that an answer to ``part`` would have if nothing had changed."""
        if part.by == "id":
            return (part.key,)
        if part.by:
            return [task.id for task in self.store.select("task", part.by, part.key)]
        return self._json[part.kind]

    def _read(self, kind: str, id: str, draft: Draft) -> None:
        """Convert the JSON of an object. If this version cannot, the object is left out and
        recorded in ``unread``, so that it does not hide all the others."""
        data = self._json[kind][id]
        try:
            obj = self._convert(kind, data, draft)
        except CONVERSION_ERRORS as problem:
            self.unread[f"{kind} {id}"] = str(problem) or repr(problem)
            obj = None
        else:
            self.unread.pop(f"{kind} {id}", None)
        draft[kind][id] = obj

    def _convert(self, kind: str, data: Json, draft: Draft) -> Any:
        if kind not in ("service", "task"):
            return _READERS[kind](data)
        convert = self._convert_task if kind == "task" else self._convert_service
        try:
            return convert(data, draft)
        except CONVERSION_ERRORS:
            return convert(with_known_mounts(data), draft)

    def _convert_service(self, data: Json, draft: Draft) -> Any:
        specs = {key: _as_written(data[key]) for key in SPEC_KEYS if data.get(key)}
        service = service_of({**data, **specs}, self.store.service(data["ID"]))
        is_autoscaled = AUTOSCALED_LABEL in (data["Spec"].get("Labels") or {})
        return attrs.evolve(service, is_autoscaled=is_autoscaled)

    def _convert_task(self, data: Json, draft: Draft) -> Any:
        service_id = data.get("ServiceID", "")
        services = draft["service"]
        service = services[service_id] if service_id in services else self.store.service(service_id)
        swarm = next(iter(draft["swarm"].values()), None)
        if swarm is None and self.store.has_swarm:
            swarm = self.store.swarm
        default_log_driver = swarm.spec.default_log_driver if swarm is not None else None
        spec = without_variables(data.get("Spec") or {})
        # Old clients and docker-py put networks at the top level of a service's spec. The engine
        # attaches the task to them, but does not repeat them in the task's spec.
        networks = self._json["service"].get(service_id, EMPTY_OBJECT)["Spec"].get("Networks")
        if networks and not spec.get("Networks"):
            spec = {**spec, "Networks": networks}
        return self._tasks.read({**data, "Spec": spec}, service, default_log_driver)

    def _refresh_service_tasks(self, draft: Draft) -> None:
        """Convert the tasks of changed services again."""
        for service_id, service in list(draft["service"].items()):
            if service is None:
                continue
            for task in self.store.tasks_of_service(service_id):
                if task.id not in draft["task"]:
                    self._read("task", task.id, draft)

    def _changes(self, kind: str, objects: Mapping[str, Any]) -> dict[str, Change]:
        """Return the actual changes of a kind; new objects in order of their creation."""
        changes = {}
        for id, new in sorted(objects.items(), key=_creation_order):
            old = self.store.get(kind, id)
            if old is not new and old != new:
                changes[id] = Change(kind, old, new, CHANGE_REASON)
        return changes


def _creation_order(item: tuple[str, Any]) -> tuple[float, str]:
    id, obj = item
    return (0.0 if obj is None else obj.created_at, id)


KNOWN_MOUNT_TYPES = ("", *(str(kind) for kind in MountType if kind is not MountType.IMAGE))
BIND_MOUNT_FIELDS = ("Source", "Target", "ReadOnly")
SPEC_KEYS = ("Spec", "PreviousSpec")


def with_known_mounts(data: Json) -> Json:
    """Return a service or task with bind mounts in place of mounts of unknown types. This is for
    reading only: a change is merged into the engine's own JSON."""
    return {
        name: _spec_with_known_mounts(value) if name in SPEC_KEYS else value
        for name, value in data.items()
    }


def _spec_with_known_mounts(spec: Any) -> Any:
    """Replace the unknown mounts in a service's spec (in its task template) or in a task's spec."""
    if not isinstance(spec, dict):
        return spec
    if "TaskTemplate" in spec:
        return {**spec, "TaskTemplate": _spec_with_known_mounts(spec["TaskTemplate"])}
    container = spec.get("ContainerSpec")
    if not isinstance(container, dict) or not container.get("Mounts"):
        return spec
    mounts = [_known_mount(mount) for mount in container["Mounts"]]
    return {**spec, "ContainerSpec": {**container, "Mounts": mounts}}


def _known_mount(mount: Json) -> Json:
    if mount.get("Type", "").lower() in KNOWN_MOUNT_TYPES:
        return mount
    return {"Type": "bind", **{name: mount[name] for name in BIND_MOUNT_FIELDS if name in mount}}
