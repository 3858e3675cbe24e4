"""The networks of a node's tasks: in the kernel if the node runs as root, else in a user
namespace."""

import os
import socket
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from ipaddress import ip_address, ip_network

import trio

from pyswarm._core.agent import Agent, NetworksChanged
from pyswarm._core.agent.abilities import EntersUserNamespaces
from pyswarm._core.agent.executor import Attachment
from pyswarm._core.network import NetworksView
from pyswarm._io.dataplane import overlay
from pyswarm._io.dataplane.overlay import filters
from pyswarm._io.dataplane.overlay.task_networks import HOST_NETWORK, KNOWN_WITHIN_S, Observe
from pyswarm._io.dataplane.rootless.userns import HIDDEN_PORT, UserNamespace, hiding_script, missing
from pyswarm._io.dataplane.task_names import NAMESPACE_DNS_ADDRESS, open_dns_sockets
from pyswarm._io.host.capabilities import can_make_namespaces
from pyswarm.errors import TaskFailed, TemporaryFailure
from pyswarm.model import PublishMode, Task
from pyswarm.model.objects import NetworkAttachment

ROUTER_ZONE = "%router"  # appended to an address of the router namespace (see ``userns``)


def host_network_reason(executor: object) -> str:
    """Return why the tasks of this executor share their host's network, or "" if they do not."""
    reason = overlay.no_kernel_overlay_reason(executor)
    if not reason or can_make_namespaces() or os.environ.get(HOST_NETWORK):
        return reason
    can_enter = isinstance(executor, EntersUserNamespaces) and executor.enters_user_namespaces
    return missing() if can_enter else reason


def _open_hidden_resolver() -> Sequence[socket.socket]:
    """Open DNS sockets at a free port, and redirect port 53 to it. Runs in a task's namespace."""
    sockets = open_dns_sockets(NAMESPACE_DNS_ADDRESS, 0)
    with ExitStack() as on_failure:
        for sock in sockets:
            on_failure.enter_context(sock)
        if sockets:
            filters.apply(hiding_script(sockets[0].getsockname()[1]))
        on_failure.pop_all()
    return sockets


