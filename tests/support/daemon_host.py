"""The host of a daemon in the test's process, on a network in memory."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from pyswarm import MemoryNetwork
from pyswarm._api.daemon import Host, HostConfig, open_host
from pyswarm._core.docker_api.host_operations import InitSwarm
from support.swarms import executor


@asynccontextmanager
async def hosted(state_dir: Path, network: MemoryNetwork | None = None) -> AsyncIterator[Host]:
    config = HostConfig(
        state_dir=state_dir, executor=executor, network=network or MemoryNetwork(), name="node-1"
    )
    async with open_host(config) as host:
        yield host


INIT = InitSwarm(listen_addr="x")
