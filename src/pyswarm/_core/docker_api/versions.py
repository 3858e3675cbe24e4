"""The supported API versions: from 1.24 (Docker 1.12, the first with swarm mode) to 1.52."""

from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.messages import ApiVersion

MIN_VERSION: ApiVersion = (1, 24)
MAX_VERSION: ApiVersion = (1, 52)

LEGACY_VERSION: ApiVersion = (1, 41)
"""Clients of this version and older ones get the messages and formats of Docker 20.10."""


def format_version(version: ApiVersion) -> str:
    """Format a version: ``1.41``."""
    return f"{version[0]}.{version[1]}"


def parse_supported_version(major: str, minor: str) -> ApiVersion:
    """Parse the version in a path. Raises ``Refused`` if it is not supported."""
    version = (int(major), int(minor))
    if version < MIN_VERSION:
        raise Refused(
            400,
            f"client version {format_version(version)} is too old. "
            f"Minimum supported API version is {format_version(MIN_VERSION)}, "
            "please upgrade your client to a newer version",
        )
    if version > MAX_VERSION:
        raise Refused(
            400,
            f"client version {format_version(version)} is too new. "
            f"Maximum supported API version is {format_version(MAX_VERSION)}",
        )
    return version


def is_legacy_version(version: ApiVersion) -> bool:
    """Whether a client of this version gets the messages and formats of Docker 20.10."""
    return version <= LEGACY_VERSION
