"""Logs of services, tasks and containers: their parameters, and the framing of lines.

Unless the task has a terminal, each line is a frame: one byte for the stream (1 stdout, 2 stderr),
three zeros, the length in four bytes, and the line. A line begins with its time and its source, if
these are requested::

    2026-11-22T18:14:21.494908634Z com.docker.swarm.node.id=…,….task.id=… the text

If lines are missing, a frame of stream 3 at the end gives the reason.
"""

from collections.abc import Callable, Iterable
from decimal import Decimal, InvalidOperation
from functools import partial
from typing import Any
from urllib.parse import quote_plus

from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import is_true
from pyswarm._core.docker_api.local import ContainerLogOptions
from pyswarm._core.docker_api.lookup import lookup_query
from pyswarm._core.docker_api.messages import ApiVersion, Conversation, HttpRequest, Route, Streamed
from pyswarm._core.docker_api.operations import LogsMissing, Read, ReadLogs
from pyswarm._core.docker_api.rendering import format_log_time
from pyswarm._core.docker_api.versions import is_legacy_version
from pyswarm._core.store import Reader
from pyswarm.errors import NotFound
from pyswarm.model import Service, Task, TaskSpec

MULTIPLEXED = "application/vnd.docker.multiplexed-stream"
RAW = "application/vnd.docker.raw-stream"
MULTIPLEXED_SINCE: ApiVersion = (1, 42)  # older versions call every stream raw
STDOUT = b"\1\0\0\0"
FRAME_HEADS = {"stdout": STDOUT, "stderr": b"\2\0\0\0", "system": b"\3\0\0\0"}
TAIL = 'tail value must be a positive integer or "all"'
NEGATIVE_TAIL = "negative tail values not supported"
ROUNDING_S = 1e-6
"""Times are shown rounded, so a period is widened to include the lines shown at its ends."""


# -- parameters


def check_streams(request: HttpRequest) -> None:
    """Refuse a request for neither stdout nor stderr; Docker checks this before anything else."""
    if is_true(request.param("stdout")) or is_true(request.param("stderr")):
        return
    if is_legacy_version(request.version):
        raise Refused(500, "Bad parameters: you must choose at least one stream")
    raise Refused(400, "must specify at least one of 'stdout' or 'stderr'")


def log_options(request: HttpRequest, *, supports_until: bool = True) -> ContainerLogOptions:
    """Parse which lines to read. Raises ``Refused`` for a malformed value. Only the logs of
    containers support the parameter ``until``."""
    until = request.param("until") if supports_until else ""
    return ContainerLogOptions(
        stdout=is_true(request.param("stdout")),
        stderr=is_true(request.param("stderr")),
        follow=is_true(request.param("follow")),
        tail=_parse_tail(request.param("tail")),
        since=max(_parse_time(request, "since") - ROUNDING_S, 0.0),
        until=_parse_time(request, "until") + ROUNDING_S if until else None,
    )


def _parse_tail(text: str) -> int | None:
    if text in ("", "all"):
        return None
    digits = text[1:] if text[0] in "+-" else text
    if not (digits.isascii() and digits.isdigit() and len(digits) < 19):
        raise Refused(500, TAIL)
    if text[0] == "-":
        raise Refused(500, NEGATIVE_TAIL)
    return int(digits)


def _parse_time(request: HttpRequest, name: str) -> float:
    """Parse seconds since the epoch, which may have a fraction."""
    text = request.param(name)
    if not text:
        return 0.0
    try:
        value = Decimal(text)
        if value.is_finite() and abs(value) < 10**12 and "e" not in text.lower():
            return float(value)
    except InvalidOperation:
        pass
    reason = f'strconv.ParseInt: parsing "{text}": invalid syntax'
    if is_legacy_version(request.version):
        raise Refused(500, f"could not parse {name} timestamp: {reason}")
    raise Refused(400, f'invalid value for "{name}": {reason}')


# -- encoding


def log_response(request: HttpRequest, source: Any, *, tty: bool) -> Streamed:
    """Stream the lines of ``source``: in frames, or raw if they come from a terminal."""
    timestamps, details = is_true(request.param("timestamps")), is_true(request.param("details"))
    encode = partial(encode_line, tty=tty, timestamps=timestamps, details=details)
    if isinstance(source, ReadLogs):
        encode = partial(_encode_batch, encode)
    return Streamed(source, encode, content_type=_content_type(request, tty))


def _encode_batch(encode: Callable[[Any], bytes], lines: Iterable[Any]) -> bytes:
    return b"".join(map(encode, lines))


def attached_stream(
    request: HttpRequest, source: Any, encode: Callable[[Any], bytes], *, tty: bool
) -> Streamed:
    """Stream output to an attached client, for which the connection itself is the stream."""
    return Streamed(source, encode, content_type=_content_type(request, tty), takes_over=True)


def _content_type(request: HttpRequest, tty: bool) -> str:
    return MULTIPLEXED if not tty and request.version >= MULTIPLEXED_SINCE else RAW


def encode_line(line: Any, *, tty: bool, timestamps: bool = False, details: bool = False) -> bytes:
    """Encode a line, which begins with its time and the details of its source if they are set."""
    if isinstance(line, LogsMissing):
        message = f"Error grabbing logs: rpc error: code = Unknown desc = {line.reason}\n"
        return framed("system", message.encode(), tty=tty)
    text: bytes = line.data + b"\n"
    if details:
        text = _source_details(line).encode() + b" " + text
    if timestamps:
        text = format_log_time(line.time).encode() + b" " + text
    return framed(line.stream, text, tty=tty)


def framed(stream: str, data: bytes, *, tty: bool) -> bytes:
    """Return output as a frame of its stream, or unchanged if it comes from a terminal."""
    return data if tty else FRAME_HEADS.get(stream, STDOUT) + len(data).to_bytes(4, "big") + data


def _source_details(line: Any) -> str:
    """Describe the source of a line; "" for a container's own log."""
    if not hasattr(line, "service_id"):
        return ""
    ids = {"node": line.node_id, "service": line.service_id, "task": line.task_id}
    return ",".join(
        f"com.docker.swarm.{name}.id={quote_plus(value)}" for name, value in ids.items()
    )


# -- handlers


def service_logs(request: HttpRequest, reference: str) -> Conversation:
    """Stream the lines of a service's tasks; with ``follow`` also those of new tasks."""
    check_streams(request)
    service: Service = yield Read(lookup_query("service", reference))

    def tasks(reader: Reader) -> Iterable[Task]:
        if reader.service(service.id) is None:
            raise NotFound(f"service {service.id} not found")
        return reader.tasks_of_service(service.id)

    source = ReadLogs(tasks=tasks, options=log_options(request, supports_until=False))
    return log_response(request, source, tty=_has_tty(service.spec.task))


def task_logs(request: HttpRequest, reference: str) -> Conversation:
    """Stream the lines of one task; with ``follow`` until it has ended."""
    check_streams(request)
    task: Task = yield Read(lookup_query("task", reference))
    source = ReadLogs(
        tasks=lambda reader: filter(None, [reader.task(task.id)]),
        task_id=task.id,
        options=log_options(request, supports_until=False),
    )
    return log_response(request, source, tty=_has_tty(task.spec))


def _has_tty(spec: TaskSpec) -> bool:
    return spec.container is not None and spec.container.tty


ROUTES: tuple[Route, ...] = (
    Route("GET", "/services/{id}/logs", service_logs),
    Route("GET", "/tasks/{id}/logs", task_logs),
)
