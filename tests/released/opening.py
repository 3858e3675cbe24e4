"""Opens the state that a release stored with the current package."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from pyswarm import Cluster
from pyswarm.errors import AlreadyExists
from released.stored import options
from support.swarms import WAIT_S


def known(stored: Path, what: str) -> Any:
    return json.loads((stored / "facts.json").read_text())[what]


@asynccontextmanager
async def opened(
    directory: Path, addr: str, *, wait: bool = True, **more: Any
) -> AsyncIterator[Cluster]:
    """Open a node at its stored address. Retry while another test run is using that address."""
    late = trio.current_time() + WAIT_S
    async with AsyncExitStack() as node:
        cluster = None
        while cluster is None:
            opening = Cluster.open(directory, **options(addr, directory.name), **more)
            try:
                cluster = await node.enter_async_context(opening)
            except AlreadyExists:
                if trio.current_time() > late:
                    raise
                await trio.sleep(0.1)
        if wait and cluster.is_manager:
            await cluster.wait_ready(timeout=WAIT_S)
        yield cluster
