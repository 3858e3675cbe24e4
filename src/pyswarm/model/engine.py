"""Objects that an executor manages besides tasks: images, volumes, files, and commands."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import attrs

from pyswarm._base.exports import exported_by
from pyswarm.model.keywords.commands import command_words, defined_variables
from pyswarm.model.specs import Healthcheck


@exported_by("pyswarm.executors")
@attrs.frozen
class Image:
    """An image, with the defaults for tasks whose service sets nothing else."""

    entrypoint: tuple[str, ...] = attrs.field(default=(), converter=command_words)
    command: tuple[str, ...] = attrs.field(default=(), converter=command_words)
    env: Mapping[str, str] = attrs.field(factory=dict, converter=defined_variables)
    dir: str = ""
    user: str = ""
    stop_signal: str = ""
    healthcheck: Healthcheck | None = None
    name: str = ""
    """The name that services use; optional if the executor lists its images by name."""


@exported_by("pyswarm.executors")
@attrs.frozen
class Volume:
    """A directory that outlives its tasks. ``path`` is its location on the host."""

    name: str
    path: str
    labels: Mapping[str, str]
    driver: str = "local"
    created_at: float = 0.0
    """Seconds since the epoch."""
    options: Mapping[str, str] = attrs.field(factory=dict, repr=False)
    """Options of the driver, which may include the password of a file server."""
    in_use: bool = False


@exported_by("pyswarm.executors")
@attrs.frozen
class TaskFile:
    """A secret or config as a file. ``path`` is absolute and normalised (no ``..``)."""

    kind: Literal["secret", "config"]
    name: str
    path: str
    data: bytes = attrs.field(repr=False)
    uid: str = "0"
    gid: str = "0"
    mode: int = 0o444
    id: str = ""
    """The id of the secret or config; "" if only its name within the task matters."""
    first_name: str = ""
    """For a name such as ``key_v2``, the name of its first version, which may be its own; "" if
    that was not recorded."""


@exported_by("pyswarm.executors")
@attrs.frozen(kw_only=True)
class Command:
    """A command to run within a task (``docker exec``)."""

    argv: tuple[str, ...] = attrs.field(repr=False, converter=command_words)
    env: tuple[str, ...] = attrs.field(default=(), repr=False)
    """Changes to the task's environment: ``NAME=value``, or ``NAME`` to remove a variable."""
    user: str = ""
    """``user:group``; "" means the task's user."""
    directory: str = ""
    """The working directory; "" means the task's working directory."""
    tty: bool = False
    """Whether all three streams are one terminal."""
    size: tuple[int, int] = (0, 0)
    """Rows and columns of the terminal; 0 if unknown."""
    stdin: bool = False
    stdout: bool = False
    stderr: bool = False
    """These three fields say which streams a client is connected to."""
    detach_keys: str = ""
