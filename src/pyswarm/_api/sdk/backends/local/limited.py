"""Runs the parts of a node that serve callers with limited rights.

Most nodes never have such a caller, so the control server is loaded only when the first one comes.
"""

from __future__ import annotations

from contextlib import closing
from functools import cache
from typing import TYPE_CHECKING

import trio

from pyswarm._api.sdk.backends.local.member import Member
from pyswarm._api.sdk.backends.local.task_credentials import TaskCredentials
from pyswarm._runtime.relay import Relay
from pyswarm._runtime.tls import TlsEndpoint

if TYPE_CHECKING:
    from pyswarm._api.sdk.backends.local.clients import ClientServer


@trio.lowlevel.enable_ki_protection
async def serve_limited_callers(member: Member, is_replica: bool) -> None:
    """Serve tasks and credentials until the node has halted, since its tasks may use their grants
    while it stops them. A replica of ``Cluster.form`` serves its port itself."""
    node = member.node

    @cache
    def server() -> ClientServer:
        from pyswarm._api.sdk.backends.local.clients import ClientServer

        server = ClientServer(member)
        server.run_in(nursery)
        return server

    async def accept_tasks() -> None:
        while True:
            stream = await relay.accept()
            nursery.start_soon(server().serve_task, stream)

    with trio.CancelScope(shield=True):
        async with trio.open_nursery() as nursery:
            with (
                closing(Relay(node, nursery)) as relay,
                closing(TaskCredentials(node, relay, nursery)) as node.bridge._credentials,
            ):
                if isinstance(node.endpoint, TlsEndpoint) and not is_replica:
                    node.endpoint.on_client = lambda connection: server().accept(connection)
                nursery.start_soon(accept_tasks)
                await node.ended.wait()
            nursery.cancel_scope.cancel()
