"""Warnings about placement rules whose labels do not tell the nodes of a swarm apart."""

from collections.abc import Iterator, Sequence

from pyswarm._core.orchestrator.fit import meets_constraints
from pyswarm.model import Node, ServiceSpec
from pyswarm.model.settings.policies import policy_of
from pyswarm.scheduler.matching.constraint import NODE_LABELS, parse_all
from pyswarm.scheduler.matching.shape import Level, levels_of


def label_warnings(spec: ServiceSpec, nodes: Sequence[Node]) -> Iterator[str]:
    """Yield a warning for each node label of a service's rules that exists only as an engine
    label, and for each other preference that makes no difference on these nodes."""
    misplaced = [key for key in dict.fromkeys(_node_labels(spec)) if _is_engine_only(key, nodes)]
    for key in misplaced:
        yield (
            f"service {spec.name}: no node has node.labels.{key}, but there is an engine label of "
            f"that name; use engine.labels.{key}, or set the node label from a manager"
        )
    placement = spec.task.placement
    for level in levels_of(placement.preferences):
        is_reported = not level.engine and level.key in misplaced
        value = _common_value(level, nodes, placement.constraints)
        if value is not None and not is_reported:
            label = f"{'engine' if level.engine else 'node'}.labels.{level.key}"
            cause = f"have the value {value!r}" if value else "lack that label"
            yield (
                f"service {spec.name}: spreading over {label} has no effect, because all nodes "
                f"that it may use {cause}; label the nodes, or remove the preference"
            )


def _node_labels(spec: ServiceSpec) -> Iterator[str]:
    placement = spec.task.placement
    for constraint in parse_all(placement.constraints) or ():
        alternatives = (constraint, *constraint.others)
        yield from (one.label for one in alternatives if one.folded_key == NODE_LABELS)
    yield from (level.key for level in levels_of(placement.preferences) if not level.engine)
    yield from (label for label, _ in policy_of(spec).max_replicas_per)


def _is_engine_only(key: str, nodes: Sequence[Node]) -> bool:
    if any(key in node.spec.labels for node in nodes):
        return False
    return any(node.description and key in node.description.engine_labels for node in nodes)


def _common_value(level: Level, nodes: Sequence[Node], constraints: Sequence[str]) -> str | None:
    """Return the label's value if all eligible nodes agree on it. A single node does not count,
    because production files are often tried on one."""
    values = (level.value(node) for node in nodes if meets_constraints(node, constraints))
    first, second = next(values, None), next(values, None)
    return first if first == second and all(value == first for value in values) else None
