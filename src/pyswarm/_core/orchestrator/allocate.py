"""The allocator: virtual addresses and ports for services, addresses for tasks and load balancers.

The allocator handles a service first, and gives it one virtual address on each of its networks in
``vip`` mode (ingress first, if it publishes ports there), and its published ports. Then it gives
each NEW task an address on every network and makes it PENDING, the state in which the scheduler
picks it up. A node gets an address for its load balancer on ingress and on each network that its
tasks use. A network gets its subnets earlier, in the request that creates it
(:class:`~.leases.Leases`).

A task's addresses are released when it is observed past RUNNING, and all other resources are
released when their object is deleted. A failed allocation is retried when the resource that it
lacked is released.

The state here is a cache of the objects in the store. The search for a free address continues after
the address of the most recently created holder (see the module ``recent``), so a new leader chooses
the same addresses.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.address_usage import NetworkLeases, awaits_subnets
from pyswarm._core.orchestrator.backlog import Backlog
from pyswarm._core.orchestrator.leases import Leases
from pyswarm._core.orchestrator.loading import LoadsInSteps
from pyswarm._core.orchestrator.ports import IngressPorts, is_ingress
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.recent import Age
from pyswarm._core.orchestrator.task import endpoint_spec
from pyswarm._core.store import Change, Changes, Reader, Transaction
from pyswarm._core.store.indexes import uses_ingress
from pyswarm.errors import NotFound, SwarmError
from pyswarm.model.objects import (
    Endpoint,
    Network,
    NetworkAttachment,
    Node,
    Service,
    Task,
    VirtualIP,
)
from pyswarm.model.replace import replace
from pyswarm.model.rules.deferred_updates import in_force
from pyswarm.model.session import OVERLAY_LABEL
from pyswarm.model.specs import NetworkAttachmentConfig, TaskSpec
from pyswarm.model.states import EndpointMode, TaskState
from pyswarm.scheduler.matching.group import succeeds_stopped_task

PENDING_MESSAGE = "pending task scheduling"

Missing = tuple[str, str]
"""The resource that an object waits for: a network or service by id, or any port, subnet or ingress
network."""

_PORTS: Missing = ("ports", "")
_POOLS: Missing = ("pools", "")
_INGRESS: Missing = ("network", "")


class Allocator(LoadsInSteps):
    """Allocates and releases addresses and ports."""

    watches: frozenset[str] = frozenset({"swarm", "network", "service", "node", "task"})

    def __init__(self, view: Reader, now: float, *, in_steps: bool = False) -> None:
        """Lease the addresses and ports of the stored objects, then mark as dirty every object that
        may still need an allocation."""
        self._networks: dict[str, NetworkLeases] = {}  # by network
        self._ingress: str = ""  # the ingress network's id
        self._ports = IngressPorts()
        self._overlay_nodes: dict[str, None] = {}  # the nodes with overlay networking
        # Node -> network -> the number of tasks that use the network on that node.
        self._task_counts: dict[str, dict[str, int]] = {}
        # Network -> the nodes on which tasks use it.
        self._nodes_by_network: dict[str, dict[str, None]] = {}
        self.leases: Leases = Leases.rebuild(view)
        """The subnets and published ports in use; requests are checked against them."""
        # Objects to reconcile, by kind; the kinds are handled in this order.
        self._dirty: dict[str, dict[str, None]] = {
            kind: {} for kind in ("network", "service", "node", "task")
        }
        # The dirty tasks: first the tasks that an update waits for, then the others, oldest first.
        self._tasks: Backlog[tuple[bool, Age]] = Backlog()
        self._blocked: dict[Missing, dict[tuple[str, str], None]] = {}

        self._start_loading(self._load(view), in_steps)

    def _load(self, view: Reader) -> Iterator[None]:
        for network in view.networks():
            yield
            self._on_network(None, network)
        for service in view.services():
            yield
            self._restore_service(service)
            self._dirty["service"][service.id] = None
        for node in view.nodes():
            yield
            self._restore_node(node)
            self._dirty["node"][node.id] = None
        for task in view.tasks():
            yield
            self._restore_task(task)
            self._count_usage(task, 1)
            if task.state is TaskState.NEW:
                self._dirty["task"][task.id] = None

    def used(self) -> dict[str, int]:
        """Return the number of addresses in use on each network, by id."""
        return {id: self._networks[id].used for id in sorted(self._networks)}

    @staticmethod
    def must_see(obj: object) -> bool:
        """Receive the changes of all objects, because an object that is set aside keeps its leases,
        although it gets no new leases."""
        return True

    def wake_at(self) -> float | None:
        return 0.0 if self._tasks or any(self._dirty.values()) else None

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Release the resources that changed objects no longer use, then allocate for networks,
        services, nodes and tasks."""
        self.leases.follow(tx)
        for change in changed:
            if change.kind == "task":
                self._on_task(change.old, change.new)
            elif change.kind == "service":
                self._on_service(change)
            elif change.kind == "node":
                self._on_node(change)
            elif change.kind == "network":
                self._on_network(change.old, change.new)
        dirty = self._dirty
        if dirty["network"]:
            self._allocate_networks(tx)
        if dirty["service"]:
            for service in [tx.service(id) for id in dirty["service"]]:
                if service is not None and self._ports.release_unused(service):
                    self._retry_waiting(_PORTS)
            self._allocate_dirty(tx, "service", self._allocate_service)
        if dirty["node"]:
            self._allocate_dirty(tx, "node", self._allocate_node)
        if dirty["task"] or self._tasks:
            self._allocate_tasks(tx)

    def allocation_error(
        self, view: Reader, task: Task, gone: Iterable[Task] = ()
    ) -> SwarmError | None:
        """Return the error that prevents a NEW task from getting its addresses or ports, or None.
        The tasks in ``gone`` are assumed to have released their addresses.

        The check changes the leases: call it only on a rebuilt allocator that is thrown away.
        """
        for other in gone:
            self._on_task(other, None)
        service = view.service(task.service_id)
        try:
            if service is not None:
                service, holder = in_force(service), f"service {service.id}"
                if not self._ingress and uses_ingress(endpoint_spec(service)):
                    raise NotFound("the ingress network is missing", hint="create one")
                for config in service.spec.task.networks:
                    self._leases_of(view, config.target)
                for network_id in self._vip_networks(view, service) or ():
                    leases = self._networks.get(network_id)
                    if leases is not None and not leases.holds(holder):
                        leases.allocate(holder, _age(service), first_only=True)
                self._ports.allocate(service, _age(service))
            holder = f"task {task.id}"
            for config in self._networks_of(task, task.endpoint):
                leases = self._leases_of(view, config.target)
                if leases is not None and not leases.holds(holder):
                    leases.allocate_to_task(holder, _age(task), config, len(self._overlay_nodes))
        except SwarmError as error:
            return error
        return None

    def _networks_of(
        self, task: Task, endpoint: Endpoint | None
    ) -> tuple[NetworkAttachmentConfig, ...]:
        """Return the networks on which a task with this endpoint needs an address."""
        if endpoint is not None and uses_ingress(endpoint.spec):
            return (NetworkAttachmentConfig(self._ingress), *task.spec.networks)
        return task.spec.networks

    def _leases_of(self, view: Reader, network_id: str) -> NetworkLeases | None:
        """Return a network's leases; None if it is node-local. Raises ``NotFound`` if it was
        removed or has no subnet."""
        network, leases = view.network(network_id), self._networks.get(network_id)
        if network is None:
            hint = "update the service to use a network that exists"
            raise NotFound(f"network {network_id or 'ingress'} not found", hint=hint)
        if awaits_subnets(network):
            reason = (
                network.ipam_error or f"IPAM driver {network.spec.ipam.driver} has not answered"
            )
            raise NotFound(f"network {network.spec.name} has no subnet: {reason}")
        if leases is None and not network.is_node_local:
            hint = "remove another network to free a subnet"
            raise NotFound(f"network {network.spec.name} has no subnet", hint=hint)
        return leases

    # -- handling changes

    def _on_network(self, old: Network | None, new: Network | None) -> None:
        if new is None:
            assert old is not None
            self._networks.pop(old.id, None)
            if self._ingress == old.id:
                self._ingress = ""
                self._dirty["node"].update(dict.fromkeys(self._task_counts))
            self._dirty["node"].update(self._nodes_by_network.get(old.id, ()))
            self._retry_waiting(_POOLS)
        elif not new.is_node_local:
            if new.id not in self._networks and new.ipam:
                self._networks[new.id] = NetworkLeases(new)
                if new.spec.ingress:
                    self._ingress = new.id
                    self._dirty["node"].update(dict.fromkeys(self._task_counts))
                    self._retry_waiting(_INGRESS)
                self._retry_waiting(("network", new.id))
            elif not new.ipam and not awaits_subnets(new):
                self._dirty["network"][new.id] = None
        elif old is None:
            self._retry_waiting(("network", new.id))

    def _on_service(self, change: Change) -> None:
        if change.new is not None:
            if change.old is not None or _needs_leases(change.new):
                self._dirty["service"][change.id] = None
            return
        self._dirty["service"].pop(change.id, None)
        self._blocked.pop(("service", change.id), None)
        self._stop_waiting("service", change.id, change.old.spec.task, _PORTS, _INGRESS)
        if self._ports.release(change.id):
            self._retry_waiting(_PORTS)
        for vip in _vips(change.old):
            self._forget(vip.network_id, f"service {change.id}")

    def _note_overlay(self, node_id: str, node: Node | None) -> None:
        """Track whether a node has overlay networking, so that addresses are reserved for its load
        balancer."""
        if node and node.description and OVERLAY_LABEL in node.description.engine_labels:
            self._overlay_nodes[node_id] = None
        elif node_id in self._overlay_nodes:
            del self._overlay_nodes[node_id]
            for network_id in self._networks:
                self._retry_waiting(("network", network_id))

    def _on_node(self, change: Change) -> None:
        self._note_overlay(change.id, change.new)
        if change.new is not None:
            self._task_counts.setdefault(change.id, {})
            self._dirty["node"][change.id] = None
            return
        self._dirty["node"].pop(change.id, None)
        if not self._task_counts.get(change.id):
            self._task_counts.pop(change.id, None)
        for attachment in change.old.attachments:
            self._forget(attachment.network_id, f"node {change.id}")

    def _on_task(self, old: Task | None, new: Task | None) -> None:
        if old is not None:
            self._count_usage(old, -1)
        if new is not None:
            self._count_usage(new, 1)
            if new.state is TaskState.NEW:
                self._dirty["task"][new.id] = None
        if self._blocked and old is not None and new is None and old.state is TaskState.NEW:
            self._stop_waiting("task", old.id, old.spec, ("service", old.service_id))
        if new is not None and new.networks and new.state > TaskState.PENDING:
            self._on_placed(new)
        if old is None:
            return
        for attachment in old.networks:
            if new is None:
                self._forget(attachment.network_id, f"task {old.id}")
            elif new.state > TaskState.RUNNING:
                leases = self._networks.get(attachment.network_id)
                if leases is not None and leases.release(f"task {old.id}"):
                    self._retry_waiting(("network", attachment.network_id))

    def _on_placed(self, task: Task) -> None:
        """Stop reserving an address for the task's future node. Now that the task is placed, its
        node requests an address itself."""
        for attachment in task.networks:
            leases = self._networks.get(attachment.network_id)
            if leases is not None and f"task {task.id}" in leases.unplaced:
                del leases.unplaced[f"task {task.id}"]
                self._retry_waiting(("network", attachment.network_id))

    def _forget(self, network_id: str, holder: str) -> None:
        leases = self._networks.get(network_id)
        if leases is not None and leases.forget(holder):
            self._retry_waiting(("network", network_id))

    def _count_usage(self, task: Task, by: int) -> None:
        """Update the number of tasks that use each network on the task's node."""
        if not task.node_id or not task.networks or task.state > TaskState.RUNNING:
            return
        counts = self._task_counts.setdefault(task.node_id, {})
        for attachment in task.networks:
            before = counts.get(attachment.network_id, 0)
            counts[attachment.network_id] = before + by
            if before == 0 or before + by == 0:
                self._dirty["node"][task.node_id] = None
            if before == 0:
                self._nodes_by_network.setdefault(attachment.network_id, {})[task.node_id] = None
            if before + by == 0:
                del counts[attachment.network_id]
                self._remove_node_from_network(attachment.network_id, task.node_id)

    def _remove_node_from_network(self, network_id: str, node_id: str) -> None:
        nodes = self._nodes_by_network[network_id]
        del nodes[node_id]
        if not nodes:
            del self._nodes_by_network[network_id]

    def _retry_waiting(self, missing: Missing) -> None:
        for kind, id in self._blocked.pop(missing, ()):
            self._dirty[kind][id] = None

    def _wait(self, missing: Missing, kind: str, id: str) -> None:
        self._blocked.setdefault(missing, {})[kind, id] = None

    def _stop_waiting(self, kind: str, id: str, spec: TaskSpec, *others: Missing) -> None:
        """Forget a deleted object that waited for one of its networks, or for ``others``."""
        networks = [self._ingress, *(config.target for config in spec.networks)]
        for missing in (*others, *(("network", target) for target in networks)):
            if (waiting := self._blocked.get(missing)) is not None:
                waiting.pop((kind, id), None)
                if not waiting:
                    del self._blocked[missing]

    # -- restoring existing leases

    def _restore_service(self, service: Service) -> None:
        self._ports.restore(service, _age(service))
        for vip in _vips(service):
            leases = self._networks.get(vip.network_id)
            if leases is not None:
                holder = f"service {service.id}"
                leases.restore(holder, _age(service), (vip.address,), leased=True)

    def _restore_node(self, node: Node) -> None:
        self._note_overlay(node.id, node)
        self._task_counts.setdefault(node.id, {})
        for attachment in node.attachments:
            leases = self._networks.get(attachment.network_id)
            if leases is not None:
                leases.restore(f"node {node.id}", _age(node), attachment.addresses, leased=True)

    def _restore_task(self, task: Task) -> None:
        for attachment in task.networks:
            leases = self._networks.get(attachment.network_id)
            if leases is not None:
                leased = task.state <= TaskState.RUNNING
                leases.restore(f"task {task.id}", _age(task), attachment.addresses, leased=leased)
                if task.state is TaskState.PENDING:
                    leases.unplaced[f"task {task.id}"] = None

    # -- allocating

    def _allocate_networks(self, tx: Transaction) -> None:
        """Allocate subnets to networks that have none. Most networks already get their subnets in
        the request that creates them."""
        for network_id in sorted(self._dirty["network"]):
            if tx.writes_left <= 0:
                return
            del self._dirty["network"][network_id]
            network = tx.network(network_id)
            if network is None or network.ipam or tx.is_set_aside(network):
                continue
            try:
                allocated = self.leases.allocate(tx, network)
            except SwarmError:
                self._wait(_POOLS, "network", network_id)
                continue
            self._on_network(network, tx.update(allocated, because("network-allocated")))

    def _allocate_dirty(
        self, tx: Transaction, kind: str, allocate: Callable[[Transaction, Any], None]
    ) -> None:
        # One allocation may free what another needs.
        while self._dirty[kind] and tx.writes_left > 0 and not tx.has_paused:
            for obj in sorted(self._take_dirty(kind, tx), key=_age):
                if tx.writes_left <= 0 or tx.must_pause():
                    self._dirty[kind][obj.id] = None
                else:
                    allocate(tx, obj)

    def _allocate_service(self, tx: Transaction, stored: Service) -> None:
        """Allocate everything that the service's spec in force requests, or nothing."""
        service = in_force(stored)
        wanted = self._vip_networks(tx, service)
        if wanted is None:
            return
        if self._is_allocated(tx, service):
            # Its tasks may have started to wait meanwhile.
            self._retry_waiting(("service", service.id))
            return
        holder = f"service {service.id}"
        vips: list[VirtualIP] = []
        added: list[NetworkLeases] = []
        kept = {vip.network_id: vip for vip in _vips(service)}
        try:
            for network_id in wanted:
                if network_id in kept:
                    vips.append(kept[network_id])
                    continue
                missing: Missing = ("network", network_id)
                leases = self._networks.get(network_id)
                if leases is None:  # a node-local network, whose addresses each node assigns
                    vips.append(VirtualIP(network_id, ""))
                    continue
                (address, *_) = leases.allocate(holder, _age(service), first_only=True)
                added.append(leases)
                vips.append(VirtualIP(network_id, address))
            missing = _PORTS
            ports = self._ports.allocate(service, _age(service))
        except SwarmError:
            for leases in added:
                leases.forget(holder)
            self._wait(missing, "service", service.id)
            return
        for network_id in kept:
            if network_id not in wanted:
                self._forget(network_id, holder)
        if service.endpoint is not None and any(map(is_ingress, service.endpoint.ports)):
            self._retry_waiting(_PORTS)
        endpoint = Endpoint(spec=endpoint_spec(service), ports=ports, virtual_ips=tuple(vips))
        tx.update(replace(stored, endpoint=endpoint), because("endpoint-allocated"))
        self._retry_waiting(("service", service.id))

    def _vip_networks(self, view: Reader, service: Service) -> list[str] | None:
        """Return the networks where the service needs a virtual address; None while one of these
        networks is missing.

        Node-local networks are included. Their virtual address is empty.
        """
        spec = endpoint_spec(service)
        if spec.mode is not EndpointMode.VIP:
            return []
        wanted: list[str] = []
        if any(map(is_ingress, spec.ports)):
            if not self._ingress:
                self._wait(_INGRESS, "service", service.id)
                return None
            wanted.append(self._ingress)
        for config in service.spec.task.networks:
            network = view.network(config.target)
            if network is None or (not network.is_node_local and network.id not in self._networks):
                self._wait(("network", config.target), "service", service.id)
                return None
            if network.id not in wanted:
                wanted.append(network.id)
        return wanted

    def _allocate_node(self, tx: Transaction, node: Node) -> None:
        """Give the node's load balancers an address on each network that its tasks use."""
        wanted = dict.fromkeys([self._ingress] if self._ingress else [])
        used = sorted(id for id in self._task_counts.get(node.id, {}) if id in self._networks)
        wanted.update(dict.fromkeys(used))
        attached = {attachment.network_id: attachment for attachment in node.attachments}
        if attached.keys() == wanted.keys():
            return
        holder = f"node {node.id}"
        for network_id in attached:
            if network_id not in wanted:
                self._forget(network_id, holder)
        attachments = [attached[id] for id in attached if id in wanted]
        for network_id in wanted:
            if network_id in attached:
                continue
            try:
                addresses = self._networks[network_id].allocate(holder, _age(node))
            except SwarmError:
                self._wait(("network", network_id), "node", node.id)
                continue
            attachments.append(NetworkAttachment(network_id, addresses))
        tx.update(replace(node, attachments=tuple(attachments)), because("balancer-address"))

    def _allocate_tasks(self, tx: Transaction) -> None:
        dirty = self._take_dirty("task", tx)
        self._tasks.update((not succeeds_stopped_task(task), _age(task)) for task in dirty)
        while (
            tx.writes_left > 0 and not tx.must_pause() and (entry := self._tasks.pop()) is not None
        ):
            task = tx.task(entry[1][-1])
            if task is None or task.state is not TaskState.NEW:
                continue
            if task.desired_state < TaskState.SHUTDOWN:
                self._allocate_task(tx, task)
            elif task.desired_state is TaskState.SHUTDOWN:  # the scheduler never sees it
                ended = replace(task, state=TaskState.SHUTDOWN, err="", status_at=tx.now)
                tx.update(ended, because("never-placed"))

    def _take_dirty(self, kind: str, tx: Transaction) -> list[Any]:
        """Take the dirty objects of a kind that still exist."""
        objects = [obj for id in self._dirty[kind] if (obj := tx.get(kind, id)) is not None]
        self._dirty[kind] = {}
        return [obj for obj in objects if not tx.is_set_aside(obj)] if tx.set_aside else objects

    def _allocate_task(self, tx: Transaction, task: Task) -> None:
        """Give the task all its addresses and make it PENDING, or change nothing."""
        endpoint = task.endpoint
        service = tx.service(task.service_id) if task.service_id else None
        if service is None and task.service_id:
            return  # the reaper removes it
        if service is not None:
            service = in_force(service)
            if not self._is_allocated(tx, service):
                self._wait(("service", service.id), "task", task.id)
                return
            if service.endpoint is not None and task.spec_version == service.spec_version:
                endpoint = service.endpoint
        attachments = self._attach(tx, task, endpoint)
        if attachments is None:
            return
        addressed = replace(
            task,
            state=TaskState.PENDING,
            message=PENDING_MESSAGE,
            status_at=tx.now,
            networks=attachments,
            endpoint=endpoint,
        )
        tx.update(addressed, because("addressed"))

    def _is_allocated(self, tx: Transaction, service: Service) -> bool:
        """Return whether the service has everything that its spec asks for."""
        if service.endpoint is None:
            return not endpoint_spec(service).ports and self._vip_networks(tx, service) == []
        if service.endpoint.spec != endpoint_spec(service):
            return False
        return [vip.network_id for vip in service.endpoint.virtual_ips] == (
            self._vip_networks(tx, service)
        )

    def _attach(
        self, tx: Transaction, task: Task, endpoint: Endpoint | None
    ) -> tuple[NetworkAttachment, ...] | None:
        """Return the task's addresses on all its networks; None while an address is unavailable."""
        configs = self._networks_of(task, endpoint)
        if not configs:
            return ()
        holder = f"task {task.id}"
        age = _age(task)
        attachments: list[NetworkAttachment] = []
        added: dict[str, NetworkLeases] = {}
        for config in configs:
            addresses: tuple[str, ...] = ()
            try:
                leases = self._leases_of(tx, config.target)
                if leases is not None and config.target not in added:
                    addresses = leases.allocate_to_task(
                        holder, age, config, len(self._overlay_nodes)
                    )
                    added[config.target] = leases
            except SwarmError:
                for leased in added.values():
                    leased.forget(holder)
                self._wait(("network", config.target), "task", task.id)
                return None
            attachments.append(NetworkAttachment(config.target, addresses, config.aliases))
        return tuple(attachments)


def _needs_leases(service: Service) -> bool:
    return bool(service.spec.endpoint or service.spec.task.networks or service.endpoint)


def _vips(service: Service) -> tuple[VirtualIP, ...]:
    return service.endpoint.virtual_ips if service.endpoint is not None else ()


def _age(holder: Service | Node | Task) -> Age:
    """Return the sort key of a holder: its creation time, then a tie-breaker."""
    if isinstance(holder, Task):
        # The key omits the node, because most tasks get a node later and the key must not change.
        return (holder.created_at, 2, holder.service_id, holder.slot, holder.id)
    kind = 0 if isinstance(holder, Service) else 1
    return (holder.created_at, kind, holder.id, 0, "")
