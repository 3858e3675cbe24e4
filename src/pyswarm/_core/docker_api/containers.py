"""``/containers``: this node's tasks, shown as containers.

Clients can list them, read their logs, run commands in them (:mod:`pyswarm._core.docker_api.execs`)
and end them. An ended task fails as if its process had been killed, and the swarm may restart it.
Creating containers is not supported. A task has no standard input: what an attached client sends is
discarded.
"""

import re
from collections.abc import Callable, Generator, Mapping, Sequence
from functools import partial
from typing import Any

from pyswarm._core.docker_api.container_stats import show_usage
from pyswarm._core.docker_api.container_view import (
    Names,
    container_details,
    container_row,
    image_of,
    labels_of,
    state_of,
)
from pyswarm._core.docker_api.errors import TASKS_ONLY, Refused
from pyswarm._core.docker_api.filters import (
    Filters,
    filters_of,
    has_labels,
    is_true,
    matches_all,
    matches_pattern,
    strict_bool,
)
from pyswarm._core.docker_api.host_info import HostInfo
from pyswarm._core.docker_api.local import (
    AttachedNetworks,
    Container,
    ContainerLogOptions,
    Containers,
    ProcessListing,
    UsageSample,
)
from pyswarm._core.docker_api.logs import (
    attached_stream,
    check_streams,
    encode_line,
    log_options,
    log_response,
)
from pyswarm._core.docker_api.lookup import has_name
from pyswarm._core.docker_api.messages import Conversation, HttpRequest, Response, Route, Streamed
from pyswarm._core.docker_api.operations import (
    ListAttachedNetworks,
    ListContainers,
    ListLocalVolumes,
    ListProcesses,
    LiveState,
    Read,
    ReadLocalLogs,
    RemoveContainer,
    ShowHostInfo,
    SignalTask,
    StopTask,
    WaitForExit,
    WatchUsage,
)
from pyswarm._core.docker_api.rendering import document, json_response
from pyswarm._core.docker_api.versions import is_legacy_version
from pyswarm._core.store import Reader
from pyswarm.errors import InvalidArgument, SwarmError
from pyswarm.model.engine import Volume
from pyswarm.model.objects import NO_READING
from pyswarm.model.settings.host_ports import published_on_host

FILTERS = (
    *("ancestor", "before", "exited", "expose", "health", "id", "is-task", "isolation", "label"),
    *("name", "network", "publish", "since", "status", "volume"),
)
CONDITIONS = ("", "not-running", "next-exit", "removed")
"""Conditions that a client can wait for. A task ends once, so all of them mean its end."""

STATUSES = ("created", "restarting", "running", "removing", "paused", "exited", "dead")
HEALTHS = ("starting", "healthy", "unhealthy", "none")


# -- finding


def find_container(reference: str) -> Generator[Any, Any, Container]:
    """Find a container by id, name or id prefix, or by the id of its task."""
    local_state: Containers = yield ListContainers()
    name = reference.removeprefix("/")
    for container in local_state.all:
        if reference in (container.id, container.task.id) or has_name(container.task, name):
            return container
    matches = [container for container in local_state.all if container.id.startswith(reference)]
    if len(matches) > 1:
        raise Refused(400, f"multiple IDs found with provided prefix: {reference}")
    if not matches:
        raise Refused(404, f"No such container: {reference}")
    return matches[0]


def check_running(container: Container, request: HttpRequest) -> None:
    """Raise ``Refused`` unless the task is running."""
    if state_of(container) != "running":
        word = "Container" if is_legacy_version(request.version) else "container"
        raise Refused(409, f"{word} {container.id} is not running")


def _network_names() -> Generator[Any, Any, Names]:
    """Return the names of networks by id; on a worker, only of its own networks."""

    def query(reader: Reader, live: LiveState) -> dict[str, str]:
        return {network.id: network.spec.name for network in reader.networks()}

    try:
        names: Names = yield Read(query, stale=True)
    except SwarmError:
        local_state: AttachedNetworks = yield ListAttachedNetworks()
        return {network.id: network.spec.name for network in local_state.networks}
    return names


# -- reading


def list_containers(request: HttpRequest) -> Conversation:
    """List the running containers, or with ``all`` also those that have ended."""
    filters = filters_of(request, FILTERS)
    _check_filters(request, filters)
    local_state: Containers = yield ListContainers()
    networks = yield from _network_names()
    state_filters = {"status", "exited", "before", "since"}.intersection(filters)
    includes_ended = is_true(request.param("all")) or bool(state_filters)
    chosen = [
        container
        for container in _filter_by_position(local_state.all, filters)
        if (includes_ended or state_of(container) == "running")
        and _matches_filters(container, filters, networks)
    ]
    limit = request.param("limit")
    if limit.isascii() and limit.isdigit() and int(limit[:9]):
        chosen = chosen[: int(limit[:9])]
    return json_response(
        [container_row(container, networks, local_state.now) for container in chosen]
    )


