"""The rules for names and sizes of secrets and configs, with their error messages.

Both kinds have the same rules. The messages are Docker's (SwarmKit ``controlapi/secret.go``,
``config.go``, ``api/validation``).
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Literal

from pyswarm.errors import AlreadyExists, InvalidArgument
from pyswarm.model.rules.validate import validate_name

Kind = Literal["secret", "config"]
"""The two kinds of payload."""

DATA_BYTES_LIMIT = 512_000
"""Payloads must be smaller than this, for secrets and configs (500 KB in Docker's guide; newer
engines accept configs of 1000 KiB). Each payload is copied to the log, to every snapshot, and to
each node with a task that refers to it."""
_VERSION = re.compile(r"(?P<base>.+)_v(?P<number>[1-9][0-9]*)")


def check_name(name: str) -> None:
    """Raise ``InvalidArgument`` unless a secret or config can have this name."""
    validate_name("secret", name)


def version_of(name: str) -> tuple[str, int]:
    """Split a name into its base and version: ``key_v2`` → ("key", 2), ``key`` → ("key", 1)."""
    match = _VERSION.fullmatch(name)
    return (match["base"], int(match["number"])) if match else (name, 1)


def check_payload_size(kind: Kind, length: int) -> None:
    """Raise ``InvalidArgument`` unless ``1 <= length < DATA_BYTES_LIMIT``."""
    if not 1 <= length < DATA_BYTES_LIMIT:
        raise InvalidArgument(
            f"{kind} data must be larger than 0 and less than {DATA_BYTES_LIMIT} bytes",
            details={"length": length, "limit": DATA_BYTES_LIMIT},
        )


def already_exists_error(kind: Kind, name: str) -> AlreadyExists:
    """Return the error for a name that is taken (names ignore case)."""
    return AlreadyExists(f"{kind} {name} already exists", details={"name": name})


def in_use_error(kind: Kind, name: str, service_names: Sequence[str]) -> InvalidArgument:
    """Return the error for removing an object that the current spec of a service refers to."""
    assert service_names
    services = "service" if len(service_names) == 1 else "services"
    return InvalidArgument(
        f"{kind} '{name}' is in use by the following {services}: {', '.join(service_names)}",
        hint=f"remove the {kind} from the services first",
        details={"name": name, "services": list(service_names)},
    )
