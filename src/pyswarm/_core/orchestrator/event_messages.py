"""Human-readable messages about changes of services, tasks and nodes.

The dashboard, the CLI and the demo take their messages from here. A task's error is stored in
Docker's wording, which Docker's clients show and users search for. :func:`describe_error`
translates it to a plain description, and :func:`describe_problem` prefers the node's note.
"""

import re
from collections.abc import Mapping
from typing import Any

from pyswarm._base.machine import Reason
from pyswarm._core.orchestrator.conditions import is_cancelled
from pyswarm._core.orchestrator.reasons import CODES, plain_sentence, sentence
from pyswarm.model import Node, Replicated, Service, Task, TaskState
from pyswarm.model.rules.backoff import exited_early, retry_note
from pyswarm.model.rules.causes import ErrorCause, error_cause, exit_cause, split_exit, split_note
from pyswarm.model.settings.probes import has_health_check
from pyswarm.model.states import Availability, Role
from pyswarm.model.strings import quantity

NOT_FOUND = re.compile(
    r'exec: "([^"]+)": (?:stat .*: no such file or directory|executable file not found in \$PATH)'
)
ENDED_EARLY = re.compile(r" due to failure or early termination of task \S+")
KNOWN_EXITS = {
    134: " (it aborted itself)",
    137: " (killed, perhaps for lack of memory)",
    139: " (segmentation fault)",
    143: " (it was asked to end)",
}
"""The usual meaning of the exit codes of programs that were ended by a signal."""
# Plain replacements for prefixes of Docker's error messages.
STARTS = {
    "starting container failed: ": "the program could not be started: ",
    "node restarted": "its node restarted",
}

STATES = {
    TaskState.NEW: "waits for a node",
    TaskState.PENDING: "waits for a node",
    TaskState.ASSIGNED: "was assigned to {0}",
    TaskState.ACCEPTED: "was assigned to {0}",
    TaskState.PREPARING: "is being prepared on {0}",
    TaskState.READY: "is about to start on {0}",
    TaskState.STARTING: "is starting on {0}",
    TaskState.RUNNING: "runs on {0}",
    TaskState.COMPLETE: "has finished on {0}",
    TaskState.SHUTDOWN: "has stopped on {0}",
    TaskState.FAILED: "failed on {0}",
    TaskState.REJECTED: "could not start on {0}",
    TaskState.REMOVE: "is being removed from {0}",
    TaskState.ORPHANED: "was abandoned, as {0} has been down for too long",
}
"""The description of a task in each state; ``{0}`` is its node."""

_NODE_PHRASE = re.compile(r" on \{0\}$")

STEPS = (TaskState.ACCEPTED, TaskState.PREPARING, TaskState.READY, TaskState.STARTING)
"""Transient states on the way to RUNNING, which are not reported."""


def describe_error(error: str) -> str:
    """Return the error of a task, or the message of an update, in plain words.

    A message that is not recognized is returned unchanged.
    """
    if exited := split_exit(error):
        code, reason = exited
        if exit_cause(reason) is ErrorCause.UNHEALTHY:
            return "its health check failed, so it was ended"
        note = f": {reason}" if reason else KNOWN_EXITS.get(code, "")
        return f"the program ended with exit code {code}{note}"
    if match := NOT_FOUND.search(error):
        return f"its program {match[1]} was not found"
    for prefix, replacement in STARTS.items():
        if error.startswith(prefix):
            return replacement + error.removeprefix(prefix)
    return ENDED_EARLY.sub(", since a task failed", error)


def describe_problem(task: Task) -> str:
    """Describe why a task failed, or what it waits for; "" if it has not failed and is not
    waiting."""
    note = split_note(task.message)[1]
    if task.state is TaskState.STARTING and not task.err:
        return note or ("waits for its health check" if has_health_check(task.spec) else "")
    if note and error_cause(task.err) is ErrorCause.UNHEALTHY:
        return note
    if exited_early(task):
        return "the program ended with exit code 0, but a service must keep running"
    return describe_error(task.err)


def short_task_name(task: Task, nodes: Mapping[str, str]) -> str:
    """Return the short name of a task: ``web.3``, or ``web.node-2`` in a global service.

    ``nodes`` maps node ids to host names.
    """
    slot = task.slot if task.has_slot_number else nodes.get(task.node_id, task.node_id)
    return f"{task.service_name}.{slot}"


