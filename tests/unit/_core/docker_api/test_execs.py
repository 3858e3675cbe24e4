"""The exec endpoints: validation, calls to the runtime, messages and response shapes."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from pyswarm._core.docker_api.execs import NO_COMMAND, PRIVILEGED
from pyswarm._core.docker_api.local import Container, Containers, Exec, ExecOutput
from pyswarm._core.docker_api.logs import MULTIPLEXED, RAW
from pyswarm._core.docker_api.messages import Response, Streamed
from pyswarm._core.docker_api.operations import (
    CreateExec,
    ListContainers,
    ResizeExec,
    RunExec,
    ShowExec,
    StartExec,
)
from pyswarm.model import ContainerSpec, Task, TaskSpec, TaskState
from pyswarm.model.engine import Command
from support.engine_api_harness import talk, told

ID = "e" * 64


def container(id: str, state: TaskState = TaskState.RUNNING) -> Container:
    spec = TaskSpec(ContainerSpec(image="x"))
    return Container(task=Task(id, "s", spec, slot=1, service_name="web", state=state), node_id="n")


RUNS, ENDED = container("t1"), container("t2", TaskState.FAILED)
HERE = Containers(1e6, (RUNS, ENDED))
WISH = Command(argv=("cat", "x"), user="7", stdin=True, stdout=True)
CREATED = Exec(id=ID, task_id="t1", container_id=RUNS.id, command=WISH)


def ask(
    method: str, target: str, body: Any = None, known: Exec | None = CREATED
) -> tuple[Response | Streamed, list[Any]]:
    answers = {ListContainers: HERE, CreateExec: ID, ShowExec: known}
    return talk(method, target, body, {**answers, StartExec: None, ResizeExec: None})


def refused(method: str, target: str, body: Any = None, known: Exec | None = CREATED) -> Any:
    return told(ask(method, target, body, known)[0])


def test_exec_create_returns_an_id_and_passes_on_the_command() -> None:
    body = {
        "Cmd": ["sh", "-c", "x"],
        "Env": ["A=1", "B"],
        "User": "7:8",
        "WorkingDir": "/w",
        "Tty": True,
        "ConsoleSize": [24, 80],
        "AttachStdin": True,
        "AttachStdout": True,
        "DetachKeys": "ctrl-x",
    }
    answer, asked = ask("POST", "/containers/t1/exec", body)
    assert told(answer) == (201, {"Id": ID})
    command = Command(
        argv=("sh", "-c", "x"),
        env=("A=1", "B"),
        user="7:8",
        directory="/w",
        tty=True,
        size=(24, 80),
        stdin=True,
        stdout=True,
        detach_keys="ctrl-x",
    )
    assert asked[-1] == CreateExec("t1", RUNS.id, command)
    assert "-c" not in repr(command) and "A=1" not in repr(command)


@pytest.mark.parametrize(
    ("target", "body", "answer"),
    [
        ("/containers/nosuch/exec", {"Cmd": ["x"]}, (404, "No such container: nosuch")),
        ("/containers/t2/exec", {"Cmd": ["x"]}, (409, f"container {ENDED.id} is not running")),
        (
            "/v1.41/containers/t2/exec",
            {"Cmd": ["x"]},
            (409, f"Container {ENDED.id} is not running"),
        ),
        ("/containers/t1/exec", {"Cmd": []}, (400, NO_COMMAND)),
        ("/containers/t1/exec", {"Cmd": ["x"], "Privileged": True}, (501, PRIVILEGED)),
        (
            "/containers/t1/exec",
            {"Cmd": ["x"], "ConsoleSize": [1]},
            (400, "invalid ConsoleSize: expected rows and columns"),
        ),
    ],
)
def test_invalid_exec_create_is_rejected(target: str, body: Any, answer: Any) -> None:
    assert refused("POST", target, body) == answer


def test_attached_exec_start_streams_on_the_connection() -> None:
    found, _ = ask("POST", f"/exec/{ID}/start", {"Detach": False, "Tty": False})
    assert isinstance(found, Streamed)
    assert (found.source, found.takes_over) == (RunExec(ID), True)
    assert found.content_type == MULTIPLEXED
    assert found.encode(ExecOutput("stdout", b"hi")) == b"\1\0\0\0\0\0\0\2hi"
    assert found.encode(ExecOutput("stderr", b"x")) == b"\2\0\0\0\0\0\0\1x"
    found, _ = ask("POST", f"/exec/{ID}/start", {"Tty": True, "ConsoleSize": [24, 80]})
    assert isinstance(found, Streamed)
    assert (found.source, found.content_type) == (RunExec(ID, (24, 80)), RAW)
    assert found.encode(ExecOutput("stdout", b"hi")) == b"hi"
    found, _ = ask("POST", f"/v1.41/exec/{ID}/start", {"Tty": False})
    assert isinstance(found, Streamed)
    assert found.content_type == RAW


def test_detached_exec_start_returns_at_once() -> None:
    answer, asked = ask("POST", f"/exec/{ID}/start", {"Detach": True})
    assert told(answer)[0] == 200
    assert asked[-1] == StartExec(ID)


@pytest.mark.parametrize(
    ("known", "answer"),
    [
        (None, (404, f"No such exec instance: {ID}")),
        (
            attrs.evolve(CREATED, has_started=True),
            (409, f"Error: Exec command {ID} is already running"),
        ),
        (
            attrs.evolve(CREATED, has_started=True, exit_code=0),
            (409, f"Error: Exec command {ID} has already run"),
        ),
        (attrs.evolve(CREATED, task_id="t2"), (409, f"container {ENDED.id} is not running")),
        (attrs.evolve(CREATED, task_id="gone"), (404, f"No such container: {ID}")),
    ],
)
def test_invalid_exec_start_is_rejected(known: Exec | None, answer: Any) -> None:
    assert refused("POST", f"/exec/{ID}/start", {}, known) == answer


def test_exec_inspect_shows_state_and_exit_code() -> None:
    shown = refused("GET", f"/exec/{ID}/json")[1]
    assert shown == {
        "ID": ID,
        "Running": False,
        "ExitCode": None,
        "ProcessConfig": {
            "tty": False,
            "entrypoint": "cat",
            "arguments": ["x"],
            "privileged": False,
            "user": "7",
        },
        "OpenStdin": True,
        "OpenStderr": False,
        "OpenStdout": True,
        "CanRemove": False,
        "ContainerID": RUNS.id,
        "DetachKeys": "",
        "Pid": 0,
    }
    runs = attrs.evolve(CREATED, has_started=True, pid=7)
    shown = refused("GET", f"/exec/{ID}/json", known=runs)[1]
    assert (shown["Running"], shown["ExitCode"], shown["Pid"]) == (True, None, 7)
    over = attrs.evolve(runs, exit_code=3)
    shown = refused("GET", f"/exec/{ID}/json", known=over)[1]
    assert (shown["Running"], shown["ExitCode"]) == (False, 3)
    assert refused("GET", "/exec/x/json", known=None) == (404, "No such exec instance: x")


def test_exec_resize_validates_and_forwards_the_size() -> None:
    runs = attrs.evolve(CREATED, has_started=True)
    answer, asked = ask("POST", f"/exec/{ID}/resize?h=24&w=80", known=runs)
    assert (told(answer)[0], asked[-1]) == (200, ResizeExec(ID, 24, 80))
    assert refused("POST", f"/exec/{ID}/resize?h=x&w=80", known=runs)[0] == 400
    assert refused("POST", f"/exec/{ID}/resize?h=70000&w=80", known=runs)[0] == 400
    assert refused("POST", f"/exec/{ID}/resize?h=24&w=80")[0] == 409
