"""The inspection of a network on this node: its tasks here, its peers and its services.

Docker's engine knows these from the data plane. Here they are derived from the store, for networks
that a task or the load balancer of this node is attached to. For other networks, managers answer as
in the list. A worker only knows its own networks and tasks, so it shows no peers.
"""

from collections.abc import Iterable
from typing import Any

from pyswarm._core.docker_api.container_view import endpoint_id, mac_address
from pyswarm._core.docker_api.convert import show_network
from pyswarm._core.docker_api.convert.parts import host_of
from pyswarm._core.docker_api.local import container_id
from pyswarm._core.docker_api.messages import ApiVersion
from pyswarm._core.docker_api.operations import LiveState
from pyswarm._core.store import Reader
from pyswarm.model import Network, NetworkSpec, Node, Service, Task, TaskState
from pyswarm.model.rules.validate import is_ip_address

PEER_DIGITS = 12
LB_INDEX = 256  # the first firewall mark that Docker's load balancer gives a service on a node


def show_network_on_manager(
    network: Network, reader: Reader, live: LiveState, version: ApiVersion, verbose: bool
) -> dict[str, Any]:
    """Return a network in Engine JSON, with this manager's tasks, the peers and the services."""
    node = reader.node(live.node_id)
    if node is None or not is_attached(network, node):
        return show_network(network, version)
    document = show_network_on_worker(network, node, reader.tasks_of_node(node.id), version)
    document["Peers"] = [
        {"Name": endpoint_id(node.id)[:PEER_DIGITS], "IP": _ip_of(node)}
        for node in reader.nodes()
        if is_attached(network, node)
    ]
    if verbose:
        document["Services"] = _services(network, reader)
    return document


def show_network_on_worker(
    network: Network, node: Node, tasks: Iterable[Task], version: ApiVersion
) -> dict[str, Any]:
    """Return a network in Engine JSON, with this worker's own ``tasks``."""
    row = show_attached_network_row(network, version)
    return {**row, "Containers": _containers(network, node, tasks)}


def show_attached_network_row(network: Network, version: ApiVersion) -> dict[str, Any]:
    """Return a row in the list of the networks that this node is attached to. Rows do not include
    tasks."""
    labels = dict(network.spec.labels)
    return {**show_network(network, version), "Containers": {}, "Labels": labels}


def is_attached(network: Network, node: Node | None) -> bool:
    """Whether the node has an address on the network, for its tasks or for published ports."""
    return node is not None and bool(_address(node.attachments, network.id))


def _address(attachments: Any, network_id: str) -> str:
    """Return the address (CIDR) in the attachments for this network; "" if there is none."""
    for attachment in attachments:
        if attachment.network_id == network_id and attachment.addresses:
            return str(attachment.addresses[0])
    return ""


def _ip_of(node: Node) -> str:
    """Return a node's IP address, or "" if it has only a name, which clients cannot decode."""
    host = host_of(node.addr)
    return host if is_ip_address(host) else ""


def _endpoint(name: str, owner: str, network_id: str, address: str) -> dict[str, Any]:
    mac = mac_address(address)
    return {
        "Name": name,
        "EndpointID": endpoint_id(owner, network_id),
        "MacAddress": mac,
        "IPv4Address": address if mac else "",
        "IPv6Address": "" if mac else address,
    }


def _running_tasks(network: Network, tasks: Iterable[Task]) -> list[tuple[Task, str]]:
    running = []
    for task in tasks:
        address = _address(task.networks, network.id)
        if task.state is TaskState.RUNNING and address:
            running.append((task, address))
    return running


def load_balancer_names(spec: NetworkSpec) -> tuple[str, str]:
    """Return the name and the id under which a network lists the node's load balancer."""
    if spec.ingress:
        return "ingress-endpoint", "ingress-sbox"
    return f"{spec.name}-endpoint", f"lb-{spec.name}"


def _containers(network: Network, node: Node, tasks: Iterable[Task]) -> dict[str, Any]:
    """Return this node's tasks on the network, and its load balancer."""
    containers = {
        container_id(task.id, task.container_id): _endpoint(task.name, task.id, network.id, address)
        for task, address in _running_tasks(network, tasks)
    }
    name, owner = load_balancer_names(network.spec)
    address = _address(node.attachments, network.id)
    containers[owner] = _endpoint(name, node.id, network.id, address)
    return dict(sorted(containers.items()))


def _services(network: Network, reader: Reader) -> dict[str, Any]:
    """Return the services with tasks on the network, by name."""
    services: dict[str, Any] = {}
    tasks = _running_tasks(network, reader.tasks_using_network(network.id))
    for service in reader.services():
        service_tasks = [
            (task, address) for task, address in tasks if task.service_id == service.id
        ]
        if service_tasks:
            services[service.spec.name] = _service(
                service, service_tasks, network, reader, len(services)
            )
    return dict(sorted(services.items()))


def _service(
    service: Service, tasks: list[tuple[Task, str]], network: Network, reader: Reader, number: int
) -> dict[str, Any]:
    endpoint = service.endpoint
    vips = endpoint.virtual_ips if endpoint is not None else ()
    vip = next((vip.address for vip in vips if vip.network_id == network.id), "")
    ports = endpoint.ports if endpoint is not None and network.spec.ingress else ()
    return {
        "VIP": vip.partition("/")[0],
        "Ports": [f"Target: {port.target_port}, Publish: {port.published_port}" for port in ports],
        "LocalLBIndex": LB_INDEX + number,
        "Tasks": [
            {
                "Name": task.name,
                "EndpointID": endpoint_id(task.id, network.id),
                "EndpointIP": address.partition("/")[0],
                "Info": {"Host IP": _node_host(reader, task.node_id)},
            }
            for task, address in tasks
        ],
    }


def _node_host(reader: Reader, node_id: str) -> str:
    node = reader.node(node_id)
    return host_of(node.addr) if node is not None else ""