class NodeNetworks(overlay.TaskNetworks):
    """The networks of one node's tasks, with or without root."""

    is_on: bool

    def __init__(self, agent: Agent, view: NetworksView, observe: Observe) -> None:
        super().__init__(agent, view, observe)
        self.space: UserNamespace | None = None
        """The user namespace with the tasks' networks, if the node does not run as root."""
        self._forwards_host_ports = False
        """Whether this node forwards ports of mode ``host`` to tasks; container engines do that
        themselves."""
        self._plugged: dict[str, tuple[int, str]] = {}
        self._subnets: dict[str, str] = {}  # by network

    @asynccontextmanager
    async def running(self, executor: object) -> AsyncIterator[None]:
        """Provide networks for the tasks of ``executor`` for the duration of the block."""
        self._forwards_host_ports = isinstance(executor, EntersUserNamespaces)
        # A user namespace is the fallback for a node that cannot use the kernel's overlay networks.
        if overlay.has_overlay_networking(executor) or host_network_reason(executor):
            async with super().running(executor):
                yield
            return
        self.is_on, self.space = True, UserNamespace(getattr(executor, "python", None))
        try:
            yield
        finally:
            self.is_on = False
            with trio.CancelScope(shield=True):
                await self._thread.run(self.space.close)
            while self._plugged:
                os.close(self._plugged.popitem()[1][0])
            self._thread.stop()

    def learn(self, said: NetworksChanged) -> None:
        super().learn(said)
        if self.space is not None:
            self._notify_waiters()

    def has(self, task_id: str) -> bool:
        return task_id in self._plugged or super().has(task_id)

    async def is_for(self, task: Task) -> bool:
        ports = task.endpoint.ports if task.endpoint is not None else ()
        has_host_port = any(port.publish_mode is PublishMode.HOST for port in ports)
        if self.is_on and self._forwards_host_ports and has_host_port:
            return True  # the node forwards these ports to the task's namespace
        return await super().is_for(task)

    async def attach(self, task: Task, namespace: int | None = None) -> Attachment:
        space = self.space
        if space is None:
            return await super().attach(task, namespace)
        with trio.move_on_after(KNOWN_WITHIN_S) as scope:
            while any(self._is_unknown_network(network) for network in task.networks):
                await self._applied.wait()
        if scope.cancelled_caught:
            raise TemporaryFailure("a network of the task is not known on this node yet")
        async with self._attaching:
            if not self.is_on:
                raise TaskFailed("the node has stopped")
            if task.id not in self._plugged:
                try:
                    await self._thread.run(space.open)
                except OSError as error:
                    self.is_on = False  # the next task shares the host's network
                    hint = "tasks share the network of their host from now on"
                    self._observe("networks.failed", "warning", {"error": str(error), "hint": hint})
                    raise TaskFailed(str(error)) from error
                try:
                    self._plugged[task.id] = await self._thread.run(
                        self._plug_in, space, task, namespace
                    )
                except OSError as error:
                    raise TaskFailed(f"cannot join the task's networks: {error}") from error
        descriptor, address = self._plugged[task.id]
        return Attachment(descriptor, address + ROUTER_ZONE, space.owner)

    async def open_resolver(self, task: Task) -> Sequence[socket.socket]:
        """Open the sockets of an attached task's DNS server. The task sends questions to port 53,
        but may be a DNS server itself, so they are redirected to another port."""
        if task.id in self._plugged and self.space is not None:
            make = partial(self.space.open_socket, namespace=self._plugged[task.id][0])
            return await self._thread.run(
                open_dns_sockets, NAMESPACE_DNS_ADDRESS, HIDDEN_PORT, make
            )
        return await self.run_within(task.id, _open_hidden_resolver)

    async def open_inside(self, task: Task, address: str, kind: int) -> socket.socket:
        """Open a socket in a task's namespace, to reach an address on one of its networks. Raises
        ``OSError`` for any other address, and if the task has ended."""
        views = [self.view.networks.get(network.network_id) for network in task.networks]
        subnets = [ip_network(ipam.subnet) for view in views if view for ipam in view.network.ipam]
        if ":" in address or not any(ip_address(address) in subnet for subnet in subnets):
            raise OSError(f"{address} is on none of the task's networks")
        if task.id in self._plugged and self.space is not None:
            return await self._thread.run(self.space.open_socket, kind, self._plugged[task.id][0])
        for sock in await self.run_within(task.id, lambda: [socket.socket(socket.AF_INET, kind)]):
            return sock
        raise OSError("the task has ended")

    async def detach(self, task_id: str) -> None:
        if self.space is None:
            await super().detach(task_id)
        elif (plugged := self._plugged.pop(task_id, None)) is not None:
            await self._thread.run(self.space.unplug, *plugged)

    def open_socket(self, kind: int) -> socket.socket:
        """Open a socket in the router namespace, from any thread. Raises ``OSError``."""
        if self.space is None:
            raise OSError("this node's tasks have no router namespace")
        return self.space.open_socket(kind)

    # -- helpers

    def _is_unknown_network(self, attachment: NetworkAttachment) -> bool:
        id = attachment.network_id
        return (
            bool(attachment.addresses) and id not in self.view.networks and not self._is_ingress(id)
        )

    def _plug_in(self, space: UserNamespace, task: Task, namespace: int | None) -> tuple[int, str]:
        """Make a task's interface, and its namespace unless it has one. Runs in the thread. IPv4
        only, as between nodes."""
        for id in [id for id in self._subnets if id not in self.view.networks]:
            space.forget(self._subnets.pop(id))
        networks: list[tuple[str, str]] = []
        has_default_route = not task.networks
        for network in task.networks:
            view = self.view.networks.get(network.network_id)
            has_default_route = has_default_route or view is None or not view.network.spec.internal
            subnets = [ip_network(ipam.subnet) for ipam in view.network.ipam] if view else []
            for text in network.addresses:
                address = ip_address(text.partition("/")[0])
                containing = [str(subnet) for subnet in subnets if address in subnet]
                if containing and address.version == 4:
                    networks.append((str(address), containing[0]))
                    self._subnets[network.network_id] = containing[0]
        return space.plug(networks, has_default_route=has_default_route, existing=namespace)
