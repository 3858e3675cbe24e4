"""Conversion of services: their spec, their endpoint, and the state of their update."""

from collections.abc import Container, Sequence
from typing import Any

import attrs

from pyswarm._core.docker_api.convert.parts import (
    GoStruct,
    common_fields,
    duration,
    enum_member,
    json_number,
    name_and_labels,
    nonnull,
    omitempty,
    seconds,
    version,
)
from pyswarm._core.docker_api.convert.tasks import (
    LOOPBACK_MARK,
    PLUGIN,
    show_port,
    show_task_spec,
    task_spec_of,
    without_invalid_name_servers,
)
from pyswarm._core.docker_api.rendering import format_time
from pyswarm.errors import InvalidArgument
from pyswarm.model import (
    DNSConfig,
    EndpointMode,
    EndpointSpec,
    FailureAction,
    Global,
    GlobalJob,
    JobStatus,
    PortConfig,
    Protocol,
    PublishMode,
    Replicated,
    ReplicatedJob,
    RestartPolicy,
    Service,
    ServiceMode,
    ServiceSpec,
    Task,
    TaskSpec,
    TaskState,
    UpdateConfig,
    UpdateOrder,
    UpdateStatus,
)
from pyswarm.model.defaults import RESTART, ROLLBACK, UPDATE, stop_grace_period
from pyswarm.model.settings.label_settings import fields_as_labels, fields_from_labels
from pyswarm.model.specs import PLACEMENT, RESOURCES, concurrency, total_completions
from pyswarm.model.value import converted


def service_spec_of(data: GoStruct) -> ServiceSpec:
    """Convert a decoded body (:data:`.shapes.SERVICE_SPEC`) to a service spec.

    Raises ``InvalidArgument`` where Docker's conversion fails, in the same order.
    """
    template = data.struct("TaskTemplate")
    is_plugin = template.text("Runtime") == PLUGIN and template.pointer("PluginSpec") is not None
    if is_plugin and data.struct("Mode").pointer("Replicated") is not None:
        raise InvalidArgument("plugins must not use replicated mode")
    spec = ServiceSpec(
        name=data.text("Name"),
        task=task_spec_of(template, data.each("Networks")),
        update=data.optional("UpdateConfig", _update_of),
        rollback=data.optional("RollbackConfig", _update_of),
        endpoint=data.optional("EndpointSpec", endpoint_spec_of),
        mode=Global() if is_plugin else _mode_of(data.struct("Mode")),
        labels=data.map("Labels"),
    )
    return fields_from_labels(spec)


def show_service_spec(spec: ServiceSpec) -> dict[str, Any]:
    spec = fields_as_labels(spec)
    return {
        **name_and_labels(spec.name, spec.labels),
        "TaskTemplate": show_task_spec(spec.task),
        "Mode": _show_mode(spec.mode),
        **nonnull(
            UpdateConfig=spec.update and _show_update(spec.update),
            RollbackConfig=spec.rollback and _show_update(spec.rollback),
            EndpointSpec=spec.endpoint and _show_endpoint_spec(spec.endpoint),
        ),
    }


def show_service(service: Service) -> dict[str, Any]:
    """Convert a service to JSON, without the number of its tasks."""
    previous = service.previous_spec
    return {
        **common_fields(service),
        "Spec": _show_stored_spec(service.spec),
        **nonnull(PreviousSpec=previous and _show_stored_spec(previous)),
        "Endpoint": _show_endpoint(service),
        **nonnull(
            UpdateStatus=service.update_status and _show_update_status(service.update_status),
            JobStatus=service.job_status and _show_job_status(service.job_status),
        ),
    }


def _show_stored_spec(spec: ServiceSpec) -> dict[str, Any]:
    task = without_invalid_name_servers(spec.task)
    return show_service_spec(spec if task is spec.task else attrs.evolve(spec, task=task))


def show_service_with_defaults(service: Service) -> dict[str, Any]:
    """Convert a service to JSON, with defaults for missing settings (``insertDefaults``)."""
    spec = attrs.evolve(
        service.spec,
        task=_task_with_defaults(service.spec.task),
        update=_update_with_defaults(service.spec.update, UPDATE),
        rollback=_update_with_defaults(service.spec.rollback, ROLLBACK),
    )
    return show_service(attrs.evolve(service, spec=spec))


def show_service_status(
    service: Service, tasks: Sequence[Task], *, down: Container[str] = ()
) -> dict[str, Any]:
    """Return the number of running, desired and completed tasks (``status=true``).

    ``down`` has the ids of the nodes that are down. Their tasks keep the state that was last
    reported, and do not count as running, as in the docker CLI's own count for older engines.
    """
    iteration = service.job_status.iteration if service.job_status is not None else None
    counted = [task for task in tasks if iteration is None or task.job_iteration == iteration]
    running = sum(task.state is TaskState.RUNNING and task.node_id not in down for task in counted)
    completed = sum(task.state is TaskState.COMPLETE for task in counted)
    wanted = sum(task.desired_state is TaskState.RUNNING for task in counted)
    match service.spec.mode:
        case Replicated(replicas=replicas):
            desired, completed = replicas, 0
        case ReplicatedJob() if service.job_status and service.job_status.is_cancelled:
            desired = 0
        case ReplicatedJob() as job:
            desired = concurrency(job)  # as in Docker, even when all are complete
        case GlobalJob():
            desired = sum(
                task.desired_state is TaskState.COMPLETE and task.state is not TaskState.COMPLETE
                for task in counted
            )
        case _:
            desired, completed = wanted, 0
    return {"RunningTasks": running, "DesiredTasks": desired, "CompletedTasks": completed}


