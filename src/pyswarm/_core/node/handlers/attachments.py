"""The handler of the request that attaches a stand-alone container to networks.

As in SwarmKit, each attachment is a task without a service, which is bound to the container's node.
Like any other task, it gets an address, DNS names and a load balancer on its node, and its network
cannot be removed while it exists.
"""

import re
from collections.abc import Iterator
from ipaddress import ip_address, ip_network

from pyswarm._base.machine import Reason
from pyswarm._core.node.base.context import Context
from pyswarm._core.node.handlers.lookup import find
from pyswarm._core.store import Reader, Transaction
from pyswarm._core.store.reader import free_id
from pyswarm.errors import AlreadyExists, FailedPrecondition, InvalidArgument, PermissionDenied
from pyswarm.model import Availability, Network, Node, Task, TaskSpec, TaskState, replace
from pyswarm.model.requests import SetAttachments
from pyswarm.model.specs import NetworkAttachmentConfig

ALIAS = re.compile(r"[^\s#]{1,253}")  # aliases become words of hosts files


def set_attachments(tx: Transaction, request: SetAttachments, context: Context) -> None:
    """Create, update and delete the container's tasks, so that it has one task on each network."""
    node: Node = tx.need("node", request.node_id)
    runtime = request.spec.attachment
    if runtime is None or not runtime.container_id:
        raise InvalidArgument("an attachment needs the id of its container")
    configs = (_resolve_config(tx, config) for config in request.spec.networks)
    wanted = {config.target: config for config in configs}
    for task in tx.tasks_of_node(node.id):
        if task.spec.attachment != runtime:
            continue
        [existing] = task.spec.networks
        config = wanted.get(existing.target)
        if (
            config is None
            or config.addresses != existing.addresses
            or task.state > TaskState.RUNNING
        ):
            tx.delete("task", task.id, Reason("remove-task"))
        elif wanted.pop(existing.target) != existing:  # the container was renamed
            networks = tuple(
                [replace(attachment, aliases=config.aliases) for attachment in task.networks]
            )
            spec = replace(task.spec, networks=(config,))
            tx.update(replace(task, spec=spec, networks=networks), Reason("attach-container"))
    for config in wanted.values():
        _create(tx, node, TaskSpec(attachment=runtime, networks=(config,)), context)


def _resolve_config(view: Reader, config: NetworkAttachmentConfig) -> NetworkAttachmentConfig:
    """Return ``config`` with the id of its network. Raises an error if the network or an alias is
    not valid for a container."""
    network: Network = find(view, "network", config.target, prefix_min=1)  # as in Docker
    if not network.spec.attachable:
        raise PermissionDenied(f"network {config.target} not manually attachable")
    if network.is_node_local:
        raise InvalidArgument(f"network {config.target} is local to each node, not an overlay")
    for alias in config.aliases:
        if not ALIAS.fullmatch(alias):
            raise InvalidArgument(f"invalid alias {alias!r}: expected a host name")
    return replace(config, target=network.id)


def _create(tx: Transaction, node: Node, spec: TaskSpec, context: Context) -> None:
    if node.spec.availability is not Availability.ACTIVE:
        raise FailedPrecondition(
            f"the availability of node {node.hostname} is {node.spec.availability}",
            hint="only active nodes can attach containers to the swarm's networks",
        )
    [config] = spec.networks
    for address in config.addresses:
        _check_address(tx, tx.need("network", config.target), address)
    task = Task(
        id=free_id(tx, "task", context.rng),
        service_id="",
        spec=spec,
        node_id=node.id,
        message="created",
        status_at=tx.now,
    )
    tx.create(task, Reason("attach-container"))


def _check_address(view: Reader, network: Network, text: str) -> None:
    """Reject a fixed address for which the allocator would wait forever."""
    try:
        address = ip_address(text)
    except ValueError:
        raise InvalidArgument(f"invalid address {text!r}: expected an IP address") from None
    if not any(address in ip_network(config.subnet) for config in network.ipam):
        subnets = ", ".join(config.subnet for config in network.ipam)
        raise InvalidArgument(
            f"address {text} is not in a subnet of network {network.spec.name} ({subnets})"
        )
    if any(used.partition("/")[0] == str(address) for used in _used_addresses(view, network)):
        raise AlreadyExists(f"address {text} is already in use on network {network.spec.name}")


def _used_addresses(view: Reader, network: Network) -> Iterator[str]:
    yield from (config.gateway for config in network.ipam)
    for service in view.services_using("network", network.id):
        vips = service.endpoint.virtual_ips if service.endpoint is not None else ()
        yield from (vip.address for vip in vips if vip.network_id == network.id)
    tasks = [
        task for task in view.tasks_using_network(network.id) if task.state <= TaskState.RUNNING
    ]
    for attachments in (*(task.networks for task in tasks), *(n.attachments for n in view.nodes())):
        for attachment in attachments:
            if attachment.network_id == network.id:
                yield from attachment.addresses
