"""Marks the failed starts that a task's spec explains, so that its node is not blamed for them.

A missing directory or user says nothing about other tasks. An error without the mark, such as that
of a read-only disk, can make its node sick (:mod:`pyswarm._core.orchestrator.failed_starts`).
"""

from __future__ import annotations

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

_FULL_DISK = "no space left on device"  # it can strike while an engine sets up any of those


@contextmanager
def explained_by_spec(kind: type[TaskRejected | TaskFailed] = TaskRejected) -> Iterator[None]:
    """Mark each error of this kind that a check of the spec raises. An ``OSError`` passes."""
    try:
        yield
    except kind as error:
        error.details.update(SPEC_ERROR)
        raise


def details_of_refusal(message: str, status: int) -> Mapping[str, object]:
    """Return the ``details`` of the error for a container that an engine has refused."""
    is_explained = status == HTTPStatus.BAD_REQUEST or _NEEDS_OF_SPECS.search(message)
    return SPEC_ERROR if is_explained and _FULL_DISK not in message else {}
