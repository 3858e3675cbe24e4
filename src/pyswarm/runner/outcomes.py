"""Decides how the end of a function ends its task, in a process of its own or in the node.

An exit code cannot tell a returned number from a crash, or a stop from a failure. So the runner of
a job also leaves a *reply* in the task's result file, which :mod:`pyswarm.executors.results` reads.
"""

from __future__ import annotations

import signal
from collections.abc import Callable, Sequence
from types import AsyncGeneratorType, GeneratorType
from typing import Any

from pyswarm._core.agent.executor import Exited, TaskContext
from pyswarm.model.objects import Task
from pyswarm.model.settings.functions import RUNNER, SERVE, items_of
from pyswarm.model.settings.label_settings import RETRY_EXIT_CODES, may_retry
from pyswarm.model.settings.results import result_limit
from pyswarm.model.states import EndCause
from pyswarm.runner.calls import describe_error
from pyswarm.runner.packing import pack

STOPPED = 128 + signal.SIGTERM  # the exit code of a function that was interrupted

TRACEBACK_BYTES_MAX = 8192

INTERRUPTED = Exited(STOPPED, "the function was told to stop", cause=EndCause.INTERRUPTED)
"""The end of a job's function that has seen a request to stop, whatever it has returned."""

FINISHED = b"\xc1"
"""Begins the reply of a function that has finished without seeing the request to stop that it was
sent. An exit code of 0 does not show that, since a runner of 1.5 also has it after a stop.
MessagePack never uses this byte."""


def runs_function(command: Sequence[str]) -> bool:
    """Return whether this is the command of a function's service."""
    return tuple(command[: len(RUNNER) + 1]) == (*RUNNER, SERVE)


def is_function_job(task: Task) -> bool:
    """Return whether the task belongs to a job with ``function=``."""
    container = task.spec.container
    return task.job_iteration is not None and runs_function(container.command if container else ())


def leaves_file(task: Task) -> bool:
    """Return whether a task needs a result file, for its result or for its runner's reply."""
    return bool(result_limit(task.service_labels)) or is_function_job(task)


def after_return(task: Task, value: object) -> Exited:
    """Return the end of a task whose function has returned ``value`` without being told to."""
    is_job = task.job_iteration is not None
    if isinstance(value, GeneratorType | AsyncGeneratorType):
        reason = "the function is a generator, so its body has not run; remove its yield"
        return Exited(1, reason, cause=EndCause.FINAL if is_job else EndCause.NONE)
    labels = task.service_labels
    if result_limit(labels) or not isinstance(value, int) or value is True or not value:
        return Exited(0)
    code = value & 0xFF or 1
    is_retried = RETRY_EXIT_CODES in labels and may_retry(labels, value)
    if not is_job or is_retried:
        return Exited(code)
    reason = "the function returned an int, which is an exit code unless the job has a result_limit"
    return Exited(code, reason, cause=EndCause.FINAL)


def call_in_task(function: Callable[..., Any], task: TaskContext) -> Any:
    """Call the function of a task with its context, or that of a map with its item."""
    if items_of(task.task.spec.container) is None:
        return function(task)
    from pyswarm.runner.maps import call_with_item  # other tasks need not load the converters

    return call_with_item(function, task)


def failure_reply(exited: Exited) -> bytes:
    """Return the reply of a function whose task fails."""
    return pack({"reason": exited.reason, "cause": exited.cause.value})


def exception_reply(task: Task, error: BaseException) -> bytes:
    """Return the reply of a function that has raised. The reason is only the class, since a message
    may quote a secret. The rest takes the place of the result, and so must fit its limit."""
    reply: dict[str, object] = {"reason": type(error).__name__, "cause": ""}
    if size := min(result_limit(task.service_labels), TRACEBACK_BYTES_MAX):
        kind, message, trace = (text.encode() for text in describe_error(error))
        kind, message = kind[: size // 4], message[: size // 4]
        trace = trace[-max(size - len(kind) - len(message), 1) :]
        reply["raised"] = [part.decode(errors="ignore") for part in (kind, message, trace)]
    return pack(reply)


def result_reply(function: Callable[..., Any], result: object) -> bytes:
    """Return what the function of a job with ``result_limit`` leaves for its node: the encoded
    ``result``, or else the reason why it cannot be encoded."""
    from pyswarm.model.custom_objects.round_trip import ConversionError
    from pyswarm.runner.values import pack_result  # other tasks need not load the converters

    try:
        return pack_result(function, result)
    except ConversionError as error:  # its path would show keys of the result
        reason = error.reason
    except RecursionError:
        reason = "it contains itself or is nested too deeply"
    return pack({"error": f"a result of type {type(result).__name__} cannot be encoded: {reason}"})
