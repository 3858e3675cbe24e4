"""Finds the faults in a node's addresses, and in its connections to other nodes.

The routing mesh and the overlay networks probe their own paths. This module adds an address that
the host has lost, a network that hides real hosts, and the broken or slow links that leave a quorum
intact.
"""

import math
from collections.abc import Iterator
from ipaddress import ip_interface, ip_network

from pyswarm._core.node.manager import Manager
from pyswarm._core.node.members.laggards import Laggards
from pyswarm._io.net.addresses import host_addresses, is_local_address, split
from pyswarm._io.net.interfaces import interfaces
from pyswarm._runtime.location import MOVED_HINT
from pyswarm._runtime.node import RunningNode
from pyswarm._runtime.tls.endpoint import TlsEndpoint
from pyswarm.model import NodeState
from pyswarm.model.settings.faults import LINK, NODE_BEHIND, SUBNET_OVERLAP
from pyswarm.model.settings.node_addresses import publish_addr_of
from pyswarm.model.settings.replicas import replica_policy

CHECK_EVERY_S = 5.0
LIST_EVERY_S = 30.0  # listing the interfaces takes milliseconds on a host with many containers

OUTDATED_S = 10.0
"""After this time without a session, a silent peer may have stopped without this node's knowledge.
It is longer than an election, so that a report does not end with each new session."""

REDIRECTED_S = 18.0
"""A node without a session asks each manager at least this often, with the default heartbeats."""


class NetworkCheck:
    """The check of one node. Call :meth:`faults` regularly, in the node's loop."""

    def __init__(self, node: RunningNode) -> None:
        self._node = node
        self._checked_at = self._had_session_at = self._listed_at = -math.inf
        self._host_addresses: list[str] = []
        self._faults: list[tuple[str, str]] = []
        self._subnets: object = None  # all that the overlaps were computed from
        self._laggards = Laggards()
        self._overlaps: list[str] = []
        # An address that the host lacks from the start belongs to a NAT.
        self._own_hosts = list(filter(is_local_address, self._addresses()))

    def faults(self, now: float) -> Iterator[tuple[str, str]]:
        """Yield the code and the message of each fault."""
        node = self._node
        if now - self._checked_at >= CHECK_EVERY_S:
            self._checked_at = now
            self._faults = list(self._lost_addresses())
            self._faults += [(SUBNET_OVERLAP, problem) for problem in self._hidden_hosts(now)]
            if (manager := node.machine.manager) is not None and node.halted is None:
                links = (*self._unreached_voters(manager), *self._cut_off_nodes(manager))
                self._faults += [(LINK, problem) for problem in links]
                self._faults += [(NODE_BEHIND, one) for one in self._laggards.check(manager, now)]
        yield from self._faults
        problems = [*node.mesh.problems(), *node.overlay.problems()]
        if node.machine.agent.session_id:
            self._had_session_at = now
        if now - self._had_session_at < OUTDATED_S:
            problems += [*node.mesh.probes.problems(), *node.overlay.paths.problems()]
        for problem in problems:
            yield "network", problem

    def _addresses(self) -> dict[str, str]:
        """Return the node's addresses, each with the name of its option."""
        description = self._node.machine.agent.description
        options = {publish_addr_of(description): "publish_addr"}
        if isinstance(endpoint := self._node.endpoint, TlsEndpoint):
            options[description.data_path_addr] = "data_path_addr"
            options[split(endpoint.addr).host] = "advertise_addr"
        return {host: option for host, option in options.items() if host}

    def _lost_addresses(self) -> Iterator[tuple[str, str]]:
        machine = self._node.machine
        is_alone = machine.manager is not None and machine.manager.store.count("node") == 1
        for host, option in self._addresses().items():
            # Without a free file descriptor, no address seems to be local.
            if host not in self._own_hosts or is_local_address(host) or not interfaces():
                continue
            remedy = "restore that address, or restart the node with its new one"
            is_fixed = machine.manager is not None and not replica_policy(machine.agent.description)
            if option == "advertise_addr" and is_fixed:
                remedy = MOVED_HINT.format(host)
            loss = f"its host no longer has the address {host} ({option})"
            if is_alone and host != publish_addr_of(machine.agent.description):
                yield LINK, f"{loss}, which matters only if other nodes are to join; then {remedy}"
            else:
                yield "network", f"{loss}; {remedy}"

    def _hidden_hosts(self, now: float) -> list[str]:
        """Describe the networks of this node's tasks that overlap a subnet of the host, or contain
        another node's address."""
        view = self._node.networks
        if not self._node.overlay.is_on or not view.networks:
            return []
        networks = [network.network for network in view.networks.values()]
        subnets = {one.subnet: network.spec.name for network in networks for one in network.ipam}
        if now - self._listed_at >= LIST_EVERY_S:
            self._listed_at, self._host_addresses = now, host_addresses()
        hosts = [*self._host_addresses, *(node.host for node in view.nodes().values())]
        if (subnets, hosts) != self._subnets:
            self._subnets, self._overlaps = (subnets, hosts), []
            real = [ip_interface(host).network for host in hosts]
            for subnet, name in subnets.items():
                if hidden := next(filter(ip_network(subnet, strict=False).overlaps, real), None):
                    self._overlaps.append(
                        f"the network {name} has the subnet {subnet}, which hides hosts in "
                        f"{hidden} from its tasks; create it again with an unused subnet"
                    )
        return self._overlaps

    def _unreached_voters(self, manager: Manager) -> Iterator[str]:
        """Followers exchange no messages, so only an election would reveal a cut between them."""
        machine, endpoint = self._node.machine, self._node.endpoint
        is_voter = manager.replica.id in manager.replica.configuration.voters
        if machine.is_leader or not is_voter or not isinstance(endpoint, TlsEndpoint):
            return
        leader_id = manager.leader.node_id if manager.leader is not None else ""
        for other in manager.suspects.nodes():
            if other.manager is None or other.id in (machine.node_id, leader_id):
                continue
            addr = other.manager.addr
            is_expected = other.manager.is_voter and other.state is NodeState.READY
            if is_expected and not endpoint.check_link(other.id, addr):
                yield (
                    f"it cannot connect to manager {other.hostname} at {addr}; if that manager "
                    "runs, open its TCP port, because an election may need this link"
                )

    def _cut_off_nodes(self, manager: Manager) -> Iterator[str]:
        """Describe the nodes that are down although this follower keeps hearing them."""
        machine, since = self._node.machine, self._node.clock.monotonic() - REDIRECTED_S
        machine.redirected_at = {id: at for id, at in machine.redirected_at.items() if at > since}
        if not self._node.mesh.has_tunnels:  # the advice concerns real networks
            return
        leader = manager.store.node(manager.leader.node_id) if manager.leader is not None else None
        for other in filter(None, map(manager.store.node, machine.redirected_at)):
            if leader is not None and not machine.is_leader and other.state is not NodeState.READY:
                yield (
                    f"node {other.hostname} runs and reaches this manager, but not the leader "
                    f"{leader.hostname} at {leader.addr}; open that TCP port for all nodes"
                )
