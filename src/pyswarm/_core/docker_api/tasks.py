"""``/tasks``: list and inspect."""

from collections.abc import Callable, Iterable
from functools import partial

from pyswarm._base.steps import SERVICE_COST, Steps, convert, select
from pyswarm._core.docker_api.convert import show_attached_network, show_task, show_task_end
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import Filters, filters_of
from pyswarm._core.docker_api.lookup import find, matches_common_filters, sorted_by_id
from pyswarm._core.docker_api.messages import Conversation, HttpRequest, Response, Route
from pyswarm._core.docker_api.operations import LiveState, Read, ReadInSteps
from pyswarm._core.docker_api.rendering import array, fragment
from pyswarm._core.store import Reader
from pyswarm.model import Task, TaskSpec, TaskState

FILTERS = (
    *("id", "label", "name", "node", "service", "desired-state", "runtime"),
    "_up-to-date",  # the CLI uses it to watch updates
)
RUNTIMES = ("container", "plugin")
"""The runtimes that are listed by default: all but network attachments."""


def render_task(task: Task, reader: Reader, live: LiveState) -> bytes:
    """Return a task's JSON, with the current state of its networks."""
    start, end = live.rendered.of(task, show_task), live.rendered.of(task, show_task_end)
    attachments = []
    for attachment in task.networks:
        network = reader.network(attachment.network_id)
        if network is not None:
            document = live.rendered.of(network, show_attached_network)
            addresses = fragment(attachment.addresses)
            tail = b',"Addresses":' + addresses if attachment.addresses else b""
            attachments.append(b'{"Network":' + document + tail + b"}")
    parts = [start[1:-1]]
    if attachments:
        parts.append(b'"NetworksAttachments":[' + b",".join(attachments) + b"]")
    if end != b"{}":
        parts.append(end[1:-1])
    return b"{" + b",".join(parts) + b"}"


def list_tasks(request: HttpRequest) -> Conversation:
    """List the tasks, ended ones included."""
    filters = filters_of(request, FILTERS)

    def query(reader: Reader, live: LiveState) -> Steps[bytes]:
        _check_states(filters)
        services = _resolve_ids(reader, filters, "service")
        nodes = _resolve_ids(reader, filters, "node")
        is_current = _up_to_date_check(reader, live)

        def is_chosen(task: Task) -> bool:
            return (
                _matches_filters(task, filters)
                and (not services or task.service_id in services)
                and (not nodes or task.node_id in nodes)
                and ("_up-to-date" not in filters or is_current(task))
            )

        chosen = yield from select(is_chosen, sorted_by_id(_candidates(reader, services, nodes)))
        render = partial(render_task, reader=reader, live=live)
        return array((yield from convert(render, chosen, SERVICE_COST)))

    return Response(200, (yield ReadInSteps(query)))


def _check_states(filters: Filters) -> None:
    for word in filters.get("desired-state", ()):
        if word and word.upper() not in TaskState.__members__:
            raise Refused(500, f"Invalid desired-state filter: '{word}'")


def _resolve_ids(reader: Reader, filters: Filters, kind: str) -> list[str]:
    """Resolve the ids or names of services or nodes in a filter."""
    return [find(reader, kind, reference).id for reference in filters.get(kind, ())]


def _candidates(reader: Reader, services: list[str], nodes: list[str]) -> Iterable[Task]:
    """Return the tasks to filter, as few as the indexes allow."""
    if services:
        return [task for id in dict.fromkeys(services) for task in reader.tasks_of_service(id)]
    if nodes:
        return [task for id in dict.fromkeys(nodes) for task in reader.tasks_of_node(id)]
    return reader.tasks()


def _matches_filters(task: Task, filters: Filters) -> bool:
    states = [word.upper() for word in filters.get("desired-state", ()) if word]
    return (
        matches_common_filters(filters, task.id, task.name, task.service_labels)
        and (not states or task.desired_state.name in states)
        and runtime_of(task.spec) in (filters.get("runtime") or RUNTIMES)
    )


def runtime_of(spec: TaskSpec) -> str:
    """Return the runtime of a task: ``container``, ``attachment`` or the name of a custom one."""
    if spec.generic is not None:
        return spec.generic.kind
    return "attachment" if spec.attachment is not None else "container"


def _up_to_date_check(reader: Reader, live: LiveState) -> Callable[[Task], bool]:
    """Return a function that tells whether a task is up to date with its service."""
    outdated: dict[str, Callable[[Task, Reader], bool]] = {}

    def is_current(task: Task) -> bool:
        service = reader.service(task.service_id)
        if service is None:
            return False
        if service.job_status is not None:
            # The docker CLI waits for exactly as many completions as the job now has replicas.
            is_surplus = service.replicas is not None and task.slot >= service.replicas
            return task.job_iteration == service.job_status.iteration and not is_surplus
        if service.id not in outdated:
            outdated[service.id] = live.outdated(service)
        return not outdated[service.id](task, reader)

    return is_current


def inspect(request: HttpRequest, reference: str) -> Conversation:

    def query(reader: Reader, live: LiveState) -> bytes:
        return render_task(find(reader, "task", reference), reader, live)

    return Response(200, (yield Read(query)) + b"\n")


ROUTES: tuple[Route, ...] = (
    Route("GET", "/tasks", list_tasks),
    Route("GET", "/tasks/{id}", inspect),
)
