"""The results of waiting for a service. Clients load these without the code that decides them."""

from __future__ import annotations

import attrs

import pyswarm
from pyswarm.exports import exported_by
from pyswarm.model import Service, Task
from pyswarm.model.serializable import Serializable, Variant
from pyswarm.model.value import since


@exported_by("pyswarm")
@attrs.frozen
class Converged(Variant):
    """Every slot has its running task, of the current spec; a job has its completions."""

    service: Service
    tasks: tuple[Task, ...]


@exported_by("pyswarm")
@attrs.frozen
class Failed(Variant):
    """The service cannot converge: ``reason`` says why, ``tasks`` names the failed ones."""

    service: Service
    reason: str
    tasks: tuple[Task, ...] = ()
    last_lines: tuple[str, ...] = attrs.field(default=(), metadata=since(3))
    """The last output of the first of ``tasks``, if its node can be asked."""


@exported_by("pyswarm")
@attrs.frozen
class Blocked(Variant):
    """Only a change can help the service, and ``reason`` says what it waits for.

    ``tasks`` are those that find no node or address, with one of ``explanations`` for each distinct
    cause. Both are empty if the service waits for something else, such as an update's approval.
    """

    service: Service
    reason: str
    tasks: tuple[Task, ...]
    explanations: tuple[pyswarm.Explanation, ...]


Outcome = Converged | Failed | Blocked


@exported_by("pyswarm")
@attrs.frozen
class Progress(Serializable):
    """A service's progress: slots wanted, slots done, and why the others wait."""

    wanted: int
    done: int
    waiting: tuple[str, ...] = ()

    def __str__(self) -> str:
        more = f": {'; '.join(self.waiting)}" if self.waiting else ""
        return f"{self.done} of {self.wanted} tasks{more}"
