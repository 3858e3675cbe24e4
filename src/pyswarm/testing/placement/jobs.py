"""Ends and starts the jobs of a fleet, whose tasks would otherwise run for ever or not at all.

A *migration* is a job whose completion other services wait for. It ends before the fleet's next
change. A *scheduled job* has no tasks, so a run is started on a copy of the swarm to see if they
would find room. In both cases, a job that has ended is removed from the store. Its tasks then free
their room in any order, which the proofs and the search already cover.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial

import attrs

from pyswarm._core.node.base.context import Context
from pyswarm._core.node.queries.preview import Action, Preview, is_placed, missing_tasks
from pyswarm._core.orchestrator.conditions import has_never_run, is_job, is_pinned
from pyswarm._core.orchestrator.depends_on import COMPLETED
from pyswarm._core.store import Reader, Transaction
from pyswarm.model import ReplicatedJob, Service, replace
from pyswarm.model.specs import concurrency, total_completions
from pyswarm.testing.placement import requests

Dependencies = Mapping[str, Mapping[str, str]]
"""For each service, the services that it waits for, each with its condition."""


@attrs.frozen
class EndMigrations:
    """A request that ends the migrations which can have run to their end."""

    dependencies: Dependencies

    def __call__(self, tx: Transaction, context: Context) -> None:
        for name in self.due(tx):
            requests.remove(name, tx, context)

    def due(self, view: Reader) -> list[str]:
        """Return the migrations that have all their tasks, as have the services they depend on."""
        migrations = self._migrations(view)
        return [job.id for job in migrations if not missing_tasks(view, self._needed(view, job))]

    def depends_on(self, view: Reader) -> list[str]:
        """Return the services whose tasks decide what this request does."""
        return [each.id for job in self._migrations(view) for each in self._needed(view, job)]

    def _migrations(self, view: Reader) -> list[Service]:
        conditions = (item for awaited in self.dependencies.values() for item in awaited.items())
        names = dict.fromkeys(name for name, condition in conditions if condition == COMPLETED)
        awaited = filter(None, map(view.service, names))
        return [job for job in awaited if is_job(job) and not has_never_run(job)]

    def _needed(self, view: Reader, job: Service) -> list[Service]:
        """Return the services that must have their tasks before a migration is sure to end."""
        mode, names = job.spec.mode, [job.id]
        if isinstance(mode, ReplicatedJob) and concurrency(mode) < total_completions(mode):
            return list(view.services())  # a waiting task could take the room of its next task
        for name in names:
            names += [other for other in self.dependencies.get(name, ()) if other not in names]
        return list(filter(None, map(view.service, names)))


def scheduled(services: Iterable[Service]) -> list[str]:
    """Return the names of the scheduled jobs among these services."""
    return [service.id for service in services if has_never_run(service)]


def run_of(name: str) -> list[Action]:
    """Return the requests that start a run of a scheduled job, once all other jobs have ended."""
    return [partial(_end_other_jobs, name), partial(_start_run, name)]


def _end_other_jobs(name: str, tx: Transaction, context: Context) -> None:
    for service in list(tx.services()):
        if is_job(service) and service.id != name:
            requests.remove(service.id, tx, context)


def _start_run(name: str, tx: Transaction, context: Context) -> None:
    service = tx.need("service", name)
    status = service.job_status
    status = attrs.evolve(status, iteration=status.iteration + 1, last_execution=tx.now)
    tx.update(replace(service, job_status=status), requests.GIVEN)


def blocked_tasks(name: str, trial: Preview) -> int:
    """Start a run of a scheduled job in ``trial``, and return how many of its tasks could never be
    placed. The tasks of a replicated job can take turns, so room for one of them is enough."""
    for action in run_of(name):
        trial.settle(action)
    service = trial.store.need("service", name)
    if not is_pinned(service) and any(map(is_placed, trial.store.tasks_of_service(name))):
        return 0
    return missing_tasks(trial.store, [service]).get(name, 0)
