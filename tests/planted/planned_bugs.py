"""Bugs in planned work, which ``workload="planned"`` must find."""

from __future__ import annotations

from planted.table import Patch, planted
from pyswarm.orchestrator.rollout import Rollout
from pyswarm.scheduler import Scheduler


@planted("planned", seed=7, finds="was stopped (update-old-task)")
def updates_without_asking_the_budget(patch: Patch) -> None:
    """An update looks only at its own parallelism."""
    patch.setattr(Rollout, "_first_within_budget", lambda self, first, reader: first)


@planted("planned", seed=7, finds="was stopped (node-lost)")
def drains_without_asking_the_budget(patch: Patch) -> None:
    """A paced drain stops all tasks at once."""
    patch.setattr("pyswarm.orchestrator.moves._Pace.may_stop", lambda self, task, node: True)


@planted("planned", seed=74, finds="update parallelism")
def passes_over_a_slot_that_the_update_emptied(patch: Patch) -> None:
    """An update continues whenever its new task finds no node."""
    patch.setattr("pyswarm.orchestrator.rollout._lost_its_node", lambda task, *_: bool(task.err))


@planted("planned", seed=3, finds="limits per label")
def ignores_the_limit_per_zone(patch: Patch) -> None:
    """No value of a label is ever full."""
    patch.setattr(Scheduler, "note_full_labels", lambda *_: None)


@planted("planned", seed=29, finds="whole gangs")
def keeps_a_gang_whose_member_is_not_replaced(patch: Patch) -> None:
    """The other members run on after a drain."""
    patch.setattr("pyswarm.orchestrator.restart.stop_rest_of_gang", lambda *_: None)
