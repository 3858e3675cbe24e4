"""``/services``: create, list, inspect, update and remove.

Networks are resolved here before the managers are called, because the engine does so and its errors
differ. Registry credentials are never returned, so an update without any keeps those of the current
or the previous spec. Images are not pinned: since API 1.30, clients do that.
"""

from collections.abc import Generator
from functools import partial
from typing import Any

import attrs

from pyswarm._base.steps import SERVICE_COST, Steps, compute, select
from pyswarm._core.docker_api.bodies import decode
from pyswarm._core.docker_api.convert import (
    GoStruct,
    service_spec_of,
    show_service,
    show_service_status,
    show_service_with_defaults,
)
from pyswarm._core.docker_api.convert.shapes import SERVICE_SPEC
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import Filters, filters_of, version_of
from pyswarm._core.docker_api.lookup import (
    find,
    lookup_query,
    matches_common_filters,
    parse_flag,
    sorted_by_id,
)
from pyswarm._core.docker_api.messages import EMPTY_OK, Conversation, HttpRequest, Response, Route
from pyswarm._core.docker_api.names import free_name
from pyswarm._core.docker_api.networks import LOCAL_ONLY, local_network_name
from pyswarm._core.docker_api.operations import (
    ListWarnings,
    LiveState,
    PrepareSpec,
    Read,
    ReadInSteps,
    Submit,
)
from pyswarm._core.docker_api.rendering import array, created_response, fragment, json_response
from pyswarm._core.docker_api.tasks import runtime_of
from pyswarm._core.docker_api.versions import is_legacy_version
from pyswarm._core.store import Reader
from pyswarm.errors import AlreadyExists
from pyswarm.model import NodeState, Service, ServiceSpec, Task, UpdateState
from pyswarm.model.encoding.formats import within
from pyswarm.model.engine_plugins import PLUGIN_SERVICES_LABEL
from pyswarm.model.keywords.build import with_options
from pyswarm.model.requests import (
    CreateService,
    RemoveService,
    ResumeUpdate,
    RollBackService,
    UpdateService,
)
from pyswarm.model.rules import limits
from pyswarm.model.rules.deferred_updates import is_paused_for_approval, is_update_deferred
from pyswarm.model.settings.references import with_container, with_networks
from pyswarm.model.specs import MODE_WORDS, ReplicatedJob, concurrency, total_completions

FILTERS = ("name", "id", "label", "mode", "runtime")
NAME_ATTEMPTS = 5
"""How often to choose a new name for an unnamed service, if another request takes it first."""

AUTH_HEADER = "x-registry-auth"

LIST_LIMITS = {
    "Labels": limits.LABELS,
    "EndpointSpec.Ports": limits.PORTS,
    "TaskTemplate.ContainerSpec.Labels": limits.LABELS,
    "TaskTemplate.ContainerSpec.Env": limits.VARIABLES,
    "TaskTemplate.Networks": limits.NETWORKS,
    "TaskTemplate.ContainerSpec.Mounts": limits.MOUNTS,
    "TaskTemplate.ContainerSpec.Secrets": limits.FILES,
    "TaskTemplate.ContainerSpec.Configs": limits.FILES,
}
"""The lists of a spec whose items are slow to convert."""


# -- create


def create(request: HttpRequest) -> Conversation:
    """Create a service; returns its id, and warnings about its settings."""
    body = GoStruct(decode(request, SERVICE_SPEC, _check_lengths))
    targets = _network_targets(body)
    # Only resolving network names needs a linearizable read.
    spec = yield Read(partial(_convert_spec, body, targets), stale=not targets)
    if spec.task.generic is not None and not (yield Read(_accepts_plugins)):
        kind = spec.task.generic.kind
        raise Refused(500, f'runtime type "{kind}" only supported in experimental')
    if auth := request.headers.get(AUTH_HEADER, ""):
        spec = yield PrepareSpec(spec, auth=auth)
    warnings = yield ListWarnings(spec)
    service: Service = yield from _submit_create(spec)
    if warnings or not is_legacy_version(request.version):
        return json_response({"ID": service.id, "Warnings": list(warnings) or None}, 201)
    return created_response(service.id)


def _accepts_plugins(reader: Reader, live: LiveState) -> bool:
    """Return whether any node has opted in to plug-in services."""
    descriptions = filter(None, (node.description for node in reader.nodes()))
    return any(PLUGIN_SERVICES_LABEL in one.engine_labels for one in descriptions)


def _check_lengths(body: object) -> None:
    """Refuse a list that is too long before it is converted. The leader checks all limits again."""
    for path, limit in LIST_LIMITS.items():
        value = body
        for key in path.split("."):
            value = value.get(key) if isinstance(value, dict) else None
        limit.check_length(value)


