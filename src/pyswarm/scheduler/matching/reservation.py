"""A reservation: room on one node that is set aside for a waiting task, its *owner*."""

from __future__ import annotations

from functools import cached_property

import attrs

from pyswarm.model.objects import Endpoint, Task
from pyswarm.model.replace import replace
from pyswarm.model.resources import GenericResource, Resources
from pyswarm.model.states import TaskState

KEPT, RESERVED = "kept/", "reserved/"  # the prefixes that tell these ids from those of tasks


@attrs.define(eq=False, slots=False)
class Reservation:
    """It takes resources and host ports of its node, but is not one of the node's tasks. It does
    not change while it is on the node."""

    owner: Task
    node_id: str
    resources: Resources
    assigned_generic: tuple[GenericResource, ...]
    endpoint: Endpoint | None
    is_kept: bool = False
    """Whether an earlier task of the slot held this room. Otherwise the owner got it at its turn
    in the queue."""
    is_imminent: bool = False
    """Whether it waits only for tasks that are stopping."""
    is_tentative: bool = False
    """Whether it waits for a service to end, which may never happen."""
    neighbours: dict[str, str] = attrs.Factory(dict)
    """The tasks of lower priority that the owner needs beside it: their nodes' ids, by task id."""
    donors: tuple[str, ...] = ()
    """The ids of the tasks that hold the devices or host ports for which the owner waits.
    ``resources`` leaves out the CPUs and memory that become free along with those."""

    @cached_property
    def id(self) -> str:
        return (KEPT if self.is_kept else RESERVED) + self.owner.id

    @property
    def service_id(self) -> str:
        return self.owner.service_id

    def in_full(self) -> Reservation:
        """Return the reservation for a node on which the donors may have ended."""
        if not self.donors:
            return self
        return attrs.evolve(self, resources=resources_of(self.owner), donors=())

    @cached_property
    def stand_in(self) -> Task:
        """The owner as an inactive task of the node, for rules that keep tasks apart."""
        spec = self.owner.spec
        if self.is_kept:
            spec = replace(spec, resources=replace(spec.resources, reservations=self.resources))
        return replace(
            self.owner,
            id=self.id,
            spec=spec,
            node_id=self.node_id,
            state=TaskState.PENDING,
            desired_state=TaskState.SHUTDOWN,
            assigned_generic=self.assigned_generic,
            endpoint=self.endpoint,
        )

    @cached_property
    def active_stand_in(self) -> Task:
        """The owner as an active task of the node, for custom filters that count tasks."""
        return replace(self.stand_in, desired_state=self.owner.desired_state)


Holder = Task | Reservation
"""Anything that takes room on a node."""


def task_of(holder: Holder) -> Task:
    """Return the task itself, or the owner of a reservation."""
    return holder.owner if isinstance(holder, Reservation) else holder


def resources_of(holder: Holder) -> Resources:
    return (
        holder.resources if isinstance(holder, Reservation) else holder.spec.resources.reservations
    )


def is_set_aside(holder: Holder) -> bool:
    """Return whether this is a reservation of either kind."""
    return isinstance(holder, Reservation)


def is_stopping(holder: Holder) -> bool:
    """Return whether this is a task that has been told to stop."""
    return isinstance(holder, Task) and holder.desired_state > TaskState.COMPLETE


def is_queued(holder: Holder) -> bool:
    """Return whether this is a reservation that its owner got at its turn in the queue."""
    return isinstance(holder, Reservation) and not holder.is_kept
