"""Finds the tasks that an earlier node left running (live restore).

This is the node's side of :mod:`.handover`. Each task has a live directory from its preparation to
its removal, whose contents tell what has become of it:

========================== ====================================================================
no socket                  The task was never started.
a socket that answers      The task runs.
an ``outcome`` file        The task has ended.
neither                    Its supervisor was killed, or the host has rebooted.
========================== ====================================================================

The functions block on the disk and on supervisors.
"""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

import attrs
import msgpack

from pyswarm._core.agent.abilities import AdoptedTask
from pyswarm._core.agent.context import task_context
from pyswarm._io.clock import monotonic
from pyswarm._io.host import fork
from pyswarm._io.host.paths import exists, make_directory
from pyswarm._io.host.process_table import kill_rest
from pyswarm._io.host.temporary import remove_tree
from pyswarm.executors.process.handover import OUTCOME, SOCKET, SUMMARY
from pyswarm.executors.process.supervised import TASK_TOKEN_VARIABLE, Launch, ProcessTask
from pyswarm.model.objects import Task
from pyswarm.model.specs import ContainerSpec, PortConfig, TaskSpec
from pyswarm.model.wire import decode_trusted, encode

GREETING_TIMEOUT_S = 20.0
"""How long a node waits for all supervisors. Only a stopped or stuck supervisor takes this long."""

NO_SESSION = -1  # the session's number may belong to unrelated processes by now

_RECORDED = ("argv", "env", "directory", "uid", "gid", "groups", "check", "cgroups", "kept")
"""The fields of a launch that the node still needs after the start."""


@attrs.frozen
class RunningTask:
    """A task whose supervisor has answered at ``connection``."""

    task: ProcessTask
    adopted: AdoptedTask
    connection: socket.socket
    supervisor_pid: int
    pid: int
    private_volumes: tuple[str, ...]
    """Its tmpfs volumes. Their contents cannot be shared with the tasks of a later node."""


@attrs.define
class Survivors:
    """The tasks of earlier nodes, by what has become of them."""

    running: list[RunningTask] = attrs.field(factory=list)
    ended: list[tuple[ProcessTask, bytes]] = attrs.field(factory=list)
    """The tasks that have ended, each with its supervisor's last messages."""
    unstarted: list[str] = attrs.field(factory=list)
    lost: list[str] = attrs.field(factory=list)


def make_survivable(task: ProcessTask, directory: Path, needed: tuple[str, ...]) -> Launch:
    """Create a task's live directory, and return the launch of a supervisor that outlives its
    node. ``needed`` are the temporary directories that the task needs."""
    launch = attrs.evolve(task.launch, live_dir=str(directory), kept=needed)
    remove_tree(directory)
    make_directory(directory, 0o700)
    summary = {
        "mark": launch.env[TASK_TOKEN_VARIABLE],
        "program": launch.argv[0],
        "directory": launch.directory,
    }
    (directory / SUMMARY).write_text(json.dumps(summary), encoding="ascii")
    plan = json.loads(launch.plan or "{}")
    record = {
        "launch": {name: getattr(launch, name) for name in _RECORDED},
        "task": encode(task.context.task),
        "hostname": task.context.hostname,
        "env": dict(task.context.env),
        "stop_signal": int(task.stop_signal),
        "volumes": task.volumes,
        "tmpfs": [use.name for use in task.uses if use.options.get("type") == "tmpfs"],
        "ports": [encode(port) for port in task.ports],
        "host_mounts": task.host_mounts,
        "files": task.files,
        "namespaces": [plan.get("network", -1), plan.get("user", -1)],
    }
    packed = msgpack.packb(record, unicode_errors="surrogateescape")
    grace_s = task.context.stop_grace_seconds
    return attrs.evolve(
        launch, record=packed.hex(), stop_signal=int(task.stop_signal), grace_s=grace_s
    )


def find_survivors(directories: Mapping[str, Path]) -> Survivors:
    """Examine the live directories, given by task id, and kill what is left of lost tasks."""
    survivors, deadline = Survivors(), monotonic() + GREETING_TIMEOUT_S
    # All are connected first, so that their supervisors answer concurrently.
    connections = {task_id: _connect(path) for task_id, path in directories.items()}
    for task_id, path in directories.items():
        if greeting := _read_greeting(connection := connections[task_id], deadline):
            survivors.running.append(_running_task(connection, greeting))
            continue
        connection.close()
        if not exists(path / SOCKET):
            remove_tree(path)
            survivors.unstarted.append(task_id)
            continue
        try:
            summary = json.loads((path / SUMMARY).read_bytes())
        except FileNotFoundError, ValueError:  # the host lost power
            survivors.lost.append(task_id)
            continue
        if exists(path / OUTCOME) and (outcome := (path / OUTCOME).read_bytes()):
            survivors.ended.append((_ended_task(task_id, summary), outcome))
        else:
            kill_rest(NO_SESSION, f"{TASK_TOKEN_VARIABLE}={summary['mark']}")
            survivors.lost.append(task_id)
    return survivors


def _connect(directory: Path) -> socket.socket:
    """Return a socket, which is connected if the supervisor still exists."""
    connection = fork.close_on_fork(socket.socket(socket.AF_UNIX))
    connection.setblocking(False)
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        with suppress(ConnectionError, FileNotFoundError, BlockingIOError):
            connection.connect(f"/proc/self/fd/{descriptor}/{SOCKET}")  # a short path
    finally:
        os.close(descriptor)
    return connection


def _read_greeting(connection: socket.socket, deadline: float) -> list[str]:
    """Return the fields of a supervisor's greeting, or none if it does not answer."""

    def read(size: int) -> bytes:
        data = b""
        while len(data) < size:
            connection.settimeout(max(deadline - monotonic(), 0.1))
            if not (chunk := connection.recv(size - len(data))):
                raise ConnectionResetError
            data += chunk
        return data

    try:
        return read(int.from_bytes(read(4), "big")).decode().split("\0")
    except OSError:
        return []


def _running_task(connection: socket.socket, greeting: list[str]) -> RunningTask:
    supervisor, pid, descriptors, packed = greeting[:4]
    record = msgpack.unpackb(
        bytes.fromhex(packed),
        strict_map_key=False,
        unicode_errors="surrogateescape",
    )
    context = task_context(decode_trusted(Task, record["task"]), hostname=record["hostname"])
    context = attrs.evolve(context, env=record["env"])
    launch = Launch(**record["launch"])
    task = ProcessTask(context, launch, record["stop_signal"], tuple(record["volumes"]))
    task.ports = tuple(decode_trusted(PortConfig, port) for port in record["ports"])
    task.host_mounts, task.files = record.get("host_mounts", {}), record.get("files", ())
    network, user = (
        f"/proc/{supervisor}/fd/{descriptors.split(',')[index]}" if index >= 0 else ""
        for index in record["namespaces"]
    )
    connection.setblocking(False)
    adopted = AdoptedTask(context.id, context.env, network, user)
    return RunningTask(task, adopted, connection, int(supervisor), int(pid), tuple(record["tmpfs"]))


def _ended_task(task_id: str, summary: Mapping[str, str]) -> ProcessTask:
    """Return a task that has ended. Its spec was lost with its supervisor, and is not needed."""
    context = task_context(Task(task_id, "", TaskSpec(ContainerSpec("host"))), hostname="")
    env = {TASK_TOKEN_VARIABLE: summary["mark"]}
    launch = Launch((summary["program"],), env, summary["directory"])
    return ProcessTask(context, launch, 0)