def _check_filters(request: HttpRequest, filters: Filters) -> None:
    """Refuse unknown values and malformed numbers in filters, with Go's messages."""
    is_legacy = is_legacy_version(request.version)
    invalid = "Invalid" if is_legacy else "invalid"
    for word in filters.get("status", ()):
        if word not in STATUSES:
            raise Refused(400, f"{invalid} filter 'status={word}'")
    for word in filters.get("health", ()):
        if word not in HEALTHS:
            raise Refused(400, f"Unrecognised filter value for health: {word}")
    for word in filters.get("is-task", ()):
        if strict_bool(word) is None:
            raise Refused(400, f"{invalid} filter 'is-task=[{word}]'")
    for word in (*filters.get("exited", ()), request.param("limit") or "0"):
        if not _INTEGER.fullmatch(word):
            reason = f'strconv.Atoi: parsing "{word}": invalid syntax'
            raise Refused(500 if is_legacy else 400, reason)
    for name in ("publish", "expose"):
        for word in filters.get(name, ()):
            if not _PORTS.fullmatch(word):
                raise Refused(
                    500 if is_legacy else 400, f"error while looking up for {name} {word}"
                )


_INTEGER = re.compile(r"[+-]?[0-9]{1,18}")
_PORTS = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/([a-z]+))?")


def _has_port(container: Container, wanted: str, *, is_published: bool) -> bool:
    """Whether one of the published or target ports is in ``first[-last][/protocol]``."""
    match = _PORTS.fullmatch(wanted)
    assert match is not None  # the filter was validated before
    numbers = range(int(match[1]), int(match[2] or match[1]) + 1)
    return any(
        (port.published_port if is_published else port.target_port) in numbers
        for port in published_on_host(container.task.port_status)
        if str(port.protocol) == (match[3] or "tcp")
    )


def _filter_by_position(containers: Sequence[Container], filters: Filters) -> Sequence[Container]:
    """Apply the filters ``before`` and ``since`` to a list with the newest first."""
    for reference in filters.get("before", ()):
        containers = containers[_index_of(containers, reference) + 1 :]
    for reference in filters.get("since", ()):
        containers = containers[: _index_of(containers, reference)]
    return containers


def _index_of(containers: Sequence[Container], reference: str) -> int:
    for position, container in enumerate(containers):
        if has_name(container.task, reference) or container.id.startswith(reference):
            return position
    raise Refused(404, f"No such container: {reference}")


_FILTER_PREDICATES: Mapping[str, Callable[[Container, str], bool]] = {
    "id": lambda container, value: value in container.id,
    "name": lambda container, value: matches_pattern(value, container.task.name),
    "status": lambda container, value: value == state_of(container),
    "exited": lambda container, value: (
        state_of(container) == "exited" and value == str(container.task.exit_code)
    ),
    "health": lambda container, value: value == (container.health or "none"),
    "ancestor": lambda container, value: (
        value in (image_of(container.spec), image_of(container.spec).rpartition(":")[0])
    ),
    "volume": lambda container, value: any(
        value in (mount.source, mount.target) for mount in container.spec.mounts
    ),
    "is-task": lambda container, value: is_true(value),
    "publish": partial(_has_port, is_published=True),
    "expose": partial(_has_port, is_published=False),
}


def _matches_filters(container: Container, filters: Filters, networks: Names) -> bool:
    if not matches_all(container, filters, _FILTER_PREDICATES):
        return False
    attached = [network.network_id for network in container.task.networks]
    attached += [networks[id] for id in attached if id in networks]
    wanted = filters.get("network", ())
    if wanted and not any(value in attached for value in wanted):
        return False
    return has_labels(labels_of(container), filters.get("label", ()))


def inspect(request: HttpRequest, reference: str) -> Conversation:
    container = yield from find_container(reference)
    networks = yield from _network_names()
    volumes: tuple[Volume, ...] = yield ListLocalVolumes()
    return json_response(
        container_details(container, networks, {volume.name: volume.path for volume in volumes})
    )


def read_logs(request: HttpRequest, reference: str) -> Conversation:
    check_streams(request)
    container = yield from find_container(reference)
    _check_log(container)
    source = ReadLocalLogs(container.task.id, log_options(request))
    return log_response(request, source, tty=container.spec.tty)


def _check_log(container: Container) -> None:
    if not container.task.keeps_log:
        raise Refused(501, NO_READING)


def attach(request: HttpRequest, reference: str) -> Conversation:
    """Stream a task's output over the connection itself; with ``logs``, earlier output too."""
    container = yield from find_container(reference)
    if is_true(request.param("logs")):
        _check_log(container)
    options = ContainerLogOptions(
        stdout=is_true(request.param("stdout")),
        stderr=is_true(request.param("stderr")),
        follow=is_true(request.param("stream")),
        tail=None if is_true(request.param("logs")) else 0,
    )
    source, tty = ReadLocalLogs(container.task.id, options), container.spec.tty
    return attached_stream(request, source, partial(encode_line, tty=tty), tty=tty)


