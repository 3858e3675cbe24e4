"""Implements ``cluster.address``, which returns the host and port at which a task serves."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import StoreBackend, has_node
from pyswarm._io.net.addresses import split
from pyswarm.errors import FailedPrecondition, Unavailable
from pyswarm.model import PortConfig, PublishMode, Replicated, Task, TaskState
from pyswarm.model.session import is_loopback
from pyswarm.model.settings.host_ports import published_for
from pyswarm.model.settings.node_addresses import publish_addr_of

if TYPE_CHECKING:
    from pyswarm._core.store import Store


LOOPBACK = "127.0.0.1"


async def address(
    backend: StoreBackend, reference: object, port: int, protocol: str
) -> tuple[str, int]:
    """Return the host and port at which a task serves its target ``port``: a port in host mode,
    else the published port of a sole replica, else the address where a local task listens."""
    task: Task = await backend.find("task", str(getattr(reference, "id", reference)))
    if task.state is not TaskState.RUNNING:
        raise Unavailable(
            f"task {task.name} has no address, because its state is {task.state}",
            hint="use a task of `await service.wait_converged()`",
        )
    node_backend = backend if has_node(backend) else None
    has_network = node_backend is None or node_backend.mesh.has_tunnels
    local_node = node_backend if task.node_id == backend.node_id else None
    node = backend.store.node(task.node_id)
    host = split(node.addr).host if has_network and node is not None else ""
    publish_addr = publish_addr_of(node.description) if node is not None else ""
    direct = _direct_port(backend.store, task, port, protocol, publish_addr or host)
    if is_loopback(publish_addr) and local_node is None and not is_loopback(host):
        raise FailedPrecondition(
            f"the node of task {task.name} opens published ports only at {publish_addr}",
            hint="give that node a publish_addr that other hosts can reach",
        )
    if direct is not None and host:
        return publish_addr or host, direct.published_port
    if local_node is not None and isinstance(executor := local_node.executor, core.ReachesTasks):
        reached = await executor.reach(task.id, port, protocol)
        if direct is not None and local_node.mesh.forwards(task, direct, reached):
            return publish_addr or LOOPBACK, direct.published_port
        if reached is None:
            raise Unavailable(
                f"task {task.name} does not listen on port {port}/{protocol}",
                hint=f'with ready="tcp:{port}", wait_converged() waits until it does',
            )
        if not reached[0].endswith(core.ROUTER_ZONE):
            return reached
        return await local_node.mesh.forward_locally(task, port, protocol)
    if direct is not None:
        return LOOPBACK, direct.published_port  # nodes without a network share one process
    raise FailedPrecondition(
        f"no published port leads to port {port}/{protocol} of task {task.name} alone",
        hint=f'publish it in host mode: ports=["{port}/{protocol}@host"]',
    )


def _direct_port(
    store: Store, task: Task, port: int, protocol: str, host: str
) -> PortConfig | None:
    """Return a port of the task's node that leads to this task and no other."""
    service = store.service(task.service_id)
    is_only_replica = service is not None and service.spec.mode == Replicated(1)
    ports = [one for one in task.endpoint.ports if not one.is_loopback] if task.endpoint else ()
    config = published_for(task.port_status, ports, port, protocol, host)
    is_on_host = config is not None and config.publish_mode is PublishMode.HOST
    return config if is_only_replica or is_on_host else None
