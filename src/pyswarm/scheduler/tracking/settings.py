"""The labels and scheduling policies of the services, and what a scheduler's caller has chosen."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from operator import attrgetter

from pyswarm.model.encoding.formats import FORMAT
from pyswarm.model.objects import Task
from pyswarm.model.settings.policies import NO_POLICY, Policy, has_policy_labels, slot_node


class ServiceSettings:
    """The settings of all services. ``ClusterState`` applies a change to their tasks."""

    def __init__(self) -> None:
        self.labels: dict[str, Mapping[str, str]] = {}
        self.policies: dict[str, Policy] = {}  # only of the services that have any
        self.slot_nodes: dict[str, tuple[str, ...]] = {}  # of sticky services
        self.format: int = FORMAT  # of the swarm, which decides which rules apply
        self.global_jobs: dict[str, None] = {}
        self.updating: dict[str, None] = {}  # the services whose update is unfinished
        self.lowest_priority: int = 0
        self.infers_policies: bool = True
        """Whether the ``service_labels`` of tasks apply if their service was never reported."""
        self.unreported: dict[str, Task] = {}  # the latest task of each such service
        self.may_defer: bool = False  # whether the caller returns at `due_at`
        self._priorities: Counter[int] = (
            Counter()
        )  # the number of services with each priority but 0

    def add(self, service_id: str, labels: Mapping[str, str], *, is_global_job: bool) -> None:
        """Record a reported service, apart from its policies."""
        self.labels[service_id] = labels
        self.unreported.pop(service_id, None)
        if is_global_job:
            self.global_jobs[service_id] = None

    def remove(self, service_id: str) -> None:
        """Undo :meth:`add`."""
        self.labels.pop(service_id, None)
        self.unreported.pop(service_id, None)
        self.global_jobs.pop(service_id, None)
        self.updating.pop(service_id, None)

    def replace_policy(
        self, service_id: str, policy: Policy, slot_nodes: tuple[str, ...]
    ) -> tuple[Policy, tuple[str, ...]]:
        """Store a service's policies and the nodes of its sticky slots. Return the former ones."""
        old = self.policies.pop(service_id, NO_POLICY)
        old_nodes = self.slot_nodes.pop(service_id, ())
        if policy != NO_POLICY:
            self.policies[service_id] = policy
        if slot_nodes:
            self.slot_nodes[service_id] = slot_nodes
        if old.priority != policy.priority:
            self._priorities[policy.priority] += 1
            self._priorities[old.priority] -= 1
            was_lowest = old.priority == self.lowest_priority < 0
            if was_lowest or policy.priority < self.lowest_priority:
                self.lowest_priority = min([0, *+self._priorities])
        return old, old_nodes

    def note_unreported(self, task: Task) -> None:
        if has_policy_labels(task.service_labels) or task.service_id in self.unreported:
            known = self.unreported.get(task.service_id, task)
            self.unreported[task.service_id] = max(task, known, key=attrgetter("created_at"))

    def policy(self, service_id: str) -> Policy:
        """Return the scheduling policies of a service."""
        return self.policies.get(service_id, NO_POLICY)

    def slot_node(self, task: Task) -> str:
        """Return the id of the node to which a task's slot is bound; "" if there is none."""
        if not self.policy(task.service_id).is_sticky:
            return ""
        return slot_node(task, self.slot_nodes.get(task.service_id, ()), self.format)

    def can_evict(self, task: Task) -> bool:
        """Return whether a task can move to another node. Tasks of global services and global jobs
        cannot."""
        if task.job_iteration is None:
            return task.slot > 0
        return task.service_id not in self.global_jobs  # the slots of a job count from 0
