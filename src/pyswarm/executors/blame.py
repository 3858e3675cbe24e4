"""Marks the failed starts that a task's spec explains, so that its node is not blamed for them.

A missing directory or user says nothing about other tasks. An error without the mark, such as that
of a read-only disk, can make its node sick (:mod:`pyswarm._core.orchestrator.failed_starts`).
"""

from __future__ import annotations

import errno
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus

from pyswarm._core.agent.executor import SPEC_ERROR
from pyswarm.errors import TaskFailed, TaskRejected

_NEEDS_OF_SPECS = re.compile(
    "mount config|mount source path|mounting volume|volume plugin|mounts denied|statfs "
    "|not a directory|unable to find (user|group)|no matching entries in|chdir|workdir"
    "|port is already allocated|address already in use|ports are not available"
    "|device driver|device information|CDI devices|logging driver|sysctl",
    re.IGNORECASE,
)
"""Docker and Podman report most of these as internal errors, so only the text tells them apart."""

_FAULTS_OF_NODES = re.compile(
    "no space left on device|disk quota exceeded|too many open files|cannot allocate memory"
    "|logging driver.*(read-only file system|input/output error)"
)
"""These can strike while an engine sets up any of those needs. Elsewhere than in the engine's own
files, a read-only file system may be just where the spec points."""

_ENGINE_DEFAULTS = {"logging driver": "LogConfig", "sysctl": "Sysctls"}
"""What an engine also sets up for a spec that does not ask for it, with its ``HostConfig`` key."""

_ERRNOS_OF_NODES = (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO, errno.EMFILE, errno.ENFILE)


@contextmanager
def explained_by_spec(kind: type[TaskRejected | TaskFailed] = TaskRejected) -> Iterator[None]:
    """Mark each error of this kind that a check of the spec raises. An ``OSError`` passes, and
    so does an error that stands for a broken disk or a lack of files."""
    try:
        yield
    except kind as error:
        cause = error.__context__
        if not (isinstance(cause, OSError) and cause.errno in _ERRNOS_OF_NODES):
            error.details.update(SPEC_ERROR)
        raise


def details_of_refusal(
    message: str, status: int, host_config: Mapping[str, object] | None = None
) -> Mapping[str, object]:
    """Return the ``details`` of the error for a container that an engine has refused.
    ``host_config`` is what the container was created with, if that is known."""
    is_explained = status == HTTPStatus.BAD_REQUEST or _NEEDS_OF_SPECS.search(message)
    is_default = host_config is not None and any(
        words in message and not host_config.get(key) for words, key in _ENGINE_DEFAULTS.items()
    )
    is_fault_of_node = is_default or _FAULTS_OF_NODES.search(message)
    return SPEC_ERROR if is_explained and not is_fault_of_node else {}