# -- modes


def _mode_of(data: GoStruct) -> ServiceMode:
    modes = data.present(_MODES)
    if len(modes) > 1:
        raise InvalidArgument("must specify only one service mode")
    mode = modes[0] if modes else "Replicated"
    raw = data.struct(mode)
    match mode:
        case "Global":
            return Global()
        case "GlobalJob":
            return GlobalJob()
        case "ReplicatedJob":
            concurrent = raw.given("MaxConcurrent")
            concurrent = 1 if concurrent is None else concurrent
            total = raw.given("TotalCompletions")
            return ReplicatedJob(concurrent, concurrent if total is None else total)
    replicas = raw.given("Replicas")
    return Replicated(1 if replicas is None else replicas)


_MODES = ("Replicated", "Global", "ReplicatedJob", "GlobalJob")


def _show_mode(mode: ServiceMode) -> dict[str, Any]:
    match mode:
        case Replicated(replicas=replicas):
            return {"Replicated": {"Replicas": replicas}}
        case ReplicatedJob() as job:
            at_once, total = concurrency(job), total_completions(job)
            return {"ReplicatedJob": {"MaxConcurrent": at_once, "TotalCompletions": total}}
    return {type(mode).__name__: {}}


# -- updates


def _update_of(data: GoStruct) -> UpdateConfig:
    monitor = data.number("Monitor")
    return UpdateConfig(
        parallelism=data.number("Parallelism"),
        delay=seconds(data.number("Delay")),
        failure_action=converted(data.text("FailureAction") or "pause", FailureAction),
        monitor=seconds(monitor) if monitor else None,
        max_failure_ratio=float(data.number("MaxFailureRatio")),
        order=converted(data.text("Order") or "stop-first", UpdateOrder),
    )


def _show_update(config: UpdateConfig) -> dict[str, Any]:
    return {
        "Parallelism": config.parallelism,
        **omitempty(
            Delay=duration(config.delay),
            FailureAction=str(config.failure_action),
            Monitor=duration(config.monitor or 0.0),
        ),
        "MaxFailureRatio": json_number(config.max_failure_ratio),
        "Order": str(config.order),
    }


def _show_update_status(status: UpdateStatus) -> dict[str, Any]:
    ended = status.completed_at and status.state.has_ended
    return {
        "State": str(status.state),
        **omitempty(
            StartedAt=format_time(status.started_at) if status.started_at else "",
            CompletedAt=format_time(status.completed_at) if ended else "",
            Message=status.message,
        ),
    }


def _show_job_status(status: JobStatus) -> dict[str, Any]:
    return {
        "JobIteration": version(status.iteration),
        "LastExecution": format_time(status.last_execution),
    }


# -- endpoints


def endpoint_spec_of(data: GoStruct) -> EndpointSpec:
    """Convert a service's requested or allocated endpoint spec."""
    mode = converted(data.text("Mode") or "vip", EndpointMode)
    return EndpointSpec(mode, data.converted("Ports", port_of))


def port_of(data: GoStruct) -> PortConfig:
    """Convert a port. As in Docker, an unknown protocol means tcp, and an unknown mode ingress."""
    return PortConfig(
        target_port=data.number("TargetPort"),
        published_port=data.number("PublishedPort"),
        protocol=enum_member(Protocol, data.text("Protocol"), Protocol.TCP),
        publish_mode=enum_member(PublishMode, data.text("PublishMode"), PublishMode.INGRESS),
        name=data.text("Name").removesuffix(LOOPBACK_MARK),
        is_loopback=data.text("Name").endswith(LOOPBACK_MARK),
    )


def _show_endpoint_spec(spec: EndpointSpec) -> dict[str, Any]:
    return {"Mode": str(spec.mode), **omitempty(Ports=[show_port(port) for port in spec.ports])}


def _show_endpoint(service: Service) -> dict[str, Any]:
    """Convert the allocated endpoint. Without any allocation it is an empty spec."""
    endpoint = service.endpoint
    if endpoint is None:
        return {"Spec": {}}
    has_endpoint = service.spec.endpoint is not None
    return {
        "Spec": _show_endpoint_spec(endpoint.spec) if has_endpoint else {},
        **omitempty(
            Ports=[show_port(port) for port in endpoint.ports],
            VirtualIPs=[
                omitempty(NetworkID=vip.network_id, Addr=vip.address)
                for vip in endpoint.virtual_ips
                if vip.address  # an entry without one breaks Prometheus's service discovery
            ],
        ),
    }


# -- defaults


def _task_with_defaults(task: TaskSpec) -> TaskSpec:
    container = task.container
    if container is not None:
        container = attrs.evolve(
            container,
            stop_grace_period=stop_grace_period(container.stop_grace_period),
            dns=container.dns or DNSConfig(),
        )
    restart: RestartPolicy = task.restart or RESTART
    if restart.delay is None:
        restart = attrs.evolve(restart, delay=RESTART.delay)
    return attrs.evolve(
        task,
        container=container,
        restart=restart,
        given=tuple(dict.fromkeys((*task.given, RESOURCES, PLACEMENT))),
    )


def _update_with_defaults(config: UpdateConfig | None, default: UpdateConfig) -> UpdateConfig:
    if config is None:
        return default
    return config if config.monitor else attrs.evolve(config, monitor=default.monitor)
