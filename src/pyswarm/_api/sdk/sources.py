"""Resolves arguments that refer to the caller's files: payloads, and the sources of bind mounts.

The payload of a secret or config is read from bytes, text, a file or a stream. Reading stops just
above the size limit, so a huge file does no harm. No error shows the payload, or anything else that
was passed by mistake.

The relative source of a bind mount is made absolute, because the nodes do not know the caller's
working directory.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from typing import Any, Protocol, TypeVar

import attrs
import trio

from pyswarm._api.sdk import core
from pyswarm._base.exports import exported_by
from pyswarm._io.ioutil.user_calls import call_user
from pyswarm.errors import InvalidArgument
from pyswarm.model import Mount, MountType, ServiceSpec
from pyswarm.model.parse import parse_mount
from pyswarm.model.references import with_container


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
        return await trio.to_thread.run_sync(_read_file, kind, os.fspath(source))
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
        piece = await call_user(reader.read, limit - len(data), may_block=True)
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


def with_host_paths(arguments: T) -> T:
    """Return a service's spec, or its keywords, with absolute sources of bind mounts: ``./data`` is
    relative to the calling program, whose directory the nodes do not know. Other values are
    left for later validation. Raises ``InvalidArgument`` for an invalid mount.
    """
    result: Any = arguments
    if isinstance(arguments, ServiceSpec) and arguments.task.container is not None:
        mounts = tuple(map(_with_absolute_source, arguments.task.container.mounts))
        if mounts != arguments.task.container.mounts:
            result = with_container(arguments, mounts=mounts)
    elif isinstance(arguments, Mapping):
        result = dict(arguments)
        for key in MOUNT_KEYWORDS:
            if key != "mounts" and isinstance(result.get(key), (str, Mount)):
                result[key] = [result[key]]
            if isinstance(result.get(key), (list, tuple)):
                result[key] = [*map(_with_absolute_source, result[key])]
    return result  # type: ignore[no-any-return]


async def resolve_host_paths(_: object, arguments: dict[str, Any]) -> None:
    """Apply :func:`with_host_paths` to the arguments of a call that is sent to a daemon."""
    arguments.update({name: with_host_paths(value) for name, value in arguments.items()})


def _with_absolute_source(value: str | Mount) -> str | Mount:
    if isinstance(value, str) and not value.startswith((".", "~")):
        return value
    mount = parse_mount(value)
    if mount.type is not MountType.BIND or not mount.source or mount.source.startswith("/"):
        return mount
    return attrs.evolve(mount, source=os.path.abspath(os.path.expanduser(mount.source)))
