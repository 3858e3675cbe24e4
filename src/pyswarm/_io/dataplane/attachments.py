"""The network attachments of the stand-alone containers on this node.

An attachment is a task that runs nothing, so no executor sees it. It counts as running from the
moment that it is assigned to the node until the leader deletes it. Whoever manages the container
then passes its network namespace to :meth:`NetworkAttachments.connect`.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import attrs
import trio

from pyswarm._core.agent import Operation, Perform, Started, TaskFailed
from pyswarm._core.network import DnsClient
from pyswarm._io.dataplane.overlay import TaskNetworks
from pyswarm._io.dataplane.task_names import TaskNames
from pyswarm._io.host import fork
from pyswarm.model import Task

ENGINE_NETWORK = "engine"  # stands for a container's other networks, which are not internal


@attrs.define(eq=False)
class _Resolver:
    """The DNS server in one container's namespace."""

    namespace: int
    settings: tuple[DnsClient, str]
    serving: trio.CancelScope

    def is_in(self, namespace: int) -> bool:
        """Return whether this is still the container's namespace, which a restart replaces."""
        return os.path.sameopenfile(self.namespace, namespace)


class NetworkAttachments:
    """The attachments of one node, by container."""

    def __init__(self, networks: TaskNetworks, names: TaskNames) -> None:
        self._networks = networks
        self._names = names
        self._tasks: dict[str, dict[str, Task]] = {}
        self._resolvers: dict[str, _Resolver] = {}
        self._lock = trio.Lock()
        self._changed = trio.lowlevel.ParkingLot()

    def containers(self) -> Sequence[str]:
        """Return the ids of the containers that have attachments."""
        return tuple(self._tasks)

    def of(self, container_id: str) -> Sequence[Task]:
        """Return the attachments of a container, one for each network."""
        return tuple(self._tasks.get(container_id, {}).values())

    async def wait_changed(self) -> None:
        """Wait until an attachment is added or removed."""
        await self._changed.park()

    async def perform(self, effect: Perform) -> Started | None:
        """Carry out an operation of the agent on an attachment."""
        task = effect.task
        assert task.spec.attachment is not None
        container_id = task.spec.attachment.container_id
        match effect.operation:
            case Operation.START:
                return Started(container_id)
            case Operation.WAIT:
                self._tasks.setdefault(container_id, {})[task.id] = task
                self._changed.unpark_all()
                await trio.sleep_forever()
            case Operation.SHUTDOWN | Operation.TERMINATE | Operation.REMOVE:
                async with self._lock:
                    await self._networks.detach(task.id)
                    tasks = self._tasks.get(container_id, {})
                    if tasks.keys() <= {task.id}:
                        await self._stop_resolver(container_id)
                        self._tasks.pop(container_id, None)
                    tasks.pop(task.id, None)
                    self._changed.unpark_all()
        return None

    async def connect(
        self, container_id: str, namespace: int, resolv_conf: str, *, has_other_networks: bool
    ) -> None:
        """Give the namespace (a descriptor) an interface for each attachment of the container, and
        answer its DNS queries about these networks. Raises :class:`TaskFailed`."""
        for task in self.of(container_id):
            await self._networks.wait_known(task)  # outside the lock, because it may take long
        async with self._lock:
            tasks = self.of(container_id)
            for task in tasks:
                await self._networks.attach(task, namespace)
            ids = [network.network_id for task in tasks for network in task.networks]
            client = DnsClient((*ids, ENGINE_NETWORK) if has_other_networks else tuple(ids))
            if tasks:
                await self._start_resolver(container_id, namespace, client, resolv_conf)

    async def disconnect(self, container_id: str) -> None:
        """Remove the interfaces of a container at once, without waiting for the leader."""
        async with self._lock:
            await self._stop_resolver(container_id)
            for task in self.of(container_id):
                await self._networks.detach(task.id)

    async def _start_resolver(
        self, container_id: str, namespace: int, client: DnsClient, resolv_conf: str
    ) -> None:
        from pyswarm._io.dataplane.dns.redirect import redirect  # this package is slow to import

        previous = self._resolvers.get(container_id)
        if (
            previous is not None
            and previous.is_in(namespace)
            and previous.settings == (client, resolv_conf)
        ):
            return
        descriptor = fork.close_on_fork(os.dup(namespace))
        try:
            with trio.CancelScope(shield=True):
                run = partial(self._networks.run_in_namespace, descriptor)
                sockets, forwarder = await redirect(resolv_conf, run)
        except OSError as error:
            fork.close(descriptor)
            raise TaskFailed(f"cannot serve DNS to the container: {error}") from error
        serving = self._names.serve_client(client, sockets, forwarder)
        self._resolvers[container_id] = _Resolver(descriptor, (client, resolv_conf), serving)
        if previous is not None:
            previous.serving.cancel()
            await self._networks.close_namespace(previous.namespace)

    async def _stop_resolver(self, container_id: str) -> None:
        if (resolver := self._resolvers.pop(container_id, None)) is not None:
            from pyswarm._io.dataplane.dns.redirect import restore

            with trio.CancelScope(shield=True), suppress(OSError):
                resolver.serving.cancel()
                try:
                    await self._networks.run_in_namespace(resolver.namespace, restore)
                finally:
                    await self._networks.close_namespace(resolver.namespace)