def top(request: HttpRequest, reference: str) -> Conversation:
    """List the processes of a container, like ``ps``."""
    container = yield from find_container(reference)
    check_running(container, request)
    arguments = request.param("ps_args") or "-ef"
    if pid_title := PID_TITLE_PATTERN.search(arguments):
        raise Refused(500, f'specifying "{pid_title[0]}" is not allowed')
    listing: ProcessListing = yield ListProcesses(container.task.id, arguments)
    return json_response(
        {"Processes": [list(row) for row in listing.rows], "Titles": list(listing.titles)}
    )


PID_TITLE_PATTERN = re.compile(r"\S*=\s*PID\S*")
"""Matches ``ps`` arguments that rename a column to PID. They are refused, because the task's
processes are selected by the column with that title."""


def usage(request: HttpRequest, reference: str) -> Conversation:
    """Stream a container's resource usage. A non-streaming response includes an earlier sample to
    compare with, unless the client asks for ``one-shot``."""
    container = yield from find_container(reference)
    is_stream, one_shot = is_true(request.param("stream", "1")), is_true(request.param("one-shot"))
    if is_stream and one_shot:
        raise Refused(400, "cannot have stream=true and one-shot=true")
    host_info: HostInfo = yield ShowHostInfo()
    if state_of(container) != "running":
        return json_response(show_usage(container, host_info, None, None))

    def encode(pair: tuple[UsageSample | None, UsageSample | None]) -> bytes:
        return document(show_usage(container, host_info, *pair))

    once = not is_stream
    return Streamed(WatchUsage(container.task.id, once, is_primed=once and not one_shot), encode)


# -- ending


def kill(request: HttpRequest, reference: str) -> Conversation:
    """Send a signal to a container; by default, end it at once."""
    is_legacy, signal = is_legacy_version(request.version), request.param("signal")
    prefix = f"{'C' if is_legacy else 'c'}annot kill container: {reference}: "
    try:
        container = yield from find_container(reference)
        check_running(container, request)
        yield SignalTask(container.task.id, signal)
    except Refused as refused:
        raise Refused(refused.status, prefix + refused.message) from None
    except InvalidArgument as unknown:  # an unknown signal
        text = f"Invalid signal: {signal}" if is_legacy else prefix + unknown.message
        raise Refused(400, text) from None
    return Response(204)


def stop(request: HttpRequest, reference: str) -> Conversation:
    """Ask a container to stop, and kill it after ``t`` seconds."""
    container = yield from find_container(reference)
    if state_of(container) != "running":
        return Response(304)
    text = request.param("t")
    seconds = float(text) if text.isascii() and text.isdigit() and len(text) < 9 else None
    yield StopTask(container.task.id, seconds)
    return Response(204)


def remove(request: HttpRequest, reference: str) -> Conversation:
    """Remove a container with its log; a running container needs ``force``, and its task then
    fails."""
    container = yield from find_container(reference)
    if state_of(container) == "running" and not is_true(request.param("force")):
        raise Refused(
            409,
            f"You cannot remove a running container {container.id}. "
            "Stop the container before attempting "
            "removal or force remove"
            if is_legacy_version(request.version)
            else f"cannot remove container {reference!r}: container is running: stop the container "
            "before removing or force remove",
        )
    yield RemoveContainer(container.task.id)
    return Response(204)


def wait_for_exit(request: HttpRequest, reference: str) -> Conversation:
    """Wait for a container's end and return the exit code."""
    condition = request.param("condition")
    if condition not in CONDITIONS and not is_legacy_version(request.version):
        raise Refused(400, f'invalid condition: "{condition}"')
    container = yield from find_container(reference)
    return Streamed(WaitForExit(container.task.id), lambda code: document({"StatusCode": code}))


def refuse_operation(request: HttpRequest, reference: str) -> Conversation:
    """Refuse an operation that tasks do not support, unless the container does not exist."""
    yield from find_container(reference)
    hint = HOST_FILES if request.path.endswith("/archive") else TASKS_ONLY
    raise Refused(501, f"{request.method} {request.path}: {hint}")


HOST_FILES = (
    "tasks of this node are processes that share the host's file system: copy the files on the host"
)
NOT_FOR_TASKS = (
    *("POST start", "POST restart", "POST pause", "POST unpause", "POST rename", "POST update"),
    *("POST resize", "GET changes", "GET export", "GET archive", "PUT archive"),
    *("HEAD archive", "GET attach/ws"),
)

ROUTES: tuple[Route, ...] = (
    Route("GET", "/containers/json", list_containers),
    Route("GET", "/containers/{id...}/json", inspect),
    Route("GET", "/containers/{id}/logs", read_logs),
    Route("POST", "/containers/{id}/attach", attach),
    Route("GET", "/containers/{id}/top", top),
    Route("GET", "/containers/{id}/stats", usage),
    Route("POST", "/containers/{id}/kill", kill),
    Route("POST", "/containers/{id}/stop", stop),
    Route("POST", "/containers/{id}/wait", wait_for_exit),
    Route("DELETE", "/containers/{id}", remove),
    *(
        Route(method, f"/containers/{{id}}/{action}", refuse_operation)
        for method, action in (route.split() for route in NOT_FOR_TASKS)
    ),
)
