"""The encoding of tasks and services, in which a task does not repeat what it shares with its
service.

A hundred thousand tasks may share a hundred specs. So an encoded task only says whether its spec is
its service's current or previous one, and whether its labels, name and endpoint equal those of its
service. A spec that the service does not have (any more) is written once, in a list in the entry or
snapshot. A decoded task shares the spec object of its service, and a service keeps its spec object
when an update did not change it.
"""

from collections.abc import Callable
from typing import Any

from pyswarm.errors import InvalidArgument
from pyswarm.model.labels import FrozenDict
from pyswarm.model.objects import Endpoint, Service, Task
from pyswarm.model.replace import replace
from pyswarm.model.specs import ServiceSpec, TaskSpec
from pyswarm.model.wire import (
    decode_trusted,
    decoder_of,
    differ_of,
    encode,
    encoder_of,
    field_number,
    patch,
)

ServiceOf = Callable[[str], "Service | None"]

STAMPS = ("version", "created_at", "updated_at")
_SHARED = ("spec", "service_name", "service_labels", "endpoint")
_SPEC, _NAME, _LABELS, _ENDPOINT = (field_number(Task, name) for name in _SHARED)
_SERVICE_ID = field_number(Task, "service_id")

CURRENT, PREVIOUS, FIRST_LISTED = 0, 1, 2
"""The codes for a task's spec: the service's current spec, its previous spec, or (from
``FIRST_LISTED`` on) a position in the list of specs that are written in full."""

_encode_whole = encoder_of(Task, _SHARED, for_store=True)
_encode_new = encoder_of(Task, _SHARED + STAMPS, for_store=True)
_encode_changed = differ_of(Task, (*_SHARED, "version", "updated_at"))
_decode = decoder_of(Task, trusted=True, apart=_SHARED)


class TaskWriter:
    """Encodes the tasks of one entry or snapshot; ``specs`` collects specs to write in full."""

    def __init__(self, service_of: ServiceOf) -> None:
        self._service_of = service_of
        self._listed: dict[int, int] = {}
        self._kept: list[TaskSpec] = []  # alive, so that no other spec gets the same `id()`
        self.specs: list[dict[int, Any]] = []

    def whole(self, task: Task) -> dict[int, Any]:
        """Encode all fields, version and times included, for a snapshot."""
        return self._share(task, _encode_whole(task))

    def new(self, task: Task) -> dict[int, Any]:
        """Encode a task that the entry creates."""
        return self._share(task, _encode_new(task))

    def changed(self, old: Task, new: Task) -> dict[int, Any]:
        """Encode the fields that the entry changes."""
        data: dict[int, Any] = _encode_changed(old, new)
        if (
            new.spec is not old.spec
            or new.endpoint is not old.endpoint
            or new.service_labels is not old.service_labels
            or new.service_name is not old.service_name
        ):
            self._share_changed(old, new, data)
        return data

    def take_specs(self) -> list[dict[int, Any]]:
        """Return the specs listed since the last call."""
        specs, self.specs = self.specs, []
        return specs

    def _share(self, task: Task, data: dict[int, Any]) -> dict[int, Any]:
        service = self._service_of(task.service_id)
        data[_SPEC] = self._spec(task.spec, service)
        if task.service_name:
            data[_NAME] = self._name(task, service)
        if task.service_labels:
            data[_LABELS] = self._labels(task, service)
        if task.endpoint is not None:
            data[_ENDPOINT] = self._endpoint(task, service)
        return data

    def _share_changed(self, old: Task, new: Task, data: dict[int, Any]) -> None:
        service = self._service_of(new.service_id)
        if new.spec is not old.spec and new.spec != old.spec:
            data[_SPEC] = self._spec(new.spec, service)
        if new.service_name != old.service_name:
            data[_NAME] = self._name(new, service)
        if new.service_labels != old.service_labels:
            data[_LABELS] = self._labels(new, service)
        if new.endpoint != old.endpoint:
            data[_ENDPOINT] = self._endpoint(new, service)

    def _spec(self, spec: TaskSpec, service: Service | None) -> int:
        if service is not None:
            if spec is service.spec.task:
                return CURRENT
            previous = service.previous_spec
            if previous is not None and spec is previous.task:
                return PREVIOUS
            if spec == service.spec.task:
                return CURRENT
            if previous is not None and spec == previous.task:
                return PREVIOUS
        number = self._listed.get(id(spec))
        if number is None:
            number = self._listed[id(spec)] = len(self._kept) + FIRST_LISTED
            self._kept.append(spec)
            self.specs.append(encode(spec))
        return number

    def _name(self, task: Task, service: Service | None) -> Any:
        return (service is not None and task.service_name == service.spec.name) or task.service_name

    def _labels(self, task: Task, service: Service | None) -> Any:
        labels = task.service_labels
        return (service is not None and labels == service.spec.labels) or labels

    def _endpoint(self, task: Task, service: Service | None) -> Any:
        endpoint = task.endpoint
        if endpoint is None or (service is not None and endpoint == service.endpoint):
            return endpoint is not None or None
        return encode(endpoint)


