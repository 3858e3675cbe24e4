"""Endpoints that talk over real sockets, without nodes behind them."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from pyswarm._core.node import SessionBroken
from pyswarm._runtime.tls import Credentials, NodeNetwork, TlsNetwork
from pyswarm._runtime.tls.endpoint import TlsEndpoint
from pyswarm.ca import RootCA
from pyswarm.model import Identity, Role

NOW = time.time()
ROOT = RootCA.create(NOW)


def credentials(node_id: str, role: Role, life_s: float = 3600.0, root: RootCA = ROOT) -> Any:
    return Credentials.signed_by(root, Identity(node_id, role, "swarm"), NOW, life_s)


class Peer:
    """An endpoint that records the messages that it receives."""

    def __init__(self, node_id: str, role: Role = Role.MANAGER, root: RootCA = ROOT) -> None:
        self.node_id = node_id
        self.network: NodeNetwork = TlsNetwork().for_node("127.0.0.2:0", None)
        self.network.credentials = credentials(node_id, role, root=root)
        self.heard: list[tuple[str, str, Any]] = []
        self.broken: list[str] = []
        self.problems: list[SessionBroken] = []
        self.door: TlsEndpoint = self.network.attach(None, lambda: None, self._hear)

    def _hear(self, identity: Identity | None, addr: str, message: Any) -> None:
        assert identity is not None
        self.heard.append((identity.node_id, addr, message))

    def broke(self, broken: SessionBroken) -> None:
        self.broken.append(broken.addr)
        self.problems.append(broken)

    def say(self, to: Peer, message: Any) -> bool:
        return self.door.send(to.door.addr, message, to.node_id)

    @property
    def messages(self) -> list[Any]:
        return [message for _, _, message in self.heard]


@asynccontextmanager
async def peers(*made: Peer) -> AsyncIterator[tuple[Peer, ...]]:
    async with AsyncExitStack() as stack:
        for peer in made:
            await stack.enter_async_context(peer.door.serving(peer.broke))
        yield made
    for peer in made:
        peer.door.close()
