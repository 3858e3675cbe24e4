"""Hypothesis strategies that generate nodes, services and fleets. This module needs ``hypothesis``.

Sizes are chosen so that some tasks fit and others do not. Examples shrink towards few, plain nodes
and services::

    @given(strategies.fleets(filters=[no_spot_for_databases]))
    def test_no_database_on_spot(fleet): ...
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Unpack

from hypothesis import strategies as st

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
    subset of ``labels``, each with one of the listed values."""
    arguments: st.SearchStrategy[Any] = st.fixed_dictionaries(
        {
            "cpus": st.sampled_from([4, 1, 2, 8]),
            "memory": st.sampled_from(["8g", "2g", "32g"]),
            "labels": _some_of(labels),
        }
    )
    return st.lists(arguments, min_size=min_size, max_size=max_size).map(
        lambda examples: [
            placement.node(f"node-{n}", **fields) for n, fields in enumerate(examples, 1)
        ]
    )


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
    """Generate settled fleets with these plug-ins."""
    check_keywords(fleets, options)
    return st.tuples(nodes, services).map(lambda parts: Fleet(*parts, **options).settled())
