"""Nodes that communicate over TLS, and access to their certificates."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from pyswarm import Cluster, TlsNetwork
from pyswarm._runtime.tls import Credentials
from support.swarms import executor


@asynccontextmanager
async def founded(**options: Any) -> AsyncIterator[Cluster]:
    options.setdefault("network", TlsNetwork())
    options.setdefault("executor", executor())
    async with Cluster.init(name="founder", listen_addr="127.0.0.2:0", **options) as cluster:
        yield cluster


def joined(founder: Cluster, token: str, name: str, **options: Any) -> Any:
    options.setdefault("network", TlsNetwork())
    return Cluster.join(
        [founder.addr], token, name=name, listen_addr="127.0.0.3:0", executor=executor(), **options
    )


def credentials(cluster: Cluster) -> Any:
    endpoint: Any = cluster._store_backend.node.endpoint
    return endpoint.credentials


def keep(path: Path, kept: Credentials) -> None:
    """Replace the key and certificates of the stopped node at ``path``."""
    place = path / "certificates"
    (place / "swarm-node.key").write_bytes(kept.key_pem)
    (place / "swarm-node.crt").write_bytes(kept.chain_pem)
    (place / "swarm-root-ca.crt").write_bytes(kept.root_pem)


def contents(path: Path) -> dict[Path, bytes]:
    return {one: one.read_bytes() for one in path.rglob("*") if one.is_file()}
