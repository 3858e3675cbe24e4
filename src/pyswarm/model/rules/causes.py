"""Derives the causes of tasks, nodes and rollbacks, and the codes of warnings, from their text.

Stored objects, the reports of nodes and Docker's swarms supply only text. This is the one module
that reads it, which ``tests/test_tidy.py`` checks; decisions compare what it returns.

A message may quote a program, such as its exception or the output of its health check. Our own
words always precede a quotation, so a marker counts only at the beginning or as a whole part.
"""

from __future__ import annotations

import re
from enum import Enum, auto
from functools import lru_cache

from pyswarm.errors import SwarmError
from pyswarm.model.rules import stored_texts as texts
from pyswarm.model.rules.mistakes import Mistake

STEPS_WITH_NOTES = ("starting", "started", "finished")  # the steps that can have a note

_EXIT = re.compile(rf"{texts.EXITED} \((-?\d+)\)(?:: )?(.*)", re.DOTALL)
_DRIVER_ERROR = re.compile(r"(secret|config) \S+: driver ")


class ErrorCause(Enum):
    """What a task's error says. ``Task.cause`` adds what no error tells."""

    OTHER = auto()
    EXITED = auto()
    UNHEALTHY = auto()
    OUT_OF_MEMORY = auto()
    NODE_RESTARTED = auto()
    NODE_UNFIT = auto()
    PREEMPTED = auto()
    START_HUNG = auto()
    NO_IMAGE = auto()
    PULL_FAILED = auto()
    PULL_STALLED = auto()
    SECRET_DRIVER = auto()


EXITS = (ErrorCause.EXITED, ErrorCause.UNHEALTHY, ErrorCause.OUT_OF_MEMORY)
"""The causes of a task whose program has run, and has ended with an exit code other than 0."""


class StatusCause(Enum):
    """What a task's status message says besides its step."""

    OTHER = auto()
    UNHEALTHY = auto()
    INTERRUPTED = auto()
    NODE_STOPPED = auto()
    WAITS_FOR_DRIVER = auto()
    OUTPUT_LOST = auto()


class NodeCause(Enum):
    """Why a node is in its state."""

    OTHER = auto()
    LEFT = auto()
    STOPPING = auto()
    STOPPED = auto()
    RECONNECTING = auto()
    SILENT_MANAGER = auto()


class RollbackCause(Enum):
    """What has started a rollback."""

    OTHER = auto()
    AUTOMATIC = auto()
    LAST_GOOD = auto()


_WHOLE_ERRORS = {
    texts.NODE_RESTARTED: ErrorCause.NODE_RESTARTED,
    texts.NODE_UNFIT: ErrorCause.NODE_UNFIT,
}
_ERROR_PREFIXES = {
    texts.PREEMPTED_BY: ErrorCause.PREEMPTED,
    texts.START_HUNG: ErrorCause.START_HUNG,
    texts.NO_IMAGE: ErrorCause.NO_IMAGE,
}
_EXIT_REASONS = {
    texts.UNHEALTHY_REASON: ErrorCause.UNHEALTHY,
    texts.OUT_OF_MEMORY: ErrorCause.OUT_OF_MEMORY,
}
_WHOLE_STATUSES = {
    texts.UNHEALTHY: StatusCause.UNHEALTHY,
    texts.INTERRUPTED: StatusCause.INTERRUPTED,
    texts.STOPPED: StatusCause.NODE_STOPPED,
}
_STATUS_SUFFIXES = {
    texts.WAITS_FOR_DRIVER: StatusCause.WAITS_FOR_DRIVER,
    f": {texts.OUTPUT_LOST}": StatusCause.OUTPUT_LOST,
}
_NODE_MESSAGES = {
    texts.NODE_LEFT: NodeCause.LEFT,
    texts.STOPPING: NodeCause.STOPPING,
    texts.STOPPED: NodeCause.STOPPED,
    texts.RECONNECTING: NodeCause.RECONNECTING,
    texts.SILENT_MANAGER_MESSAGE: NodeCause.SILENT_MANAGER,
}


