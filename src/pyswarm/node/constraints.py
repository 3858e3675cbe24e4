"""The check of a service's constraints before the service is stored.

A manager of format 1 would ignore constraints with a form that it does not know, and run the tasks
anywhere. So such a service is refused until all managers know the form. It is then stored with its
``placement_format``, a field that format 1 cannot read at all.
"""

from __future__ import annotations

from pyswarm.errors import FailedPrecondition, InvalidArgument
from pyswarm.model import ServiceSpec
from pyswarm.scheduler import Constraint
from pyswarm.store import Reader

FORMS_FORMAT = 2  # the format that introduced the forms which are not Swarm's


def check_constraints(view: Reader, spec: ServiceSpec) -> None:
    """Refuse malformed constraints, and those that some managers do not know yet."""
    for text in spec.task.placement.constraints:
        constraint = Constraint.parse(text)
        if constraint.is_swarms:
            continue
        if view.has_swarm and view.swarm.format < FORMS_FORMAT:
            raise FailedPrecondition(
                f"constraint {text!r} is not known to all managers of this swarm yet",
                hint="upgrade the managers that run an older version of pyswarm, or demote them",
                details={"constraint": text, "format": view.swarm.format},
            )
        if constraint.names_neighbours and constraint.value == spec.name:
            raise InvalidArgument(
                f"constraint {text!r} is on the service itself",
                hint="max_replicas_per_node=1 keeps its tasks apart",
            )


def placement_format(*specs: ServiceSpec | None) -> int:
    """Return the format that managers must know to place the tasks of these specs."""
    for spec in specs:
        for text in spec.task.placement.constraints if spec is not None else ():
            if not Constraint.parse(text).is_swarms:
                return FORMS_FORMAT
    return 1
