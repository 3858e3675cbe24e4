"""Resolves arguments that refer to the caller's files: payloads, and the sources of bind mounts.

The payload of a secret or config is read from bytes, text, a file or a stream. Reading stops just
above the size limit, so a huge file does no harm. No error shows the payload, or anything else that
was passed by mistake.

The relative source of a bind mount is made absolute, because the nodes do not know the caller's
working directory. So is the working directory of a program that runs on the host.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from typing import Any, Protocol, TypeVar

import attrs

from pyswarm._api.sdk import core
from pyswarm._base.exports import exported_by
from pyswarm._io.loops.thread import run_blocking
from pyswarm._io.loops.user_calls import call_user
from pyswarm.errors import InvalidArgument
from pyswarm.model import Mount, MountType, ServiceSpec
from pyswarm.model.images import HOST_IMAGE
from pyswarm.model.keywords.commands import command_words, program_words, text_variables
from pyswarm.model.parse import expand_mount, parse_mount
from pyswarm.model.settings.references import with_container


@exported_by("pyswarm")
class PayloadReader(Protocol):
    """A source of a payload: an open file, a pipe or a stream of bytes (or text)."""

    def read(self, size: int, /) -> bytes | str | Awaitable[bytes | str]:
        """Return at most ``size`` bytes; nothing at the end."""
        ...


Source = bytes | bytearray | memoryview | str | os.PathLike[str] | PayloadReader
"""A string is the payload itself (as UTF-8); a file is given as a ``pathlib.Path``."""


async def read_payload(kind: core.Kind, source: Source) -> bytes:
    """Read the payload. Raises ``InvalidArgument`` for unsuitable data and unreadable files;
    exceptions of the reader itself pass through.
    """
    if isinstance(source, str):
        return encoded(source, f"{kind} data")
    if isinstance(source, (bytes, bytearray, memoryview)):
        return bytes(source)
    if isinstance(source, os.PathLike):
        return await run_blocking(_read_file, kind, os.fspath(source))
    if callable(getattr(source, "read", None)):
        return await _read_all(kind, source)
    raise InvalidArgument(
        f"{kind} data must be bytes, a string, a path or a readable file, not "
        f"{type(source).__name__}"
    )


def encoded(text: str, what: str) -> bytes:
    """Encode a secret as UTF-8. Raises ``InvalidArgument``, since Python's error holds the text."""
    with suppress(UnicodeEncodeError):
        return text.encode()
    raise InvalidArgument(f"{what} has a surrogate, which UTF-8 cannot encode", hint="pass bytes")


def _read_file(kind: core.Kind, path: str) -> bytes:
    try:
        with open(path, "rb") as file:
            return file.read(core.DATA_BYTES_LIMIT)
    except OSError as error:
        raise InvalidArgument(f"{kind} data cannot be read from {path}: {error.strerror}") from None
    except ValueError as error:  # a NUL byte
        raise InvalidArgument(f"{kind} data cannot be read from {path!r}: {error}") from None


async def _read_all(kind: core.Kind, reader: Any) -> bytes:
    """Read in pieces, in a thread unless the reader is asynchronous."""
    data, limit = b"", core.DATA_BYTES_LIMIT
    while len(data) < limit:
        piece = await call_user(reader.read, limit - len(data))
        if isinstance(piece, str):
            piece = encoded(piece, f"{kind} data")
        if not isinstance(piece, (bytes, bytearray)):
            raise InvalidArgument(f"{kind} data must be read as bytes or text")
        if not piece:
            break
        data += piece
    return data


T = TypeVar("T")

MOUNT_KEYWORDS = ("mounts", "mount_add", "mount_rm")


def resolved_in_caller(arguments: T, current: ServiceSpec | None = None) -> T:
    """Return a service's spec, or its keywords, in a form that means the same in any process.

    Relative paths become absolute, variables become text, and commands become lists. ``current`` is
    the spec that the keywords change. Other values are left for later validation. Raises
    ``InvalidArgument``.
    """
    result: Any = arguments
    if isinstance(arguments, ServiceSpec) and (container := arguments.task.container) is not None:
        mounts = tuple(map(_with_absolute_source, container.mounts))
        directory = _absolute_workdir(container.dir, container.image)
        if (mounts, directory) != (container.mounts, container.dir):
            result = with_container(arguments, mounts=mounts, dir=directory)
    elif isinstance(arguments, Mapping):
        container = current.task.container if current else None
        image = arguments.get("image", container.image if container else HOST_IMAGE)
        result = {key: _resolved_keyword(key, value, image) for key, value in arguments.items()}
    return result  # type: ignore[no-any-return]


def resolve_arguments(arguments: dict[str, Any], current: ServiceSpec | None) -> None:
    """Apply :func:`resolved_in_caller` to the arguments of a call that is sent to a daemon."""
    arguments.update({key: resolved_in_caller(value, current) for key, value in arguments.items()})


def _resolved_keyword(key: str, value: Any, image: object) -> object:
    if key in MOUNT_KEYWORDS:
        if key != "mounts" and isinstance(value, (str, Mount)):
            value = [value]
        return [*map(_with_absolute_source, value)] if isinstance(value, (list, tuple)) else value
    if key in ("env", "env_add", "env_rm") and isinstance(value, Mapping):
        return text_variables(value)
    if key == "workdir" and isinstance(value, (str, os.PathLike)):
        return _absolute_workdir(os.fsdecode(value), image)
    if key == "command":
        return program_words(value)
    return command_words(value) if key == "args" else value


def _absolute_workdir(path: str, image: object) -> str:
    """Resolve a path for the host only, since the caller's directory does not exist in an image."""
    if image != HOST_IMAGE or not path or path.startswith("/"):
        return path
    return os.path.abspath(os.path.expanduser(path))


def _with_absolute_source(value: str | Mount) -> str | Mount:
    value = expand_mount(value) if isinstance(value, str) else value
    if isinstance(value, str) and not value.startswith((".", "~")):
        return value
    mount = parse_mount(value)
    if mount.type is not MountType.BIND or not mount.source or mount.source.startswith("/"):
        return mount
    return attrs.evolve(mount, source=os.path.abspath(os.path.expanduser(mount.source)))
