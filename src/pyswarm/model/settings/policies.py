"""Scheduling policies: priorities, gangs, taints, sticky slots, affinities and limits per label.

They are stored as labels of services and nodes, so that the docker CLI and stack files can set
them. This module has their names and syntax; :mod:`pyswarm.scheduler` applies them.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress

import attrs

from pyswarm._base.exports import exported_by
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.encoding.format_gates import STICKY_VOLUMES_FORMAT
from pyswarm.model.objects import Task
from pyswarm.model.settings.budgets import MAX_UNAVAILABLE, max_unavailable
from pyswarm.model.settings.local_volumes import disk_mounts, written_volumes
from pyswarm.model.specs import (
    Global,
    GlobalJob,
    Replicated,
    ReplicatedJob,
    ServiceMode,
    ServiceSpec,
    concurrency,
)

PRIORITY = "pyswarm.scheduling.priority"
GANG = "pyswarm.scheduling.gang"
STICKY = "pyswarm.scheduling.sticky"
TOLERATIONS = "pyswarm.scheduling.tolerations"
AFFINITIES = "pyswarm.scheduling.affinities"
POLICY_LABELS = (PRIORITY, GANG, STICKY, TOLERATIONS, AFFINITIES)
MAX_REPLICAS_PER = "pyswarm.scheduling.max-replicas-per."
"""The prefix of the labels that limit the replicas for each value of a node label."""
_PREFIXES = (*POLICY_LABELS, MAX_REPLICAS_PER, MAX_UNAVAILABLE)

TAINT_PREFIX = "pyswarm.taint."
"""A node with the label ``pyswarm.taint.NAME`` has the taint ``NAME``, whatever the value."""

"""The beginning of the explanation in the reason of a task that waits for its slot's node."""
STICKY_HINT = f"to let it move without its data, set sticky=False (the label {STICKY}=false)"

GANG_MAX = 1000  # a gang is placed in one turn, and so in one log entry

_integer = re.compile(r"[-+]?[0-9]{1,9}")
_taint = re.compile(r"[A-Za-z0-9][A-Za-z0-9_./-]*")


@exported_by("pyswarm.scheduler")
@attrs.frozen
class Policy:
    """The scheduling policies of one service."""

    priority: int = 0
    is_gang: bool = False
    gang_size: int = 0
    """The number of tasks that must run together; 0 for a job, whose gang is all its unfinished
    tasks."""
    is_sticky: bool = False
    """Whether a slot waits for its node, because of the label or of a local volume."""
    tolerations: tuple[str, ...] = ()
    affinities: tuple[tuple[str, int], ...] = ()
    """Constraints, each with its weight."""
    max_replicas_per: tuple[tuple[str, int], ...] = ()
    """Node labels, each with the most replicas that the nodes with one of its values may have."""
    budget: tuple[int, int] | None = None
    """The most replicas that may be unavailable, and the number of replicas."""


NO_POLICY = Policy()
_ONLY_STICKY = Policy(is_sticky=True)


def has_policy_labels(labels: Iterable[str]) -> bool:
    """Return whether any of a service's labels sets a policy."""
    return any(label.startswith(_PREFIXES) for label in labels)


def policy_of(spec: ServiceSpec) -> Policy:
    """Return a service's policies. If a label is malformed, none of them applies; it was stored
    when that was still an ordinary label."""
    if spec.labels and has_policy_labels(spec.labels):
        with suppress(InvalidArgument):
            return parse_policy(spec)
    return _ONLY_STICKY if _has_sticky_volume(spec) else NO_POLICY


def _has_sticky_volume(spec: ServiceSpec) -> bool:
    """Return whether a service is sticky by default, and has no label that decides otherwise."""
    container = spec.task.container
    if container is None or not container.mounts or STICKY in spec.labels:
        return False
    return isinstance(spec.mode, Replicated) and bool(written_volumes(spec.task))


def needed_volumes(spec: ServiceSpec) -> tuple[str, ...]:
    """Return the local volumes whose data a service or job needs."""
    names = {mount.source: None for mount in disk_mounts(spec.task)}
    return tuple(names) if names and (STICKY not in spec.labels or is_sticky_by_label(spec)) else ()


def is_sticky_by_label(spec: ServiceSpec) -> bool:
    """Return whether a service's slots are bound to their first nodes, with or without data."""
    return STICKY in spec.labels and policy_of(spec).is_sticky


def slot_node(task: Task, slot_nodes: tuple[str, ...], format: int) -> str:
    """Return the id of the node to which a task of a sticky service is bound; "" if there is none.

    A swarm records ``slot_nodes`` only for a service with the label. Any other slot is bound by its
    data, and so is free until it has run, and again when it gets other volumes.
    """
    recorded = slot_nodes[task.slot - 1] if 0 < task.slot <= len(slot_nodes) else ""
    return recorded or (task.volume_node if task.slot and format >= STICKY_VOLUMES_FORMAT else "")


def is_gang(spec: ServiceSpec) -> bool:
    """Return ``policy_of(spec).is_gang``, without parsing the policies of other services."""
    return GANG in spec.labels and policy_of(spec).is_gang


