"""Builds the nodes and tasks that a program reports to a :class:`Scheduler` of its own."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypedDict, Unpack

import attrs

from pyswarm._base.arguments import check_type
from pyswarm.model import Node, Service, ServiceSpec, Task
from pyswarm.scheduler.plan import planned_task
from pyswarm.scheduler.planfile import parse_plan

LabelValue = str | int | bool


class NodeKeys(TypedDict, total=False):
    """The keywords that describe a node: the keys of a node in a plan file."""

    id: str
    labels: Mapping[str, LabelValue]
    engine_labels: Mapping[str, LabelValue]
    cpus: float | str
    memory: int | str
    availability: str
    graceful: bool
    state: str
    role: str
    os: str
    arch: str
    addr: str
    plugins: Sequence[str]
    generic: Mapping[str, int | Sequence[str]]
    taints: Sequence[str]


def ready_node(name: str, **keys: Unpack[NodeKeys]) -> Node:
    """Return a node that accepts tasks, as in ``ready_node("a", cpus=4, memory="8g")``."""
    (node,) = parse_plan({"nodes": [{"name": name, **keys}]}, f"node {name!r}").nodes
    return node


def pending_task(service: ServiceSpec, slot: int = 1, *, id: str | None = None) -> Task:
    """Return a task of ``service`` that waits for a node. Its default ID is ``NAME.SLOT``."""
    check_type("service", service, ServiceSpec, "a ServiceSpec, as service_spec() returns it")
    check_type("slot", slot, int, "an integer")
    task = planned_task(Service(service.name, service), slot, "", 0.0)
    return attrs.evolve(task, id=f"{service.name}.{slot}" if id is None else id)