def describe_task(task: Task, nodes: Mapping[str, str], *, is_stale: bool = False) -> str:
    """Describe what a task does now, or how it ended: ``runs on node-2``.

    With ``is_stale``, its node is down or the swarm has no leader, so the state of an unfinished
    task is only the last known state: ``was running on node-2``.
    """
    text = STATES[task.state]
    if is_stale and task.state <= TaskState.RUNNING:
        text = f"was {task.state}" + (" on {0}" if task.node_id else "")
    return text.format(nodes.get(task.node_id, task.node_id) or "a node")


def describe_change(old: Any, new: Any, because: Reason, nodes: Mapping[str, str]) -> str:
    """Describe a change of an object; "" if it is not worth reporting.

    ``old`` is None for a new object, and ``new`` is None for a removed object.
    """
    match new if new is not None else old:
        case Task():
            return _describe_task_change(old, new, because, nodes) if new is not None else ""
        case Service():
            text = _describe_service_change(old, new)
            return f"{text}: {because.args[-1]}" if text and because.code == "scaled" else text
        case Node():
            return _describe_node_change(old, new)
    return ""


def describe_event(kind: str, name: str, old: Any, new: Any, because: Reason) -> str:
    """Describe any change, for a reader who does not know the names of the nodes."""
    if isinstance(task := new or old, Task):
        name = task.service_name + (f".{task.slot}" if task.has_slot_number else "")
        if old is not None and new is not None and old.state is not new.state:
            state = _NODE_PHRASE.sub("", STATES[task.state]).format("its node")
            return f"task {name} {state}" + (f": {describe_problem(task)}" if task.err else "")
    elif text := describe_change(old, new, because, {}):
        return f"{kind} {text}"
    action = "created" if old is None else "removed" if new is None else "updated"
    why = f": {plain_sentence(because)}" if because.code in CODES else ""
    return f"{kind} {name} was {action}{why}"


def _describe_task_change(
    old: Task | None, new: Task, because: Reason, nodes: Mapping[str, str]
) -> str:
    name = short_task_name(new, nodes)
    if old is None and because.code == "retry":
        return f"{name} {retry_note(new)}"
    if old is not None and old.state is new.state and old.err == new.err:
        if not old.desired_state <= TaskState.COMPLETE < new.desired_state:
            return ""
        if new.state > TaskState.RUNNING:
            return ""
        named = Reason(because.code, tuple(nodes.get(str(part), part) for part in because.args))
        why = plain_sentence(because) if named.args == because.args else sentence(named)
        return f"{name} is being stopped: {why}"
    if new.state in STEPS or (new.state <= TaskState.PENDING and not new.err):
        return ""
    if old is None and because.code == "restart" and new.node_id:
        return f"{name} will start again on {nodes.get(new.node_id, new.node_id)}"
    error = f": {describe_problem(new)}" if new.err else ""
    return f"{name} {describe_task(new, nodes)}{error}"


def _describe_service_change(old: Service | None, new: Service | None) -> str:
    if new is None:
        return f"{old.spec.name} was removed" if old is not None else ""
    name = new.spec.name
    if old is None:
        return f"{name} was created"
    if old.update_status != new.update_status and new.update_status is not None:
        return f"{name}: {describe_error(new.update_status.message)}"
    if is_cancelled(new) and not is_cancelled(old):
        return f"{name} was cancelled"
    if old.spec == new.spec:
        return ""
    before, after = old.spec.mode, new.spec.mode
    if before != after and isinstance(before, Replicated) and isinstance(after, Replicated):
        return f"{name} was scaled from {before.replicas} to {quantity(after.replicas, 'replica')}"
    return f"{name} was changed"


def _describe_node_change(old: Node | None, new: Node | None) -> str:
    if new is None:
        return f"{old.hostname or old.id} was removed" if old is not None else ""
    name = new.hostname or new.id
    if old is None or old.state is not new.state:
        return f"{name} is {new.state}{f' ({new.message})' if new.message else ''}"
    if old.spec.availability is not new.spec.availability:
        descriptions = {
            Availability.ACTIVE: "takes tasks again",
            Availability.PAUSE: "takes no new tasks",
            Availability.DRAIN: "was drained: its tasks go elsewhere",
        }
        return f"{name} {descriptions[new.spec.availability]}"
    if old.role is not new.role:
        return f"{name} is now a {'manager' if new.role is Role.MANAGER else 'worker'}"
    return ""