def parse_policy(spec: ServiceSpec) -> Policy:
    """Return a service's policies. Raises ``InvalidArgument``."""
    labels, mode = spec.labels, spec.mode
    starts_together = _flag(GANG, labels)
    policy = Policy(
        priority=_number(PRIORITY, labels.get(PRIORITY, "0")),
        is_gang=starts_together,
        gang_size=mode.replicas if starts_together and isinstance(mode, Replicated) else 0,
        is_sticky=_flag(STICKY, labels) or _has_sticky_volume(spec),
        tolerations=tuple(sorted(map(taint_name, _parts(labels.get(TOLERATIONS, ""), ",")))),
        affinities=tuple(map(_affinity, _parts(labels.get(AFFINITIES, ""), ";"))),
        max_replicas_per=tuple(
            _limit(label, labels[label])
            for label in sorted(labels)
            if label.startswith(MAX_REPLICAS_PER)
        ),
        budget=_budget(spec),
    )
    if isinstance(mode, Global | GlobalJob):
        if policy.is_gang or policy.is_sticky or policy.affinities or policy.max_replicas_per:
            raise InvalidArgument(
                "a global service has one task on each node, so it cannot be a gang, be sticky, "
                "or have affinities or max_replicas_per",
                hint="use a replicated service or job",
            )
    elif policy.is_sticky and not isinstance(mode, Replicated):
        raise InvalidArgument("a job cannot be sticky", hint="pin it to a node with a constraint")
    elif policy.is_gang and (policy.gang_size or _job_width(mode)) > GANG_MAX:
        raise InvalidArgument(f"a gang can have at most {GANG_MAX} tasks", hint="split it")
    return policy


def _job_width(mode: ServiceMode) -> int:
    return concurrency(mode) if isinstance(mode, ReplicatedJob) else 0


def taint_name(name: str) -> str:
    """Return ``name`` if it is valid for a taint. Raises ``InvalidArgument``."""
    if not isinstance(name, str) or not _taint.fullmatch(name):
        raise InvalidArgument(
            f"{shown(name)} is not the name of a taint",
            hint="use letters, digits and the characters _ . / -",
        )
    return name


def untolerated(node_labels: Iterable[str], tolerations: tuple[str, ...]) -> list[str]:
    """Return the taints among a node's labels that are not in ``tolerations``."""
    taints = (key[len(TAINT_PREFIX) :] for key in node_labels if key.startswith(TAINT_PREFIX))
    return [taint for taint in taints if taint not in tolerations]


def with_slot_nodes(known: tuple[str, ...], tasks: Iterable[Task]) -> tuple[str, ...]:
    """Return a sticky service's ``slot_nodes``, updated with the nodes that ``tasks`` are on."""
    nodes = dict(enumerate(known, 1))
    nodes |= {task.slot: task.node_id for task in tasks if task.slot and task.node_id}
    return tuple([nodes.get(slot, "") for slot in range(1, max(nodes, default=0) + 1)])


def flag_label(value: object) -> str:
    """Convert the keyword ``gang`` or ``sticky`` to its label."""
    if not isinstance(value, bool):
        raise InvalidArgument(f"expected True or False, not {shown(value)}")
    return str(value).lower()


def tolerations_label(names: Iterable[str]) -> str:
    """Convert the keyword ``tolerations`` to its label."""
    if not isinstance(names, Iterable) or isinstance(names, str):
        raise InvalidArgument(f"tolerations must be a list of names, not {shown(names)}")
    return ",".join(map(taint_name, names))


def affinities_label(weights: Mapping[str, int]) -> str:
    """Convert the keyword ``affinities`` to its label."""
    if not isinstance(weights, Mapping):
        raise InvalidArgument(f"affinities must map constraints to weights, not {shown(weights)}")
    return "; ".join(f"{weight}:{constraint}" for constraint, weight in weights.items())


def limit_labels(limits: Mapping[str, int]) -> dict[str, str]:
    """Convert the keyword ``max_replicas_per`` to its labels."""
    if not isinstance(limits, Mapping) or not all(isinstance(key, str) for key in limits):
        raise InvalidArgument(
            f"max_replicas_per must map node labels to numbers, not {shown(limits)}",
            hint='for example {"zone": 1}',
        )
    checked = (_limit(MAX_REPLICAS_PER + key, str(limit)) for key, limit in limits.items())
    return {MAX_REPLICAS_PER + key: str(limit) for key, limit in checked}


def _limit(label: str, text: str) -> tuple[str, int]:
    key, limit = label.removeprefix(MAX_REPLICAS_PER), _number(label, text)
    if key in ("node.hostname", "node.id"):
        raise InvalidArgument(
            f"max_replicas_per: {key} is not a node label", hint="use max_replicas_per_node"
        )
    if not key or key != key.strip() or key.startswith(("node.labels.", "engine.labels.")):
        raise InvalidArgument(
            f"max_replicas_per: expected the name of a node label, not {shown(key)}",
            hint='give the name alone, such as "zone"',
        )
    if limit < 1:
        raise InvalidArgument(f"{label}: expected a number of replicas, at least 1, not {limit}")
    return key, limit


def _budget(spec: ServiceSpec) -> tuple[int, int] | None:
    if not isinstance(spec.mode, Replicated):
        return None
    limit = max_unavailable(spec, spec.mode.replicas)
    return None if limit is None else (limit, spec.mode.replicas)


def _parts(text: str, separator: str) -> list[str]:
    return [part.strip() for part in text.split(separator) if part.strip()]


def _number(label: str, text: str) -> int:
    if not _integer.fullmatch(text.strip()):
        raise InvalidArgument(f"{label}: expected an integer of up to 9 digits, not {shown(text)}")
    return int(text)


def _flag(label: str, labels: Mapping[str, str]) -> bool:
    text = labels.get(label, "false").strip().lower()
    if text not in ("true", "false"):
        raise InvalidArgument(f"{label}: expected true or false, not {shown(labels[label])}")
    return text == "true"


def _affinity(text: str) -> tuple[str, int]:
    weight, colon, constraint = text.partition(":")
    if not colon:
        raise InvalidArgument(
            f"{AFFINITIES}: expected WEIGHT:CONSTRAINT, not {shown(text)}",
            hint="for example 50:node.labels.disk==ssd",
        )
    return constraint.strip(), _number(AFFINITIES, weight)