def _submit_create(spec: ServiceSpec) -> Generator[Any, Any, Service]:
    """Write the service, with a generated name if it has none."""
    for attempt in range(NAME_ATTEMPTS):
        named = spec if spec.name else (yield from _with_generated_name(spec, attempt))
        try:
            service: Service = yield Submit(CreateService(named))
        except AlreadyExists:
            if spec.name or attempt + 1 == NAME_ATTEMPTS:
                raise
        else:
            return service
    raise AssertionError("the last attempt returns or raises")


def _with_generated_name(spec: ServiceSpec, attempt: int) -> Generator[Any, Any, ServiceSpec]:
    name = yield Read(lambda reader, live: free_name(reader, live.node_id, attempt))
    return attrs.evolve(spec, name=name)


def _convert_spec(
    body: GoStruct, targets: list[str], reader: Reader, live: LiveState
) -> ServiceSpec:
    """Resolve the spec's networks to ids, with errors in the engine's order.

    This runs within a query, so that a worker reports "not a manager" before any error in the spec.
    """
    ids = {
        target: _network_id(reader, local_network_name(target, live.node_id) or target)
        for target in targets
    }
    return with_networks(service_spec_of(body), ids.__getitem__)


def _network_targets(body: GoStruct) -> list[str]:
    networks = body.struct("TaskTemplate").each("Networks") or body.each("Networks")
    return [network.text("Target") for network in networks]


def unusable_by_services(network: str) -> Refused:
    """Return the error for a service that names a network of one node."""
    return Refused(
        403,
        f"The network {network} cannot be used with services. Only networks scoped to the "
        "swarm can be used, such as those created with the overlay driver.",
    )


def _network_id(reader: Reader, target: str) -> str:
    """Return the id of a network that services can use."""
    if target in LOCAL_ONLY:
        raise unusable_by_services(target)
    try:
        network_id: str = find(reader, "network", target).id
    except Refused as refused:
        if target == "none":
            prefix = "could not find the corresponding predefined swarm network: "
            raise Refused(404, prefix + refused.message) from None
        # The engine's error for this look-up has no category.
        raise Refused(500, refused.message) from None
    return network_id


# -- list and inspect


def list_services(request: HttpRequest) -> Conversation:
    """List the services; with ``status=true`` also the number of their tasks."""
    filters = filters_of(request, FILTERS, malformed=400)
    with_status = parse_flag(request, "status")

    def query(reader: Reader, live: LiveState) -> Steps[bytes]:
        services, rows = sorted_by_id(reader.services()), []
        for service in (yield from select(lambda one: _matches_filters(one, filters), services)):
            row = live.rendered.of(service, show_service)
            if with_status:
                tasks = reader.tasks_of_service(service.id)
                status = yield from compute(len(tasks), _status, service, tasks, reader)
                row = row[:-1] + b',"ServiceStatus":' + status + b"}"
            rows.append(row)
            yield SERVICE_COST
        return array(rows)

    return Response(200, (yield ReadInSteps(query)))


def _matches_filters(service: Service, filters: Filters) -> bool:
    spec = service.spec
    modes, runtimes = filters.get("mode", ()), filters.get("runtime") or ("container",)
    return (
        matches_common_filters(filters, service.id, spec.name, spec.labels)
        and (not modes or MODE_WORDS[type(spec.mode)] in modes)
        and runtime_of(spec.task) in runtimes
    )


def _status(service: Service, tasks: list[Task], reader: Reader) -> bytes:
    nodes = (reader.node(task.node_id) for task in tasks)
    down = {node.id for node in nodes if node is not None and node.state is NodeState.DOWN}
    return fragment(show_service_status(service, tasks, down=down))


def inspect(request: HttpRequest, reference: str) -> Conversation:
    """Describe one service; with ``insertDefaults=true`` also the defaults of its spec."""
    show = show_service_with_defaults if parse_flag(request, "insertDefaults") else show_service

    def query(reader: Reader, live: LiveState) -> bytes:
        return live.rendered.of(find(reader, "service", reference), show)

    return Response(200, (yield Read(query)) + b"\n")


# -- update and remove


