"""Checks the forwarding rules that nodes derive from the updates about published ports and
networks."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import attrs

from pyswarm._core.agent import NetworksChanged, TrafficChanged
from pyswarm._core.dispatch.network_table import without_prefix
from pyswarm._core.dispatch.tables import Tables
from pyswarm._core.invariants.state import Violation
from pyswarm._core.network import NetworksView, TrafficView, data_plane, overlay_rules
from pyswarm._core.network.overlay import LoadBalancingRule, Rule
from pyswarm._core.network.topology import ChangeKey
from pyswarm._core.store import Store
from pyswarm.model import Node, PublishMode


@attrs.define(eq=False)
class _NodeView:
    """A node's view of ports and networks since its last start, and the rules that it has
    applied."""

    traffic: TrafficView = attrs.field(factory=TrafficView)
    networks: NetworksView = attrs.field(factory=NetworksView)
    rules: dict[ChangeKey, tuple[Rule, ...]] = attrs.field(factory=dict)


class ForwardingRuleChecker:
    """Follows every node, and compares its rules with the store once everything has converged."""

    def __init__(self) -> None:
        self._views: dict[tuple[str, int], _NodeView] = defaultdict(_NodeView)  # by host and run

    def learn(self, host: Any, effect: TrafficChanged | NetworksChanged) -> None:
        """Apply a change that a node received."""
        received = self._views[host.name, host.life]
        if isinstance(effect, TrafficChanged):
            received.traffic.learn(effect.update)
        else:
            touched = received.networks.learn(effect.updates, full=effect.full)
            received.rules.update(overlay_rules(received.networks, host.node_id, touched))

    def differences(self, store: Store, hosts: Iterable[Any]) -> Iterator[Violation]:
        """Yield each difference between a node's rules and the rules that follow from the store."""
        ports, table = _published(store), Tables(store)
        while not table.catch_up(store):
            pass
        for host in hosts:
            node = store.node(host.node_id)
            if node is None:
                continue
            received = self._views[host.name, host.life]
            forwards = {
                (str(port.protocol), port.number): sorted(
                    [target.task_id for target in forward.targets]
                )
                for port, forward in data_plane(received.traffic).items()
            }
            if difference := _difference(forwards, ports):
                yield Violation("published ports", f"{host.name} has {difference}")
            yield from _network_differences(received, table, node, store)


def _difference(actual: Mapping[Any, Any], wanted: Mapping[Any, Any]) -> str:
    """Return the first difference; "" if there is none."""
    for key in (*wanted, *actual):
        if actual.get(key) != wanted.get(key):
            return f"{actual.get(key)} for {key}, not {wanted.get(key)}"
    return ""


def _nonempty(rules: Mapping[ChangeKey, tuple[Rule, ...]]) -> dict[ChangeKey, tuple[Rule, ...]]:
    return {key: its_rules for key, its_rules in rules.items() if its_rules}


def _published(store: Store) -> dict[tuple[str, int], list[str]]:
    """Return each published port with the ids of the tasks that it forwards to."""
    return {
        (str(port.protocol), port.published_port): sorted(
            [task.id for task in store.tasks_of_service(service.id) if task.takes_traffic]
        )
        for service in store.services()
        for port in (service.endpoint.ports if service.endpoint is not None else ())
        if port.publish_mode is PublishMode.INGRESS
    }


def _network_differences(
    received: _NodeView, table: Tables, node: Node, store: Store
) -> Iterator[Violation]:
    fresh_view = NetworksView()
    fresh_view.learn(table.updates(node, {}).networks, full=True)
    rules, wanted = _nonempty(received.rules), _nonempty(overlay_rules(fresh_view, node.id))
    if difference := _difference(rules, wanted):
        yield Violation("networks", f"{node.hostname} has {difference}")
    for (network_id, kind, id), its_rules in rules.items():
        balances = [rule for rule in its_rules if isinstance(rule, LoadBalancingRule)]
        tasks = store.tasks_of_service(id) if kind == "service" else ()
        serving = sorted(
            [
                without_prefix(address)
                for task in tasks
                for attachment in task.networks
                if task.takes_traffic and attachment.network_id == network_id
                for address in attachment.addresses
            ]
        )
        if balances and sorted(balances[0].targets) != serving:
            yield Violation(
                "virtual addresses", f"{balances[0]} does not have the tasks at {serving}"
            )