@lru_cache(256)
def error_cause(err: str) -> ErrorCause:
    """Return the cause that a task's error names."""
    if err.startswith(texts.EXITED):
        return exit_cause(err.partition("): ")[2])
    if err.startswith(texts.PULL_FAILED):
        return ErrorCause.PULL_STALLED if is_stalled_pull(err) else ErrorCause.PULL_FAILED
    if _DRIVER_ERROR.match(err):
        return ErrorCause.SECRET_DRIVER
    by_prefix = (cause for prefix, cause in _ERROR_PREFIXES.items() if err.startswith(prefix))
    return next(by_prefix, _WHOLE_ERRORS.get(err, ErrorCause.OTHER))


def exit_cause(reason: str) -> ErrorCause:
    """Return the one of ``EXITS`` that an executor's reason for an exit names."""
    return _EXIT_REASONS.get(reason, ErrorCause.EXITED)


def split_exit(err: str) -> tuple[int, str] | None:
    """Return the exit code and the reason in a task's error; None if it reports no exit."""
    match = _EXIT.fullmatch(err)
    return (int(match[1]), match[2]) if match else None


def is_stalled_pull(problem: str) -> bool:
    """Return whether a pull has failed because it made no progress."""
    return texts.STALLED in problem


def waits_for_gang(reason: str) -> bool:
    """Return whether the scheduler's reason for a pending task names the rest of its gang."""
    return texts.MESSAGE_GANG in reason


def waits_for_sticky_node(reason: str) -> bool:
    """Return whether the scheduler's reason for a pending task names the node of its data."""
    return texts.STICKY_WAIT in reason or texts.DATA_WAIT in reason


def has_lost_output(error: str) -> bool:
    """Return whether the error of a ``CompletedRun`` says that its log is incomplete."""
    return error.endswith(texts.OUTPUT_LOST)


@lru_cache(256)
def status_cause(message: str) -> StatusCause:
    """Return the cause that a task's status message names."""
    suffix = message.removeprefix(step_of(message))
    return _WHOLE_STATUSES.get(message) or _STATUS_SUFFIXES.get(suffix, StatusCause.OTHER)


def step_of(message: str) -> str:
    """Return a task's status message without any note or progress."""
    return message.partition(":")[0]


def split_note(message: str) -> tuple[str, str]:
    """Return the step and the note of a status message: ``starting: waits for its health check``.

    The step is the message that Docker would report, and all that Docker's clients get. The note
    tells people what keeps the task from running, or what led to its failure.
    """
    step, colon, note = message.partition(": ")
    return (step, note) if colon and step in STEPS_WITH_NOTES else (message, "")


def with_note(message: str, note: str) -> str:
    """Return a message with its note replaced by ``note``. An empty ``note`` removes it."""
    step = split_note(message)[0]
    return f"{step}: {note}" if note else step


def node_cause(message: str) -> NodeCause:
    """Return the cause that a node's message names."""
    return _NODE_MESSAGES.get(message, NodeCause.OTHER)


def rollback_cause(message: str) -> RollbackCause:
    """Return the cause that the message of an update, or the record of a rollback, names."""
    if message.startswith(texts.AUTOMATIC_ROLLBACK):
        return RollbackCause.AUTOMATIC
    return RollbackCause.LAST_GOOD if message == texts.LAST_GOOD_ROLLBACK else RollbackCause.OTHER


def needs_manager(error: BaseException) -> bool:
    """Return whether a call was refused because its node is a worker."""
    return isinstance(error, SwarmError) and error.message == texts.NOT_A_MANAGER


def is_refused_token(error: SwarmError) -> bool:
    """Return whether a manager has refused the token of a join."""
    return error.message == texts.TOKEN_ERROR


def warning_code(warning: str) -> Mistake | None:
    """Return the likely mistake that a service's warning reports, if any."""
    return next((mistake for mistake in Mistake if mistake in warning), None)