class TaskReader:
    """Decodes the tasks of a :class:`TaskWriter`; their services must be decoded before."""

    def __init__(self, service_of: ServiceOf) -> None:
        self._service_of = service_of
        self._specs: list[TaskSpec] = []

    def add_specs(self, specs: list[Any]) -> None:
        """Add specs that were written in full."""
        self._specs += [decode_trusted(TaskSpec, data) for data in specs]

    def task(self, data: dict[int, Any]) -> Task:
        """Decode a whole or new task; a new task has no version and times yet."""
        self._resolve(data, data[_SERVICE_ID])
        task: Task = _decode(data)
        return task

    def changed(self, old: Task, data: dict[int, Any]) -> Any:
        """Return the changed task, still mutable and with its old version and times."""
        self._resolve(data, data.get(_SERVICE_ID, old.service_id))
        return patch(old, data, _SHARED)

    def _resolve(self, data: dict[int, Any], service_id: str) -> None:
        """Replace references by the objects they stand for."""
        service = self._service_of(service_id)
        number = data.get(_SPEC)
        if number is not None:
            data[_SPEC] = self._spec(number, service)
        if data.get(_NAME) is True:
            data[_NAME] = _require_service(service).spec.name
        if _LABELS in data:
            labels = data[_LABELS]
            data[_LABELS] = (
                _require_service(service).spec.labels if labels is True else FrozenDict(labels)
            )
        endpoint = data.get(_ENDPOINT)
        if endpoint is True:
            data[_ENDPOINT] = _require_service(service).endpoint
        elif endpoint is not None:
            data[_ENDPOINT] = decode_trusted(Endpoint, endpoint)

    def _spec(self, number: int, service: Service | None) -> TaskSpec:
        if number >= FIRST_LISTED:
            return self._specs[number - FIRST_LISTED]
        if number == CURRENT:
            return _require_service(service).spec.task
        previous = _require_service(service).previous_spec
        if number != PREVIOUS or previous is None:
            raise InvalidArgument(f"no task spec for reference {number}")
        return previous.task


def _require_service(service: Service | None) -> Service:
    if service is None:
        raise InvalidArgument("a task refers to the spec of a missing service")
    return service


def interned_service(new: Service, old: Service | None) -> Service:
    """Return ``new`` with its specs interned: a spec that equals a spec of ``old``, or the other
    spec of ``new``, is replaced by that same object."""
    known = [spec for spec in (old.spec, old.previous_spec) if spec is not None] if old else []
    spec = _interned_spec(new.spec, known)
    previous = new.previous_spec
    if previous is not None:
        previous = _interned_spec(previous, [*known, spec])
    if spec is new.spec and previous is new.previous_spec:
        return new
    return replace(new, spec=spec, previous_spec=previous)


def _interned_spec(spec: ServiceSpec, known: list[ServiceSpec]) -> ServiceSpec:
    for other in known:
        if spec == other:
            return other
    for other in known:
        if spec.task == other.task:
            return replace(spec, task=other.task)
    return spec
