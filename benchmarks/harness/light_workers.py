"""Light workers, of which one process runs hundreds.

Each is a real agent with its own certificate, connection and session, but without an executor or a
data plane. It reports its tasks as running at once. To start sooner, workers share the connections
on which they ask for their first certificates.
"""

from __future__ import annotations

import os
import ssl
import time
from contextlib import suppress
from math import inf
from typing import Any

import attrs
import trio

from pyswarm import TlsNetwork
from pyswarm._base.env import Rng
from pyswarm._core.agent import (
    Agent,
    DescriptionChanged,
    FromManager,
    ManagersKnown,
    Operation,
    OperationDone,
    Perform,
    SessionLost,
    Started,
    Tick,
    ToManager,
)
from pyswarm._core.node.base.messages import JoinReply, JoinRequest
from pyswarm._core.node.certificate_policy import needs_new_certificate
from pyswarm._runtime.tls import joining
from pyswarm._runtime.tls.credentials import Credentials, joining_context
from pyswarm._runtime.tls.exchange import CertificateRequest, CertificateResponse
from pyswarm.ca import JoinToken
from pyswarm.errors import DeadlineExceeded, Unavailable
from pyswarm.model import NodeDescription, Role
from pyswarm.model.encoding.formats import FORMAT, FORMAT_LABEL
from pyswarm.model.session import ManagerAddress, ToAgent

JOINS_A_CONNECTION = 50
RENEW_AGAIN_S = 5.0
DIALS = trio.CapacityLimiter(16)
"""The concurrent handshakes of this process. Hundreds would share one core, and all time out."""
UNUSED_CONTEXT = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)


class OneContext(Credentials):
    """Credentials that load only the TLS context that an agent uses here, which saves most of the
    time that it takes to start."""

    def server_context(self) -> ssl.SSLContext:
        return UNUSED_CONTEXT

    def client_context(self, *, for_traffic: bool = False) -> ssl.SSLContext:
        return UNUSED_CONTEXT if for_traffic else super().client_context()


class LightWorker:
    """One agent with a certificate and an endpoint of its own."""

    def __init__(self, description: NodeDescription) -> None:
        labels = {**description.engine_labels, FORMAT_LABEL: str(FORMAT)}
        self._description = attrs.evolve(description, engine_labels=labels)
        self._network = TlsNetwork().for_node("127.0.0.3:0", None)
        self._key, self._csr = joining.new_key_and_csr()
        self._timer = trio.CancelScope()
        self._renew_at = 0.0

    async def join(self, manager: joining.ManagerConnection, token: str) -> None:
        name, addr = self._description.hostname, self._network.advertised
        request = JoinRequest(f"{name} {os.getpid()}", token, addr, self._description, self._csr)
        given = await manager.ask(request, JoinReply)
        if given.error is not None:
            raise given.error
        credentials = OneContext(self._key, given.chain, given.root, given.coming, given.as_of)
        self._network.credentials, self._signed_by = credentials, given.root
        self._managers = tuple(ManagerAddress(one.node_id, one.addr) for one in given.managers)
        description = attrs.evolve(self._description, tls=credentials.tls)
        self._agent = Agent(given.node_id, description, Rng(0).child(name))

    async def run(self) -> None:
        self._endpoint = self._network.attach(None, lambda: None, self._receive)
        connect = self._endpoint._connect

        async def connect_in_turn(*args: Any, **options: Any) -> Any:
            async with DIALS:
                return await connect(*args, **options)

        self._endpoint._connect = connect_in_turn
        async with self._endpoint.serving(lambda broken: self._step(SessionLost(broken.addr))):
            self._step(ManagersKnown(self._managers))
            while True:
                with trio.CancelScope() as self._timer:
                    self._step(Tick())
                    await trio.sleep_forever()

    def _receive(self, identity: Any, addr: str, message: Any) -> None:
        if isinstance(message, CertificateResponse) and not message.error:
            self._signed_by = message.coming or message.root
            self._use(attrs.evolve(self._endpoint.credentials, chain_pem=message.chain))
        elif identity is not None and isinstance(message, ToAgent):
            self._step(FromManager(ManagerAddress(identity.node_id, addr), message))
            self._follow_rotation()

    def _follow_rotation(self) -> None:
        agent, credentials = self._agent, self._endpoint.credentials
        trust, manager = agent.trust, agent.manager
        if agent.node is None or manager is None:
            return
        if (trust.root, trust.coming) != (credentials.root_pem, credentials.coming_pem):
            self._use(credentials.trusting(trust))
        is_outdated = self._signed_by != (trust.coming or trust.root)
        is_asked = needs_new_certificate(agent.node, Role.WORKER, is_outdated=is_outdated)
        if is_asked and time.monotonic() >= self._renew_at:
            self._renew_at = time.monotonic() + RENEW_AGAIN_S
            self._endpoint.send(manager.addr, CertificateRequest(0, self._csr), manager.node_id)

    def _use(self, credentials: Credentials) -> None:
        self._endpoint.use(credentials)
        self._step(DescriptionChanged(attrs.evolve(self._description, tls=credentials.tls)))

    def _step(self, event: Any) -> None:
        todo = [event]
        while todo:
            for effect in self._agent.step(time.monotonic(), todo.pop()):
                if isinstance(effect, ToManager):
                    manager = effect.manager
                    if not self._endpoint.send(manager.addr, effect.message, manager.node_id):
                        todo.append(SessionLost(manager.addr))
                elif isinstance(effect, Perform) and effect.operation is not Operation.WAIT:
                    is_start = effect.operation is Operation.START
                    result = Started(effect.task.id, 1) if is_start else None
                    todo.append(OperationDone(effect.task.id, effect.operation, result))
        at = self._agent.wake_at()
        self._timer.deadline = inf if at is None else trio.current_time() + at - time.monotonic()


async def start_workers(
    nursery: trio.Nursery, addr: str, token: str, descriptions: list[NodeDescription]
) -> None:
    """Join a worker for each description to the swarm at ``addr``, and run it in ``nursery``."""
    root, _ = await joining.pinned_root([addr], JoinToken.parse(token))
    workers = [LightWorker(description) for description in descriptions]
    while workers:
        with suppress(Unavailable, DeadlineExceeded):  # a retry has the same id
            async with joining.connect_to_manager(addr, joining_context(root)) as manager:
                for worker in workers[:JOINS_A_CONNECTION]:
                    await worker.join(manager, token)
                    nursery.start_soon(workers.pop(0).run)
