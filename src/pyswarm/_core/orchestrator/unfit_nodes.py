"""Keeps a job's queue away from the nodes that lack something that it needs, such as a mount.

Such a node rejects each task at once, so it always has room, and would use up the whole queue. It
is not sick, since it can run other work. The scheduler is therefore shown the job's waiting tasks
with a constraint against that node, for as long as the node's records of them last.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from pyswarm._core.store import Reader
from pyswarm.model.objects import Node, Task
from pyswarm.model.replace import replace
from pyswarm.model.sickness import NEEDS, SERVICES_MIN
from pyswarm.model.states import TaskState

SpecKey = tuple[str, int]  # a service's id, and a version of its spec


class UnfitNodes:
    """The nodes that have failed to start several tasks of a job that starts elsewhere."""

    def __init__(self) -> None:
        self.by_spec: dict[SpecKey, list[str]] = {}

    def update(self, old: Node | None, new: Node | None) -> list[str]:
        """Note a node's change, and return the ids of the jobs that it concerns."""
        before, after = _rejected_specs(old), _rejected_specs(new)
        changed = [key for key in (*before, *after) if (key in before) != (key in after)]
        for key in changed:
            others = [id for id in self.by_spec.pop(key, ()) if old is None or id != old.id]
            if nodes := [*others, new.id] if new is not None and key in after else others:
                self.by_spec[key] = sorted(dict.fromkeys(nodes))
        return [service_id for service_id, _ in changed]

    def constrained(self, task: Task) -> Task:
        """Return a task as the scheduler should see it."""
        nodes = self.by_spec.get((task.service_id, task.spec_version))
        if not nodes or task.state is not TaskState.PENDING or task.node_id:
            return task
        placement = task.spec.placement
        added = (f"node.id!={id}" for id in nodes)
        constraints = tuple(dict.fromkeys((*placement.constraints, *added)))
        spec = replace(task.spec, placement=replace(placement, constraints=constraints))
        return replace(task, spec=spec)


def avoids_a_node(view: Reader, task: Task) -> bool:
    """Return whether a waiting task is kept off a node. That ends by itself within minutes."""
    key = task.service_id, task.spec_version
    return task.is_in_replicated_job and any(key in _rejected_specs(node) for node in view.nodes())


def avoidance_warnings(view: Reader, old: Node | None, new: Node) -> Iterator[str]:
    """Describe each job that has begun to avoid a node, since it may now wait beside free room."""
    before = _rejected_specs(old)
    for key in _rejected_specs(new):
        if key not in before and (job := view.service(key[0])) is not None:
            yield f"job {job.spec.name} {_describe(new, key)}"


def avoidance_note(view: Reader, task: Task) -> str:
    """Explain why a job's waiting tasks have a constraint that their user has not written."""
    key = task.service_id, task.spec_version
    nodes = [node for node in view.nodes() if key in _rejected_specs(node)]
    return f"the job {_describe(nodes[0], key, len(nodes) - 1)}" if nodes else ""


def _describe(node: Node, key: SpecKey, others: int = 0) -> str:
    program = f"{NEEDS}{key[0]} {key[1]}"
    errors = [record.error for record in node.failed_starts if record.program == program]
    names = f"{node.hostname} and {others} more" if others else node.hostname
    return (
        f"avoids node {names} for up to five minutes, because its tasks do not start there: "
        f"{errors[-1]}; after a repair, pause the node and make it active again"
    )


def _rejected_specs(node: Node | None) -> list[SpecKey]:
    if node is None or not node.failed_starts:
        return []
    proven = Counter(record.program for record in node.failed_starts if record.starts_elsewhere)
    return [
        (program.split()[1], int(program.split()[2]))
        for program, count in proven.items()
        if program.startswith(NEEDS) and count >= SERVICES_MIN
    ]
