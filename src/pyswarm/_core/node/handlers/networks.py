"""The request handlers for networks: creation, removal, and the results of custom IPAM drivers."""

from collections.abc import Iterable

from pyswarm._base.machine import Reason
from pyswarm._core.node.base.context import Context
from pyswarm._core.node.base.plugins import IPAM
from pyswarm._core.orchestrator.address_usage import (
    DEFAULT_IPAM,
    awaits_subnets,
    contains,
    has_custom_ipam,
)
from pyswarm._core.orchestrator.owners import needs_networks
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.store import Reader, Transaction
from pyswarm._core.store.reader import free_id
from pyswarm.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
    Unimplemented,
)
from pyswarm.ipam import Subnet
from pyswarm.ipam.cidr import check_ipam_config
from pyswarm.model import IPAMConfig, IPAMOptions, Network, NetworkSpec, replace
from pyswarm.model.objects import PREDEFINED_LABEL
from pyswarm.model.requests import AssignSubnets, CreateNetwork, RemoveNetwork, SubnetsReleased
from pyswarm.model.rules.limits import check_spec
from pyswarm.model.rules.validate import validate_name

PREDEFINED = ("bridge", "host")
INGRESS = "ingress"
IDS_TRIED_MAX = 20


def create_network(tx: Transaction, request: CreateNetwork, context: Context) -> Network:
    """Create a network with its subnet. Raises an error if no address pool has space for it."""
    spec = request.spec
    validate_name("network", spec.name)
    _check_driver(tx, spec)
    _check_subnets(spec.ipam.configs)
    if PREDEFINED_LABEL in spec.labels:
        raise PermissionDenied(
            f"label {PREDEFINED_LABEL} is for internally created predefined networks "
            "and cannot be applied by users"
        )
    if tx.by_name("network", spec.name) is not None:
        raise AlreadyExists(f"network with name {spec.name} already exists")
    if spec.ingress:
        _check_ingress(tx, spec, context)
    return _create(tx, spec, context)


def create_predefined(tx: Transaction, context: Context) -> None:
    """Create the networks that every swarm has: ``ingress``, and the node-local ``bridge`` and
    ``host``."""
    if tx.by_name("network", INGRESS) is None:
        _create(tx, NetworkSpec(name=INGRESS, ingress=True), context)
    for name in PREDEFINED:
        if tx.by_name("network", name) is None:
            spec = NetworkSpec(name=name, driver=name, labels={PREDEFINED_LABEL: "true"})
            _create(tx, spec, context)


def _create(tx: Transaction, spec: NetworkSpec, context: Context) -> Network:
    network = Network(id=free_id(tx, "network", context.rng), spec=spec)
    network = context.leases.allocate(tx, network)
    for _ in range(IDS_TRIED_MAX):
        if not context.leases.shares_loopbacks(network):
            break
        network = replace(network, id=free_id(tx, "network", context.rng))
    return tx.create(network, Reason("create-network", (spec.name,)))


def assign_subnets(tx: Transaction, request: AssignSubnets, context: Context) -> Network:
    """Give a network the subnets that its IPAM driver has leased, or record the driver's error."""
    network: Network = tx.need("network", request.network_id)
    if not awaits_subnets(network):
        return network
    if request.error:
        failed = replace(network, ipam_error=request.error)
        return tx.update(failed, because("subnets-refused", request.error))
    check_spec(replace(network.spec, ipam=IPAMOptions(configs=request.configs)))
    _check_subnets(request.configs)
    allocated = context.leases.allocate(tx, replace(network, ipam_error=""), request.configs)
    return tx.update(allocated, because("network-allocated"))


def subnets_released(tx: Transaction, request: SubnetsReleased, context: Context) -> None:
    """Forget a removed network whose IPAM driver has released its subnets."""
    remaining = tuple(
        [release for release in tx.swarm.subnet_releases if release[0] != request.network_id]
    )
    tx.update(replace(tx.swarm, subnet_releases=remaining), because("subnets-released"))


def _ipam_drivers(view: Reader) -> list[str]:
    """Return the names of the IPAM drivers that a network may use."""
    custom = [name.removeprefix(IPAM) for name in view.swarm.plugins if name.startswith(IPAM)]
    return [DEFAULT_IPAM, *custom]


def _check_driver(view: Reader, spec: NetworkSpec) -> None:
    if not has_custom_ipam(spec):
        return
    if spec.ipam.driver not in _ipam_drivers(view):
        raise InvalidArgument(
            f"error during lookup of plugin {spec.ipam.driver}: there is no such IPAM driver",
            hint=f"leave the driver out, or use one of: {', '.join(_ipam_drivers(view))}",
        )
    if Network("", spec).is_node_local:
        raise InvalidArgument(
            f"network {spec.name} gets its addresses from each node, not from an IPAM driver",
            hint="leave the IPAM driver out, or use an overlay network",
        )


def _check_subnets(configs: Iterable[IPAMConfig]) -> None:
    """Check that subnets, ranges and addresses fit together."""
    for config in configs:
        if config.subnet:
            check_ipam_config(config.subnet, config.gateway or None, config.range or None)
            subnet = Subnet(config.subnet)
            for name, address in config.reserved.items():
                if address and not contains(subnet, address):
                    raise InvalidArgument(
                        f"ipam configuration: subnet {config.subnet} does not contain the "
                        f"auxiliary address {name}={address}"
                    )
        elif config.gateway or config.range:
            raise InvalidArgument("ipam configuration: a gateway or range needs its subnet")
        elif config.reserved:
            raise InvalidArgument("ipam configuration: an auxiliary address needs its subnet")


def _check_ingress(tx: Transaction, spec: NetworkSpec, context: Context) -> None:
    if spec.driver != "overlay":
        raise Unimplemented("only overlay driver is currently supported for ingress network")
    if spec.attachable:
        raise InvalidArgument("ingress network cannot be attachable")
    if existing := context.leases.ingress(tx):
        raise AlreadyExists(f"ingress network ({existing}) is already present")


def remove_network(tx: Transaction, request: RemoveNetwork, context: Context) -> None:
    """Delete a network. Raises ``FailedPrecondition`` while a service or a live task uses it."""
    network: Network = tx.need("network", request.id)
    if PREDEFINED_LABEL in network.spec.labels:
        raise FailedPrecondition(
            f"network {network.spec.name} ({network.id}) is a swarm predefined network "
            "and cannot be removed"
        )
    _check_unused(tx, network)
    tx.delete("network", network.id, Reason("remove-network", (network.spec.name,)))
    driver = network.spec.ipam.driver
    if has_custom_ipam(network.spec) and driver in _ipam_drivers(tx):
        releases = (*tx.swarm.subnet_releases, (network.id, driver))
        tx.update(replace(tx.swarm, subnet_releases=releases), because("subnets-due", driver))


def _check_unused(reader: Reader, network: Network) -> None:
    if network.spec.ingress:
        for service in reader.services_using("ingress", ""):
            raise FailedPrecondition(
                f"ingress network cannot be removed because service {service.id} depends on it"
            )
    for service in reader.services_using("network", network.id):
        raise FailedPrecondition(f"network {network.id} is in use by service {service.id}")
    for task in reader.tasks_using_network(network.id):
        if needs_networks(reader, task):
            raise FailedPrecondition(f"network {network.id} is in use by task {task.id}")
