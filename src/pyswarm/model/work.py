"""What the swarm remembers about a singleton, a set of partitions or a controller in trouble."""

from __future__ import annotations

import attrs

from pyswarm.model.value import since, value

WORK_KIND = "pyswarm.work"  # the kind of the resources whose payloads they are

WHOLE = -1
"""Stands in for the partition of a singleton or a controller, which has none."""


@value
class WorkFailure:
    """A series of failures of one function. Times are seconds since the epoch."""

    partition: int = attrs.field(default=WHOLE, metadata=since(7))
    count: int = attrs.field(default=0, metadata=since(7))
    first_at: float = attrs.field(default=0.0, metadata=since(7))
    last_at: float = attrs.field(default=0.0, metadata=since(7))
    current_until: float = attrs.field(default=0.0, metadata=since(7))
    """When the function counts as recovered, unless it fails again."""
    node_id: str = attrs.field(default="", metadata=since(7))
    """The node through which the last failure was reported."""
    error: str = attrs.field(default="", metadata=since(7))
    """The last exception."""


@value
class WorkRecord:
    """The trouble of the work under the lock ``name``. It outlasts the lock's holders."""

    name: str = attrs.field(default="", metadata=since(7))
    partitions: int = attrs.field(default=0, metadata=since(7))
    """The number of partitions, or 0 for a singleton or a controller."""
    failures: tuple[WorkFailure, ...] = attrs.field(default=(), metadata=since(7))
    vacant_since: float = attrs.field(default=0.0, metadata=since(7))
    """Since when the work, or some of its partitions, has had no owner; otherwise 0."""
