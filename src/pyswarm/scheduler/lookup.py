"""Looks up the labels, nodes and services that are named in a query on a plan.

A name that matches nothing is an error, because a mistyped name would let an assertion pass.
"""

from collections.abc import Collection, Iterable

from pyswarm._base.spelling import closest_match
from pyswarm.errors import NotFound
from pyswarm.model.objects import Node
from pyswarm.model.strings import abridged
from pyswarm.scheduler.matching.constraint import PROPERTIES

NAMES_SHOWN_MAX = 20


def not_found(problem: str, name: str, known: Iterable[str]) -> NotFound:
    """Return the error for a ``name`` that is not in ``known``, suggesting the most similar
    name."""
    names = sorted(dict.fromkeys(known))
    folded = {other.lower(): other for other in names}
    nearest = [folded[other] for other in closest_match(name.lower(), folded)]
    nearest += [other for other in names if other.endswith((f"_{name}", f".{name}"))]
    if nearest:
        problem += f". Did you mean {nearest[0]!r}?"
    return NotFound(problem, hint=f"it has: {abridged(names, NAMES_SHOWN_MAX) or 'none'}")


def label_values(nodes: Collection[Node], label: str) -> dict[str, str]:
    """Return each node's value of a label, by node id; "" for a node without the label.

    ``label`` is ``zone``, ``node.labels.zone``, ``engine.labels.zone`` or one of
    :data:`PROPERTIES`. Raises ``NotFound`` if no node has it.
    """
    labels = {node.id: _labels_of(node) for node in nodes}
    if any(label in node_labels for node_labels in labels.values()):
        return {id: node_labels.get(label, "") for id, node_labels in labels.items()}
    if label in PROPERTIES:
        return {node.id: PROPERTIES[label](node) for node in nodes}
    has_prefix = label.startswith("node.")
    known = (
        key
        for node_labels in labels.values()
        for key in node_labels
        if key.startswith("node.") == has_prefix
    )
    raise not_found(f"no node has the label {label!r}", label, known)


def _labels_of(node: Node) -> dict[str, str]:
    engine = node.description.engine_labels if node.description else {}
    return {
        **{f"engine.labels.{key}": value for key, value in engine.items()},
        **{f"node.labels.{key}": value for key, value in node.spec.labels.items()},
        **node.spec.labels,
    }
