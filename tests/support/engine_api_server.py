"""Serves the Engine API of a node on a real socket."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from pyswarm import MemoryNetwork
from pyswarm._api.daemon import Host, HostConfig, open_host
from support.swarms import executor


@asynccontextmanager
async def hosted(state_dir: Path, network: Any = None) -> AsyncIterator[Host]:
    config = HostConfig(
        state_dir=state_dir, executor=executor, network=network or MemoryNetwork(), name="node-1"
    )
    async with open_host(config) as host:
        yield host
