"""Translates an engine's container states and errors into the executor protocol's types."""

from __future__ import annotations

import ctypes
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from pyswarm._core.agent import (
    Exited,
    Started,
    TaskFailed,
    TaskGone,
    TaskRejected,
    TemporaryFailure,
)
from pyswarm._io.docker_client.engine import EngineRefusal, fields
from pyswarm.errors import Unavailable
from pyswarm.executors.blame import details_of_refusal
from pyswarm.executors.container.ports import host_ports
from pyswarm.model.rules.stored_texts import OUT_OF_MEMORY

KILLED = 137


def is_live(state: Mapping[str, Any]) -> bool:
    """Return whether a container in this state has processes."""
    return state.get("Status") in ("running", "paused", "restarting", "stopping")


def has_ended(state: Mapping[str, Any]) -> bool:
    """Return whether a container that was started has no processes any more. Podman recreates an
    exited container for a client that attaches to it: then the state is ``created``."""
    return state.get("Status") in ("exited", "dead", "stopped", "removing", "created")


def exit_status(details: Mapping[str, Any]) -> Exited:
    """Return the exit code and reason of a container that has exited."""
    state = fields(details, "State")
    if state.get("Status") == "created":
        return Exited(KILLED, "the engine no longer knows its exit status")
    code, reason = int(state.get("ExitCode") or 0), str(state.get("Error") or "")
    may_be_unreported = code == KILLED and fields(details, "HostConfig").get("Memory")
    if state.get("OOMKilled") or (may_be_unreported and was_oom_killed(str(details["Id"]))):
        reason = OUT_OF_MEMORY
    return Exited(code, reason)


def start_status(details: Mapping[str, Any]) -> Started:
    """Return the id, pid and published ports of a container that has started."""
    pid = int(fields(details, "State").get("Pid") or 0)
    return Started(str(details["Id"]), pid, host_ports(details))


def gone_error(task_id: str) -> TaskGone:
    """Return the error for a task without a container."""
    return TaskGone(f"No such container: {task_id}")


@contextmanager
def engine_errors(kind: type[TaskRejected] | type[TaskFailed]) -> Iterator[None]:
    """Translate an engine's errors: a refusal becomes ``kind``, which ends the task, and an
    unreachable engine becomes a temporary failure."""
    try:
        yield
    except TaskFailed, TaskRejected, TaskGone, TemporaryFailure:
        raise
    except EngineRefusal as refusal:
        details = details_of_refusal(refusal.message, refusal.status)
        raise kind(refusal.message, details=details) from refusal
    except Unavailable as error:
        raise TemporaryFailure(error.message, hint=error.hint) from error


READ_ALL, SIZE = 3, 10  # actions of syslog(2)

libc: ctypes.CDLL = ctypes.CDLL(None)


def was_oom_killed(container_id: str) -> bool:
    """Return whether the kernel log shows an out-of-memory kill in this container.

    Podman does not notice an out-of-memory kill on cgroups v1, and Docker sometimes reports the
    exit without it. The kernel log names the control group, which contains the container's id. The
    log is short, so a late query finds nothing, and neither does one without permission to read it.
    """
    if not hasattr(libc, "klogctl"):
        return False
    text = ctypes.create_string_buffer(max(libc.klogctl(SIZE, None, 0), 1))
    length = libc.klogctl(READ_ALL, text, len(text))
    lines = text.raw[: max(length, 0)].splitlines()
    return any(b"oom-kill:" in line and container_id.encode() in line for line in lines)
