"""APScheduler 3 on several replicas, which share their jobs without a database.

    pip install "apscheduler>=3.11,<4"
    export SECRET=$(python -c "import pyswarm; print(pyswarm.new_secret())")
    export PEERS=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003
    python examples/apscheduler_store.py state-1 127.0.0.1:7001  # and likewise for 2 and 3

Every replica can add, change and remove jobs, and one replica at a time starts them. If it fails
after starting a run but before storing the next time, its successor repeats that run. Jobs are
pickled, so whoever may write them can run code in the replicas.
"""

import logging
import os
import pickle
import signal
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from hashlib import sha256
from math import inf

from apscheduler.job import Job
from apscheduler.jobstores.base import BaseJobStore, ConflictingIdError, JobLookupError
from apscheduler.schedulers.base import BaseScheduler

from pyswarm import AlreadyExists, CallableExecutor, NotFound, OutOfSequence
from pyswarm.blocking import Cluster, Lease

POLL_S = 1.0  # how soon the active replica notices a new job

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class StoredJob:
    id: str
    due: float | None  # None while the job is paused
    state: bytes


def name_of(job_id: str) -> str:
    """Job IDs can have any length, but the names of objects cannot."""
    return sha256(job_id.encode()).hexdigest()


def spec_of(job: Job) -> StoredJob:
    due = job.next_run_time and job.next_run_time.timestamp()
    return StoredJob(job.id, due, pickle.dumps(job.__getstate__()))


class SwarmJobStore(BaseJobStore):
    """Stores each job as an object, and reads them from a cache."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.objects = cluster.objects(StoredJob)

    def start(self, scheduler: BaseScheduler, alias: str) -> None:
        super().start(scheduler, alias)
        self.cache = self.objects.cache().start()

    def shutdown(self) -> None:
        self.cache.close()

    def restore(self, spec: StoredJob) -> Job:
        job = Job.__new__(Job)
        job.__setstate__(pickle.loads(spec.state))
        job._scheduler, job._jobstore_alias = self._scheduler, self._alias
        return job

    def jobs(self, due_by: float = inf) -> Iterator[Job]:
        """Yield the jobs in order of their next run, and paused jobs last."""
        self.cache.sync()
        for spec in sorted(self.cache.values(), key=lambda spec: spec.due or inf):
            if (spec.due or inf) > due_by:
                return
            try:
                yield self.restore(spec)
            except Exception as error:  # the job is kept, since a newer replica may have its code
                logger.warning("skipping job %s: %r", spec.id, error)

    def get_all_jobs(self) -> list[Job]:
        return list(self.jobs())

    def get_due_jobs(self, now: datetime) -> list[Job]:
        return list(self.jobs(now.timestamp()))

    def get_next_run_time(self) -> datetime | None:
        return next((job.next_run_time for job in self.jobs()), None)

    def lookup_job(self, job_id: str) -> Job | None:
        found = self.objects.get(name_of(job_id), default=None)
        return found and self.restore(found.spec)

    def add_job(self, job: Job) -> None:
        try:
            self.objects.create(name_of(job.id), spec_of(job))
        except AlreadyExists:
            raise ConflictingIdError(job.id) from None

    def update_job(self, job: Job) -> None:
        """The last writer wins, as in APScheduler's own stores, but a removed job stays removed."""
        try:
            while True:
                with suppress(OutOfSequence):
                    return self.objects.get(name_of(job.id)).update(spec_of(job))
        except NotFound:
            raise JobLookupError(job.id) from None

    def remove_job(self, job_id: str) -> None:
        try:
            self.objects.remove(name_of(job_id))
        except NotFound:
            raise JobLookupError(job_id) from None

    def remove_all_jobs(self) -> None:
        for found in self.objects.list():
            with suppress(NotFound):
                found.remove()


class SingletonScheduler(BaseScheduler):
    """A scheduler that starts jobs only while :meth:`run` holds a lease.

    The thread of a ``BackgroundScheduler`` would end for good at the first write that fails, as in
    an outage. The swarm restarts a singleton.
    """

    def run(self, lease: Lease) -> None:
        while lease.is_held:
            wait_s = self._process_jobs()
            lease.wait_lost(POLL_S if wait_s is None else min(wait_s, POLL_S))

    def wakeup(self) -> None:
        """Do nothing, because :meth:`run` must look for the changes of other replicas anyway."""

    def shutdown(self, wait: bool = True) -> None:
        super().shutdown(wait)


def tick() -> None:
    print("tick", flush=True)


def main(state_dir: str, addr: str) -> None:
    with Cluster.form(
        state_dir,
        listen_addr=addr,
        peers=os.environ["PEERS"].split(","),
        secret=os.environ["SECRET"],
        executor=CallableExecutor({}),  # this swarm runs no commands
    ) as cluster:
        scheduler = SingletonScheduler(
            jobstores={"default": SwarmJobStore(cluster)},
            job_defaults={"misfire_grace_time": None},  # make up for a run missed in a failover
            timezone="UTC",
        )
        scheduler.start()
        try:
            with suppress(ConflictingIdError):
                scheduler.add_job(tick, "interval", seconds=2, id="tick")
            with cluster.singleton("scheduler", scheduler.run):
                signal.pause()
        finally:
            scheduler.shutdown()


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # leaving the blocks hands the jobs over
    with suppress(KeyboardInterrupt):
        main(*sys.argv[1:])
