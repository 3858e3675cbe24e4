"""Decides at which loopback addresses a node's proxy listens, and where it forwards connections.

A task that shares its host's network cannot reach overlay addresses, which do not exist there. Each
overlay address is therefore mapped to a loopback address (:mod:`pyswarm.model.settings.loopback`),
and the task resolves names to those. Who listens there depends on the owner of the overlay address:

- For a service's virtual IP, the proxy listens on every port that a task of the service uses.
- For a task on another node, the proxy listens on that task's ports.
- A task on this node listens by itself, except on the ports for which :func:`is_forwarded` is true.

While the proxy listens on a port at a loopback address, no program on the host can bind that port
at the wildcard address (``0.0.0.0``). ``LoopbackRules.wildcard_ports`` records the services that
bind it. While a task of such a service starts, the mesh briefly closes its own listeners on those
ports, so that the task can bind first.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

import attrs

from pyswarm._core.network.forwarding import Forward, Port, Target
from pyswarm._core.network.topology import ChangeKey, NetworksView, NetworkView
from pyswarm.model.session import WILDCARD, NetworkMember
from pyswarm.model.settings.loopback import loopback_of
from pyswarm.model.specs import PortConfig
from pyswarm.model.states import PublishMode


@attrs.frozen
class LoopbackListener:
    """An address and port of this host at which the node listens for tasks."""

    address: str
    port: Port


class LoopbackRules:
    """Remembers the current listeners for ``view``, in order to report only their changes."""

    def __init__(self, view: NetworksView) -> None:
        self._view = view
        self._rules: dict[ChangeKey, dict[LoopbackListener, Forward]] = {}
        self.wildcard_ports: dict[str, set[Port]] = {}
        """The ports that a service's tasks bind at the wildcard address, by service id."""

    def update(
        self, node_id: str, touched: Iterable[ChangeKey], zone: str
    ) -> Iterator[tuple[LoopbackListener, Forward | None]]:
        """Yield the listeners that change with these objects, each with its new rule, or with None
        if it is to be closed. For ``zone`` see :func:`listener_rules`."""
        for key, new in listener_rules(self._view, node_id, touched, zone).items():
            old = self._rules.pop(key, {})
            if new:
                self._rules[key] = new
            yield from ((listener, None) for listener in old if listener not in new)
            for listener, forward in new.items():
                if old.get(listener) != forward:
                    yield listener, forward
            self._update_wildcard_ports(key)

    def forwards(self) -> Iterator[Forward]:
        """Yield the rules of all listeners."""
        for rules in self._rules.values():
            yield from rules.values()

    def _update_wildcard_ports(self, key: ChangeKey) -> None:
        network_id, kind, id = key
        network = self._view.networks.get(network_id)
        if kind == "service" and (network is None or id not in network.services):
            self.wildcard_ports.pop(id, None)
        elif kind == "member" and network is not None and id in network.members:
            member = network.members[id]
            for port in member.ports:
                if port.name == WILDCARD:
                    ports = self.wildcard_ports.setdefault(member.service_id, set())
                    ports.add(Port(str(port.protocol), port.target_port))


def listener_rules(
    view: NetworksView, node_id: str, subjects: Iterable[ChangeKey] | None = None, zone: str = ""
) -> dict[ChangeKey, dict[LoopbackListener, Forward]]:
    """Return the rules for every network, member and service in ``view``, or only for those whose
    keys are in ``subjects``. An object without rules has an empty dict.

    ``zone`` is empty unless the node runs without root and gives its tasks network namespaces. Such
    tasks connect to the overlay addresses themselves, so the proxy also listens at those, in the
    namespace that routes between the tasks. ``zone`` is the suffix that marks an address of that
    namespace, as in ``10.0.1.2%router``. The loopback listeners then serve the host's programs.
    """
    wanted = view.change_keys() if subjects is None else subjects
    return {key: _listeners(view.networks.get(key[0]), node_id, key, zone) for key in wanted}


def _listeners(
    view: NetworkView | None, node_id: str, key: ChangeKey, zone: str
) -> dict[LoopbackListener, Forward]:
    _, kind, id = key
    if view is None:
        return {}
    if kind == "service" and (service := view.services.get(id)) is not None and service.address:
        listeners = _rules(view, service.address, service.name, view.tasks_of(id))
        return listeners | _namespace_listeners(listeners, service.address, zone)
    if kind == "member" and (member := view.members.get(id)) is not None and member.addresses:
        is_here = member.node_id == node_id
        # A local task without a namespace binds its loopback address, so the proxy must not.
        listens_itself = is_here and not zone
        listeners = _rules(
            view, member.addresses[0], member.name, [member], forwarded_only=listens_itself
        )
        if is_here:
            return listeners
        return listeners | _namespace_listeners(listeners, member.addresses[0], zone)
    return {}


def _namespace_listeners(
    listeners: Mapping[LoopbackListener, Forward], address: str, zone: str
) -> dict[LoopbackListener, Forward]:
    """Return copies of ``listeners`` at the overlay ``address``, or none if ``zone`` is empty."""
    return {
        LoopbackListener(address + zone, listener.port): rule
        for listener, rule in listeners.items()
        if zone
    }


def _rules(
    view: NetworkView,
    address: str,
    name: str,
    tasks: Sequence[NetworkMember],
    *,
    forwarded_only: bool = False,
) -> dict[LoopbackListener, Forward]:
    """Return a listener for each port of ``tasks``, at the loopback address for ``address``."""
    targets_by_port: dict[Port, list[Target]] = {}
    for task in tasks:
        for port_config in task.ports if task.takes_traffic else ():
            if not forwarded_only or is_forwarded(port_config):
                port = Port(str(port_config.protocol), port_config.target_port)
                node_name = view.nodes[task.node_id].name if task.node_id in view.nodes else ""
                target = Target(task.id, task.node_id, task.addr, port.number, node_name)
                targets_by_port.setdefault(port, []).append(target)
    local = loopback_of(view.network, address)
    return {
        LoopbackListener(local, port): Forward(
            tasks[0].service_id, name, port.number, tuple(targets)
        )
        for port, targets in targets_by_port.items()
        if local
    }


def is_forwarded(port: PortConfig) -> bool:
    """Return whether the task listens at a free port that the node assigned, instead of its target
    port."""
    return port.publish_mode is PublishMode.INGRESS
