"""Decides when the tasks of a drained node stop.

Docker Swarm stops them at once. In pyswarm, the *order* says whether a task waits until its
successor runs. It is the update order of the service, unless the node has the label
:data:`DRAIN_ORDER`. The *pace* says how many tasks of a service leave at once. It is set by the
service's budget, unless the node has the label :data:`DRAIN_PACE`. Docker's clients can set both
labels::

    docker node update --label-add pyswarm.drain.order=start-first --availability drain node-2
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.model.objects import Node, Service
from pyswarm.model.settings.budgets import MAX_UNAVAILABLE
from pyswarm.model.specs import NodeSpec
from pyswarm.model.states import Availability, NodeState, UpdateOrder

DRAIN_ORDER = "pyswarm.drain.order"
DRAIN_PACE = "pyswarm.drain.pace"
GRACEFUL = "graceful"  # services without a budget are paced by their update parallelism
FORCED = "forced"  # budgets are ignored
MAINTENANCE = "pyswarm.drain.maintenance."
"""Each open ``maintenance()`` block sets a node label with this prefix. The label's value is the
node's former settings, as ``AVAILABILITY[,ORDER[,PACE]]``, so that any block can restore them."""


def check_drain_order(spec: NodeSpec) -> None:
    """Check the node's label. Raises ``InvalidArgument`` if it is not an update order."""
    order = spec.labels.get(DRAIN_ORDER)
    words = [str(order) for order in UpdateOrder]
    if order is not None and order not in words:
        raise InvalidArgument(f"{DRAIN_ORDER}: expected {' or '.join(words)}, not {order!r}")


def without_ended_drain(spec: NodeSpec, before: NodeSpec) -> NodeSpec:
    """Remove the labels of a drain when it ends, so that they do not apply to the next one."""
    if before.availability is Availability.DRAIN and spec.availability is not Availability.DRAIN:
        ended = [key for key in spec.labels if key.startswith((DRAIN_PACE, MAINTENANCE))]
        return with_labels(spec, dict.fromkeys(ended))
    return spec


def check_drain_pace(spec: NodeSpec) -> None:
    """Check the node's label :data:`DRAIN_PACE`.

    Raises ``InvalidArgument`` if the pace is unknown.
    """
    pace = spec.labels.get(DRAIN_PACE)
    if pace not in (None, GRACEFUL, FORCED):
        raise InvalidArgument(f"{DRAIN_PACE}: expected {GRACEFUL} or {FORCED}, not {pace!r}")


def drained(spec: NodeSpec, pace: str | None = None, order: str | None = None) -> NodeSpec:
    """Return a node's spec for a drain. An order from an earlier drain still applies, unless there
    is a new order or the drain is graceful."""
    labels = {DRAIN_PACE: pace}
    if order is not None or pace == GRACEFUL:
        labels[DRAIN_ORDER] = order
    return with_labels(attrs.evolve(spec, availability=Availability.DRAIN), labels)


def with_maintenance(spec: NodeSpec, id: str) -> NodeSpec:
    """Return a node's spec after the maintenance with this id has begun."""
    order, pace = spec.labels.get(DRAIN_ORDER, ""), spec.labels.get(DRAIN_PACE, "")
    former = f"{spec.availability},{order},{pace}".rstrip(",")
    if spec.availability is Availability.DRAIN:
        former = next(iter(_maintenances(spec)), former)
    return with_labels(drained(spec, GRACEFUL), {MAINTENANCE + id: former})


def without_maintenance(spec: NodeSpec, id: str) -> NodeSpec:
    """Return a node's spec after the maintenance with this id has ended. The last maintenance
    restores the former settings, unless somebody has ended or replaced the drain meanwhile."""
    former = spec.labels.get(MAINTENANCE + id)
    spec = with_labels(spec, {MAINTENANCE + id: None})
    is_same_drain = DRAIN_PACE in spec.labels and spec.availability is Availability.DRAIN
    if former is None or not is_same_drain or _maintenances(spec):
        return spec
    availability, order, pace, *_ = f"{former},,".split(",")
    restored = attrs.evolve(spec, availability=Availability[availability.upper()])
    return with_labels(restored, {DRAIN_ORDER: order or None, DRAIN_PACE: pace or None})


def _maintenances(spec: NodeSpec) -> list[str]:
    return [text for key, text in spec.labels.items() if key.startswith(MAINTENANCE)]


def with_labels(spec: NodeSpec, labels: Mapping[str, str | None]) -> NodeSpec:
    """Return a node's spec with these changes to its labels; None removes a label."""
    merged = {**spec.labels, **labels}
    return attrs.evolve(spec, labels={k: text for k, text in merged.items() if text is not None})


def is_draining(node: Node | None) -> bool:
    """Return whether the node is drained and may still run tasks."""
    is_drained = node is not None and node.spec.availability is Availability.DRAIN
    return node is not None and is_drained and node.state is not NodeState.DOWN


def is_graceful(node: Node | None) -> bool:
    """Return whether the node is being drained gracefully."""
    return node is not None and is_draining(node) and node.spec.labels.get(DRAIN_PACE) == GRACEFUL


def is_rate_limited(node: Node, service: Service) -> bool:
    """Return whether a drain of the node takes the tasks of the service only a few at a time."""
    pace = node.spec.labels.get(DRAIN_PACE)
    return pace == GRACEFUL or (pace != FORCED and MAX_UNAVAILABLE in service.spec.labels)


def starts_first(node: Node, service: Service) -> bool:
    """Return whether the tasks of the service leave the node in the order start-first."""
    update = service.spec.update
    service_order = UpdateOrder.STOP_FIRST if update is None else update.order
    is_drained = node.spec.availability is Availability.DRAIN
    order = node.spec.labels.get(DRAIN_ORDER) if is_drained else None
    return (order or str(service_order)) == str(UpdateOrder.START_FIRST)
