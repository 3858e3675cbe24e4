"""Internal: image registries. ``resolver`` turns tags into digests before a request is made, and
``dockerconfig`` reads the docker CLI's credentials. ``client``, on top of ``http``, queries a
registry.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pyswarm.docker.registry.client import (
        Credentials as Credentials,
        RegistryClient as RegistryClient,
    )


def __getattr__(name: str) -> object:
    """Import the client on first use: pinning a digest does not need it."""
    if name not in ("Credentials", "RegistryClient"):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from pyswarm.docker.registry import client

    return getattr(client, name)
