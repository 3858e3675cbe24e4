"""The results of a job's tasks, each of which is stored in the commit that completes its task.

A job declares the size of one result in advance. The total is therefore checked when the job is
submitted, and whether a result fits never depends on the other tasks.

The swarm keeps only the results that can be read: those of the current run, and for each index that
of its first completion, or else the traceback of its last failure. So a job never keeps more than
:func:`reserved_bytes`.
"""

from __future__ import annotations

from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.labels import FrozenDict, Labels
from pyswarm.model.objects import Task
from pyswarm.model.parse import parse_bytes
from pyswarm.model.replace import replace
from pyswarm.model.rules.limits import KIB, MIB, Limit
from pyswarm.model.specs import ReplicatedJob, ServiceSpec, total_completions

RESULT_LIMIT = "pyswarm.result-limit"  # the label with which a job keeps results
RESULT_VARIABLE = "PYSWARM_RESULT_FILE"
RESULT_NAME = ".pyswarm-result"  # the file's name in the directory of a process task

STORE_ELSEWHERE = "store large data elsewhere, and return its location"

TASK_RESULT_BYTES = Limit("bytes in the result of a task", 64 * KIB, STORE_ELSEWHERE)
"""A result is part of a status report, and of the log entry that records many of those."""

JOB_RESULT_BYTES = Limit(
    "bytes in the results of a job",
    16 * MIB,
    "lower replicas or result_limit, since their product counts",
)
"""Every manager keeps them in memory, and ``results()`` returns them in one answer."""

ENCODING_BYTES = 20
"""The encoding adds at most this much to a string or to bytes. It does not count for the limit."""

Ended = tuple[int, bytes, str]
"""An index, the reply of its task, and the error if it has no result."""

Position = tuple[int, float]
"""The version and stamp up to which ends were read. A restore may repeat only the version."""


def size_label(size: int | str) -> str:
    """Return the label for ``result_limit``. Raises ``InvalidArgument``."""
    count = parse_bytes(size)
    return size if isinstance(size, str) else str(count)


def result_limit(labels: Labels) -> int:
    """Return the bytes that one result may have. It is 0 if the job keeps none, or if the label is
    unreadable, since it was an ordinary label before format 12."""
    if RESULT_LIMIT not in labels:
        return 0
    try:
        return min(parse_bytes(labels[RESULT_LIMIT]), TASK_RESULT_BYTES.maximum)
    except InvalidArgument:
        return 0


def without_result_limit(task: Task) -> Task:
    """Return a task without the label. A task that a node stored before format 12 keeps no result,
    since the label was an ordinary one when it started."""
    if RESULT_LIMIT not in task.service_labels:
        return task
    labels = {key: text for key, text in task.service_labels.items() if key != RESULT_LIMIT}
    return replace(task, service_labels=FrozenDict(labels))


def reserved_bytes(spec: ServiceSpec) -> int:
    """Return the most that the results of a job with this spec can take."""
    mode = spec.mode
    return result_limit(spec.labels) * total_completions(mode) if type(mode) is ReplicatedJob else 0


def check_result_limit(spec: ServiceSpec) -> None:
    """Raise ``InvalidArgument`` unless the service can keep the results that it asks for."""
    if (text := spec.labels.get(RESULT_LIMIT)) is None:
        return
    if not isinstance(spec.mode, ReplicatedJob):
        raise InvalidArgument(
            f"{RESULT_LIMIT}: only a replicated job has results",
            hint="the mode must be replicated-job",
        )
    if not result_limit(spec.labels):
        raise InvalidArgument(f"{RESULT_LIMIT}: expected a size such as 4k, not {shown(text)}")
    TASK_RESULT_BYTES.check(parse_bytes(text))
    JOB_RESULT_BYTES.check(reserved_bytes(spec))
