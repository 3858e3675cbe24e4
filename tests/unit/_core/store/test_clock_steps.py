"""The times of rollbacks, failing work, time limits and cooldowns move with a step of the clock."""

import pytest

from pyswarm import TaskState
from pyswarm._base.machine import Reason
from pyswarm._core.node.coordination import work_records
from pyswarm._core.store import Store
from pyswarm.model import Lock, Resource, ResourceSpec, RolledBackSpec, Service, Swarm, service_spec
from pyswarm.model.objects import Task
from pyswarm.model.wire import packed
from pyswarm.model.work import WHOLE, WorkRecord

WHY, NOW = Reason("test"), 100_000.0


def stepped(format, seconds, *objects):
    store = Store()
    tx = store.begin(1, NOW)
    for one in Swarm(id="swarm", format=format), *objects:
        tx.create(one, WHY)
    gone = Lock("holder", "billing", 5.0, is_singleton=True)
    work_records.review(tx, "billing", failures=[(WHOLE, "it raised")], gone=gone)
    store.install(tx)
    tx = store.begin(2, NOW)
    tx.change(tx.swarm, WHY, clock_steps=seconds)
    store.install(tx)
    return store


@pytest.mark.parametrize(
    ("format", "step", "moved"), [(8, 3600.0, 3600), (8, -3600.0, -3600), (7, 3600.0, 0)]
)
def test_records_move_once_every_manager_moves_them(format, step, moved):
    rollback = RolledBackSpec("digest", 1, NOW, "it failed")
    service = Service("web", service_spec("web", image="web"), rolled_back=rollback)
    store = stepped(format, step, service)
    [record] = work_records.all_records(store)
    [failure] = record.failures
    assert failure.first_at == failure.last_at == record.vacant_since == NOW + moved
    assert failure.current_until == NOW + moved + work_records.RECOVERY_MIN_S
    assert store.service("web").rolled_back.at == NOW + moved
    assert store.service("web").created_at == NOW + step


@pytest.mark.parametrize(
    "spec",
    [
        ResourceSpec("a", "note", packed(WorkRecord("a", vacant_since=NOW))),
        ResourceSpec("a", "pyswarm.work", b"not a record"),
    ],
)
def test_other_payloads_stay_as_they_are(spec):
    assert stepped(8, 3600.0, Resource("a", spec)).get("resource", "a").spec == spec


@pytest.mark.parametrize("step", [3600.0, -3600.0])
def test_a_long_job_keeps_the_rest_of_its_time_limit(step):
    job, start = service_spec("dump", mode="replicated-job", time_limit="3h"), NOW - 9000
    fields = {"service_id": "d", "spec": job.task, "state": TaskState.RUNNING}
    store = stepped(9, step, Task(id="a", timed_since=start, **fields), Task(id="b", **fields))
    assert (store.task("a").timed_since, store.task("b").timed_since) == (start + step, 0)


@pytest.mark.parametrize("step", [3600.0, -3600.0])
def test_a_long_cooldown_keeps_its_length(step):
    service = Service("web", service_spec("web", image="web"), scaled_at=NOW - 9000)
    assert stepped(9, step, service).service("web").scaled_at == NOW - 9000 + step
