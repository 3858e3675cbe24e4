"""Converts the Engine API's JSON to tasks, ten thousand of them in a fraction of a second.

The tasks of a service repeat its spec, so a spec is converted once and shared. What an engine does
not report of a task is derived from its service: the version of the spec from which it was made,
its endpoint, and when it may start.
"""

from collections import deque
from collections.abc import Mapping
from typing import Any

from pyswarm._core.docker_api.convert import shapes
from pyswarm._core.docker_api.convert.objects import Json, decode_part, time_of, version_of
from pyswarm._core.docker_api.convert.services import port_of
from pyswarm._core.docker_api.convert.tasks import PLUGIN, generic_of, task_spec_of
from pyswarm.model import (
    AttachmentSpec,
    GenericResource,
    LogDriver,
    NetworkAttachment,
    PortConfig,
    ReplicatedJob,
    Service,
    Task,
    TaskSpec,
    TaskState,
)
from pyswarm.model.defaults import restart_delay
from pyswarm.model.labels import no_labels
from pyswarm.model.objects import Endpoint

CACHED_SPECS_MAX = 8  # the most specs that are cached per service; few tasks have older specs
STATES = {str(state): state for state in TaskState}


class TaskConverter:
    """Converts tasks, and caches the specs that they share."""

    def __init__(self) -> None:
        self._specs: dict[str, deque[tuple[Json, TaskSpec]]] = {}

    def read(
        self, data: Json, service: Service | None, default_log_driver: LogDriver | None = None
    ) -> Task:
        """Convert a task of ``service`` (None if it was removed, or the task has no service)."""
        spec = self._spec(data, service)
        status = data.get("Status") or {}
        # The task's node reports this field, even if there is no container.
        reported = status.get("ContainerStatus")
        container = reported or {}
        created_at, status_at = time_of(data.get("CreatedAt")), time_of(status.get("Timestamp"))
        state = STATES.get(status.get("State", ""), TaskState.NEW)
        desired = STATES.get(data.get("DesiredState", ""), TaskState.RUNNING)
        # A replacement is created when its predecessor ends, so its delay begins then.
        delay_ends_at = created_at + restart_delay(spec.restart)
        iteration = data.get("JobIteration")
        return Task(
            id=data["ID"],
            service_id=data.get("ServiceID", ""),
            spec=spec,
            version=version_of(data),
            created_at=created_at,
            updated_at=time_of(data.get("UpdatedAt")),
            spec_version=_spec_version(spec, service),
            slot=data.get("Slot", 0),
            node_id=data.get("NodeID", ""),
            desired_state=desired,
            state=state,
            message=status.get("Message", ""),
            err=status.get("Err", ""),
            status_at=status_at,
            applied_at=0.0 if reported is None else status_at,
            container_id=container.get("ContainerID", ""),
            pid=container.get("PID", 0),
            exit_code=container.get("ExitCode", 0),
            port_status=_ports_of(status.get("PortStatus") or {}),
            running_at=status_at if state is TaskState.RUNNING else 0.0,
            start_after=delay_ends_at if desired is TaskState.READY else 0.0,
            service_name="" if service is None else service.spec.name,
            service_labels=no_labels if service is None else service.spec.labels,
            networks=tuple(map(_attachment_of, data.get("NetworksAttachments") or ())),
            endpoint=_endpoint_of(created_at, service),
            log_driver=spec.log_driver or default_log_driver,
            assigned_generic=_generic_of(data.get("GenericResources")),
            job_iteration=None if iteration is None else iteration.get("Index", 0),
            is_in_replicated_job=service is not None and type(service.spec.mode) is ReplicatedJob,
        )

    def _spec(self, data: Json, service: Service | None) -> TaskSpec:
        raw = data.get("Spec") or {}
        cached = self._specs.setdefault(data.get("ServiceID", ""), deque(maxlen=CACHED_SPECS_MAX))
        for cached_raw, spec in cached:
            if cached_raw == raw:
                return spec
        spec = _task_spec_of(raw)
        if service is not None:  # one object for equal specs: they are compared often
            for candidate in (service.spec, service.previous_spec):
                if candidate is not None and candidate.task == spec:
                    spec = candidate.task
        cached.appendleft((raw, spec))
        return spec


def _task_spec_of(raw: Json) -> TaskSpec:
    """Convert a task's own spec, which does not name its runtime."""
    if (attachment := raw.get("NetworkAttachmentSpec")) is not None:
        return TaskSpec(attachment=AttachmentSpec(attachment.get("ContainerID", "")))
    if raw.get("PluginSpec") is not None:
        raw = {**raw, "Runtime": PLUGIN}
    return task_spec_of(decode_part(shapes.TASK_SPEC, raw), [])


def _spec_version(spec: TaskSpec, service: Service | None) -> int:
    """Return the version of the service's spec from which the task was made. It is 0 if the task
    matches neither the current spec nor the previous spec."""
    if service is None:
        return 0
    if service.spec.task == spec:
        return service.spec_version
    previous = service.previous_spec
    if previous is not None and previous.task == spec:
        return service.previous_spec_version
    return 0


def _endpoint_of(created_at: float, service: Service | None) -> Endpoint | None:
    """Return the task's endpoint. This is the service's current endpoint, unless the last update
    changed the endpoint after the task was created. The task then has the previous spec's
    endpoint."""
    if service is None or service.endpoint is None:
        return None
    previous = service.previous_spec
    if previous is not None and previous.endpoint != service.spec.endpoint:
        status = service.update_status
        changed_at = service.updated_at if status is None else status.started_at
        if created_at < changed_at and previous.endpoint is not None:
            return Endpoint(spec=previous.endpoint)
    return service.endpoint


def _attachment_of(data: Json) -> NetworkAttachment:
    network: Mapping[str, Any] = data.get("Network") or {}
    return NetworkAttachment(
        network.get("ID", ""), tuple(data.get("Addresses") or ()), tuple(data.get("Aliases") or ())
    )


def _ports_of(data: Json) -> tuple[PortConfig, ...]:
    if not data.get("Ports"):
        return ()
    return decode_part(shapes.ENDPOINT_SPEC, data).converted("Ports", port_of)


def _generic_of(entries: Any) -> tuple[GenericResource, ...]:
    if not entries:
        return ()
    decoded = decode_part(shapes.RESOURCES, {"Reservations": {"GenericResources": entries}})
    return generic_of(decoded.struct("Reservations").each("GenericResources"))
