"""``/containers/{id}/exec`` and ``/exec``: commands that run within a task on this node.

A client creates a command, which gets an id, and starts it once, with its streams on the connection
or detached. Then it can ask for the exit code. The runtime runs the command and keeps its streams.
As in Docker, a command that cannot start gives the reason as its output, with the exit code 126, or
127 if it was not found.
"""

from collections.abc import Generator
from typing import Any

from pyswarm._core.docker_api.bodies import BOOL, INT, STRING, List, Struct, decode
from pyswarm._core.docker_api.containers import check_running, find_container
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.local import Containers, Exec, ExecOutput
from pyswarm._core.docker_api.logs import attached_stream, framed
from pyswarm._core.docker_api.messages import Conversation, HttpRequest, Response, Route
from pyswarm._core.docker_api.operations import (
    CreateExec,
    ListContainers,
    ResizeExec,
    RunExec,
    ShowExec,
    StartExec,
)
from pyswarm._core.docker_api.rendering import json_response
from pyswarm.model.engine import Command

CREATE = Struct(
    "container.ExecOptions",
    User=STRING,
    Privileged=BOOL,
    Tty=BOOL,
    ConsoleSize=List(INT),
    AttachStdin=BOOL,
    AttachStderr=BOOL,
    AttachStdout=BOOL,
    DetachKeys=STRING,
    Env=List(STRING),
    WorkingDir=STRING,
    Cmd=List(STRING),
)
START = Struct("container.ExecStartOptions", Detach=BOOL, Tty=BOOL, ConsoleSize=List(INT))

NO_COMMAND = "No exec command specified"
PRIVILEGED = (
    "privileged: a command has the capabilities of the task it runs beside, and cannot get more"
)
# The most rows or columns of a terminal, which the kernel stores in 16 bits.
TERMINAL_SIZE_MAX = 65535


def create(request: HttpRequest, reference: str) -> Conversation:
    body = decode(request, CREATE)
    if not body.get("Cmd"):
        raise Refused(400, NO_COMMAND)
    container = yield from find_container(reference)
    check_running(container, request)
    if body.get("Privileged"):
        raise Refused(501, PRIVILEGED)
    command = Command(
        argv=tuple(word or "" for word in body["Cmd"]),
        env=tuple(variable for variable in body.get("Env", ()) if variable),
        user=body.get("User", ""),
        directory=body.get("WorkingDir", ""),
        tty=body.get("Tty", False),
        size=_size(body),
        stdin=body.get("AttachStdin", False),
        stdout=body.get("AttachStdout", False),
        stderr=body.get("AttachStderr", False),
        detach_keys=body.get("DetachKeys", ""),
    )
    id = yield CreateExec(container.task.id, container.id, command)
    return json_response({"Id": id}, 201)


def start(request: HttpRequest, id: str) -> Conversation:
    """Start a command and connect its streams, unless it is detached."""
    body = decode(request, START)
    execution = yield from _find_runnable(request, id)
    if execution.exit_code is not None:
        raise Refused(409, f"Error: Exec command {id} has already run")
    if execution.has_started:
        raise Refused(409, f"Error: Exec command {id} is already running")
    if body.get("Detach"):
        yield StartExec(execution.id)
        return Response(200)
    tty = body.get("Tty", False)

    def encode(output: ExecOutput) -> bytes:
        return framed(output.stream, output.data, tty=tty)

    return attached_stream(request, RunExec(execution.id, _size(body)), encode, tty=tty)


def inspect(request: HttpRequest, id: str) -> Conversation:
    """Describe a command, with its exit code once it has ended."""
    execution = yield from _find(id)
    command = execution.command
    return json_response(
        {
            "ID": execution.id,
            "Running": execution.is_running,
            "ExitCode": execution.exit_code,
            "ProcessConfig": {
                "tty": command.tty,
                "entrypoint": command.argv[0],
                "arguments": list(command.argv[1:]),
                "privileged": False,
                **({"user": command.user} if command.user else {}),
            },
            "OpenStdin": command.stdin,
            "OpenStderr": command.stderr,
            "OpenStdout": command.stdout,
            "CanRemove": execution.exit_code is not None,
            "ContainerID": execution.container_id,
            "DetachKeys": command.detach_keys,
            "Pid": execution.pid,
        }
    )


def resize(request: HttpRequest, id: str) -> Conversation:
    """Set the size of a command's terminal."""
    rows, columns = (_parse_dimension(request, name) for name in ("h", "w"))
    execution = yield from _find_runnable(request, id)
    if not execution.is_running:
        raise Refused(409, f"exec process {id} is not running")
    yield ResizeExec(execution.id, rows, columns)
    return Response(200)


def _find(id: str) -> Generator[Any, Any, Exec]:
    execution: Exec | None = yield ShowExec(id)
    if execution is None:
        raise Refused(404, f"No such exec instance: {id}")
    return execution


def _find_runnable(request: HttpRequest, id: str) -> Generator[Any, Any, Exec]:
    """Find a command whose task is running. That can change after the handler's next ``yield``."""
    execution = yield from _find(id)
    local_state: Containers = yield ListContainers()
    for container in local_state.all:
        if container.task.id == execution.task_id:
            check_running(container, request)
            return (yield from _find(id))
    raise Refused(404, f"No such container: {id}")


def _size(body: dict[str, Any]) -> tuple[int, int]:
    size = body.get("ConsoleSize") or (0, 0)
    if len(size) != 2 or not all(0 <= (side or 0) <= TERMINAL_SIZE_MAX for side in size):
        raise Refused(400, "invalid ConsoleSize: expected rows and columns")
    return size[0] or 0, size[1] or 0


def _parse_dimension(request: HttpRequest, name: str) -> int:
    text = request.param(name)
    if not (text.isascii() and text.isdigit() and len(text) < 9 and int(text) <= TERMINAL_SIZE_MAX):
        raise Refused(400, f'strconv.ParseUint: parsing "{text}": invalid syntax')
    return int(text)


ROUTES: tuple[Route, ...] = (
    Route("POST", "/containers/{id}/exec", create),
    Route("POST", "/exec/{id}/start", start),
    Route("GET", "/exec/{id}/json", inspect),
    Route("POST", "/exec/{id}/resize", resize),
)
