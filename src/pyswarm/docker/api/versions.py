"""The supported API versions: from 1.24 (Docker 1.12, the first with swarm mode) to 1.52."""

from __future__ import annotations

from pyswarm.docker.api.errors import Refused
from pyswarm.docker.api.messages import ApiVersion

MIN_VERSION: ApiVersion = (1, 24)
MAX_VERSION: ApiVersion = (1, 52)

RECORDED: ApiVersion = (1, 41)
"""Clients of this version and older ones get the messages and formats of Docker 20.10."""


def version_text(version: ApiVersion) -> str:
    """Format a version: ``1.41``."""
    return f"{version[0]}.{version[1]}"


def parse_supported_version(major: str, minor: str) -> ApiVersion:
    """Parse the version in a path. Raises ``Refused`` if it is not supported."""
    version = (int(major), int(minor))
    if version < MIN_VERSION:
        raise Refused(
            400,
            f"client version {version_text(version)} is too old. Minimum supported API version is "
            f"{version_text(MIN_VERSION)}, please upgrade your client to a newer version",
        )
    if version > MAX_VERSION:
        raise Refused(
            400,
            f"client version {version_text(version)} is too new. Maximum supported API version is "
            f"{version_text(MAX_VERSION)}",
        )
    return version


def as_recorded(version: ApiVersion) -> bool:
    """Whether a client of this version gets the messages and formats of Docker 20.10."""
    return version <= RECORDED
