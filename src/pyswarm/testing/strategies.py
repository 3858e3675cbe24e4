"""Hypothesis strategies that generate nodes, services and fleets. This module needs ``hypothesis``.

Sizes are chosen so that some tasks fit and others do not. Examples shrink towards few, plain nodes
and services::

    @given(strategies.fleets(filters=[no_spot_for_databases]))
    def test_no_database_on_spot(fleet): ...
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Unpack

from hypothesis import note, strategies as st

from pyswarm._base.keywords import check_keywords
from pyswarm.model import Node, ServiceSpec
from pyswarm.model.labels import FrozenDict
from pyswarm.testing import placement
from pyswarm.testing.placement import Fleet, FleetOptions

__all__ = ["fleets", "nodes", "services"]

LABELS: Mapping[str, Sequence[str]] = FrozenDict({"zone": ("a", "b", "c"), "disk": ("ssd", "hdd")})


def _some_of(labels: Mapping[str, Sequence[str]]) -> st.SearchStrategy[dict[str, str]]:
    values = {key: st.sampled_from(list(choices)) for key, choices in labels.items()}
    return st.fixed_dictionaries({}, optional=values)


def _at_most_one(choices: Sequence[str]) -> st.SearchStrategy[list[str]]:
    return st.lists(st.sampled_from(choices), max_size=1) if choices else st.just([])


def nodes(
    *, labels: Mapping[str, Sequence[str]] = LABELS, min_size: int = 1, max_size: int = 8
) -> st.SearchStrategy[list[Node]]:
    """Generate lists of workers named ``node-1``, ``node-2`` and so on. Each worker has a random
    subset of ``labels``, each with one of the listed values. Every label is on at least one
    worker, so that ``plan.by_label`` and ``assert_spread`` do not take it for a misspelling."""
    arguments: st.SearchStrategy[Any] = st.fixed_dictionaries(
        {
            "cpus": st.sampled_from([4, 1, 2, 8]),
            "memory": st.sampled_from(["8g", "2g", "32g"]),
            "labels": _some_of(labels),
        }
    )

    def build_nodes(examples: list[dict[str, Any]]) -> list[Node]:
        used = {key for fields in examples for key in fields["labels"]}
        unused = {key: values[0] for key, values in labels.items() if key not in used}
        first = [{**fields, "labels": fields["labels"] | unused} for fields in examples[:1]]
        numbered = enumerate([*first, *examples[1:]], 1)
        return [placement.node(f"node-{n}", **fields) for n, fields in numbered]

    return st.lists(arguments, min_size=min_size, max_size=max_size).map(build_nodes)


def services(
    *,
    node_labels: Mapping[str, Sequence[str]] = LABELS,
    labels: Mapping[str, Sequence[str]] = FrozenDict(),
    min_size: int = 1,
    max_size: int = 4,
) -> st.SearchStrategy[list[ServiceSpec]]:
    """Generate lists of replicated and global services named ``service-1``, ``service-2`` and so
    on. Their constraints and preferences refer to ``node_labels``, and each service has a random
    subset of ``labels``."""
    constraints = [
        f"node.labels.{key}{operator}{value}"
        for key, values in node_labels.items()
        for value in values
        for operator in ("==", "!=")
        if value.isalnum()  # constraints cannot express every value
    ]
    common: dict[str, st.SearchStrategy[Any]] = {
        "reserve_cpu": st.sampled_from([0.5, 1, 3]),
        "reserve_memory": st.sampled_from(["512m", "2g", "6g"]),
        "constraints": _at_most_one(constraints),
        "labels": _some_of(labels),
    }
    replicated = {
        "preferences": _at_most_one([f"spread=node.labels.{key}" for key in node_labels]),
        "max_replicas_per_node": st.integers(1, 3),
    }
    arguments: st.SearchStrategy[Any] = st.one_of(
        st.fixed_dictionaries({"replicas": st.integers(1, 8)}, optional=common | replicated),
        st.fixed_dictionaries({"mode": st.just("global")}, optional=common),
    )
    return st.lists(arguments, min_size=min_size, max_size=max_size).map(
        lambda examples: [
            placement.service(f"service-{n}", **fields) for n, fields in enumerate(examples, 1)
        ]
    )


def fleets(
    *,
    nodes: st.SearchStrategy[Sequence[Node]] = nodes(),
    services: st.SearchStrategy[Sequence[ServiceSpec]] = services(),
    **options: Unpack[FleetOptions],
) -> st.SearchStrategy[Fleet]:
    """Generate settled fleets with these plug-ins. A failing test shows the fleet's placement."""
    check_keywords(fleets, options)

    @st.composite
    def settled_fleets(draw: st.DrawFn) -> Fleet:
        fleet = Fleet(draw(nodes), draw(services), **options).settled()
        note(_Description(fleet))
        return fleet

    return settled_fleets()


class _Description:
    """Describes a fleet in the report of a failure. Other examples are never formatted."""

    def __init__(self, fleet: Fleet) -> None:
        self._fleet = fleet

    def __repr__(self) -> str:
        fleet = self._fleet
        labels = [
            f"{node.hostname} has the labels {dict(node.spec.labels)}" for node in fleet.nodes
        ]
        return "\n".join([*labels, *map(repr, fleet.services), str(fleet.plan)])