def update(request: HttpRequest, reference: str) -> Conversation:
    """Replace the spec of a service, or with ``rollback=previous`` restore the previous one."""
    body = GoStruct(decode(request, SERVICE_SPEC))
    version = version_of(request, "service")

    def query(reader: Reader, live: LiveState) -> tuple[ServiceSpec, Service]:
        spec = _convert_spec(body, _network_targets(body), reader, live)
        current = find(reader, "service", reference)
        spec = _with_paused_image(spec, current)
        return _with_job_limit(spec, current.spec, reader.swarm.format), current

    spec, current = yield Read(query)
    spec = yield from _with_credentials(request, spec, current)
    if _is_rollback(request):
        yield Submit(RollBackService(current.id, version))
        return json_response({"Warnings": None})
    _check_networks(body, spec, current)
    if not spec.name:  # Docker generates a name here, and its managers then refuse the rename
        spec = yield from _with_generated_name(spec, 0)
    warnings = yield ListWarnings(spec)
    if _resumes(request, spec, current):
        yield Submit(ResumeUpdate(current.id, version))
    else:
        yield Submit(UpdateService(current.id, version, spec))
    return json_response({"Warnings": [*warnings] or None})


def _resumes(request: HttpRequest, spec: ServiceSpec, current: Service) -> bool:
    """Return whether this is ``docker service update`` without options, which resumes a failed
    update. Scaling and stacks can send the same spec too, but never ``registryAuthFrom``."""
    status = current.update_status
    if status is None or is_update_deferred(current) or is_paused_for_approval(status):
        return False
    is_failed = status.state in (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)
    return is_failed and bool(request.param("registryAuthFrom")) and spec == current.spec


def _with_paused_image(spec: ServiceSpec, current: Service) -> ServiceSpec:
    """Undo the default tag that Docker's client adds even when it scales. A paused update would
    otherwise start over, and make its failed spec the one to roll back to."""
    old, new, status = current.spec.task.container, spec.task.container, current.update_status
    is_paused = status and status.state in (UpdateState.PAUSED, UpdateState.ROLLBACK_PAUSED)
    is_retagged = old and new and new.image == f"{old.image}:latest"
    return with_container(spec, image=old.image) if old and is_paused and is_retagged else spec


def _with_job_limit(spec: ServiceSpec, current: ServiceSpec, format: int) -> ServiceSpec:
    """Keep a job's limit, or its lack of one, if the client has sent back the number it saw."""
    old, new = current.mode, spec.mode
    if not isinstance(old, ReplicatedJob) or not isinstance(new, ReplicatedJob):
        return spec
    if concurrency(new) != concurrency(old) or new == old:
        return spec
    scaled = with_options(attrs.evolve(spec, mode=old), {"replicas": total_completions(new)})
    return attrs.evolve(spec, mode=within(scaled.mode, format))


def _is_rollback(request: HttpRequest) -> bool:
    word = request.param("rollback")
    if word not in ("", "none", "previous"):
        raise Refused(500, f"unrecognized rollback option {word}")
    return word == "previous"


def _with_credentials(
    request: HttpRequest, spec: ServiceSpec, current: Service
) -> Generator[Any, Any, ServiceSpec]:
    """Add the request's registry credentials to ``spec``. If the request has none, copy them from
    the current or the previous spec, as ``registryAuthFrom`` selects."""
    if auth := request.headers.get(AUTH_HEADER, ""):
        spec = yield PrepareSpec(spec, current=current.spec, auth=auth)
    if auth or spec.task.container is None:
        return spec
    word = request.param("registryAuthFrom")
    source = current.spec
    if word == "previous-spec":
        if current.previous_spec is None:
            raise Refused(500, "service does not have a previous spec")
        source = current.previous_spec
    elif word not in ("", "spec"):
        if is_legacy_version(request.version):
            raise Refused(500, "unsupported registryAuthFrom value")
        raise Refused(400, f"invalid registryAuthFrom '{word}'")
    if source.task.container is None:
        raise Refused(500, "service does not use container tasks")
    return with_container(spec, registry_auth=source.task.container.registry_auth)


def _check_networks(body: GoStruct, spec: ServiceSpec, current: Service) -> None:
    """Refuse changes of networks in their old place, outside the task's spec."""
    if not body.each("Networks") or body.struct("TaskTemplate").each("Networks"):
        return
    if spec.task.networks != current.spec.task.networks:
        raise Refused(
            501,
            "rpc error: code = Unimplemented desc = "
            "networks must be migrated to TaskSpec before being changed",
        )


def remove(request: HttpRequest, reference: str) -> Conversation:
    """Remove a service, which shuts its tasks down."""
    service: Service = yield Read(lookup_query("service", reference))
    yield Submit(RemoveService(service.id))
    return EMPTY_OK


ROUTES: tuple[Route, ...] = (
    Route("GET", "/services", list_services),
    Route("POST", "/services/create", create),
    Route("GET", "/services/{id}", inspect),
    Route("POST", "/services/{id}/update", update),
    Route("DELETE", "/services/{id}", remove),
)
