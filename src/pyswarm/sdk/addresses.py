"""Implements ``cluster.address``, which returns the host and port at which a task serves."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pyswarm.errors import FailedPrecondition, Unavailable
from pyswarm.ioutil.addresses import split
from pyswarm.model import PublishMode, Replicated, Task, TaskState
from pyswarm.sdk import core
from pyswarm.sdk.backends.protocols import StoreBackend, has_node

if TYPE_CHECKING:
    from pyswarm.store import Store


LOOPBACK = "127.0.0.1"


async def address(
    backend: StoreBackend, reference: object, port: int, protocol: str
) -> tuple[str, int]:
    """Return the host and port at which a task serves its target ``port``."""
    task: Task = await backend.find("task", str(getattr(reference, "id", reference)))
    if task.state is not TaskState.RUNNING:
        raise Unavailable(
            f"task {task.name} has no address, because its state is {task.state}",
            hint="use a task of `await service.wait_converged()`",
        )
    node_backend = backend if has_node(backend) else None
    has_network = node_backend is None or node_backend.mesh.has_tunnels
    local_node = node_backend if task.node_id == backend.node_id else None
    published_port = _direct_port(backend.store, task, port, protocol)
    is_host_port = any(port.published_port == published_port for port in task.port_status)
    node = backend.store.node(task.node_id)
    if published_port and has_network and node is not None:
        return split(node.addr).host, published_port
    if published_port and local_node is not None and local_node.mesh.is_on and not is_host_port:
        return LOOPBACK, published_port
    if local_node is not None and isinstance(executor := local_node.executor, core.ReachesTasks):
        if reached := await executor.reach(task.id, port, protocol):
            return reached
        raise Unavailable(
            f"task {task.name} does not listen on port {port}/{protocol}",
            hint=f'with ready="tcp:{port}", wait_converged() waits until it does',
        )
    if published_port:
        return LOOPBACK, published_port  # nodes without a network share one process
    raise FailedPrecondition(
        f"no published port leads to port {port}/{protocol} of task {task.name} alone",
        hint=f'publish it in host mode: ports=["{port}/{protocol}@host"]',
    )


def _direct_port(store: Store, task: Task, port: int, protocol: str) -> int:
    """Return a port of the task's node that leads to this task and no other; 0 if there is none."""
    service = store.service(task.service_id)
    is_only_replica = service is not None and service.spec.mode == Replicated(1)
    for config in (*task.port_status, *(task.endpoint.ports if task.endpoint else ())):
        is_wanted = config.target_port == port and str(config.protocol) == protocol
        if (
            is_wanted
            and config.published_port
            and (is_only_replica or config.publish_mode is PublishMode.HOST)
        ):
            return config.published_port
    return 0
