"""The convergence outcome for each service state, tested on stores without a swarm."""

from __future__ import annotations

from typing import Any

import pytest

from pyswarm._base.machine import Reason
from pyswarm._base.steps import finish
from pyswarm._core.node.queries.convergence import Blocked, Converged, ConvergenceWatcher, Failed
from pyswarm._core.orchestrator.depends_on import COMPLETED, awaited_services
from pyswarm._core.store import Store
from pyswarm.errors import NotFound
from pyswarm.model import (
    ContainerSpec,
    Global,
    Node,
    NodeDescription,
    NodeState,
    Replicated,
    ReplicatedJob,
    RestartCondition,
    RestartPolicy,
    Service,
    ServiceSpec,
    Task,
    TaskOrigin,
    TaskSpec,
    TaskState,
    UpdateState,
    UpdateStatus,
)

NEW = TaskSpec(container=ContainerSpec("new"))
OLD = TaskSpec(container=ContainerSpec("old"))
ONCE = TaskSpec(container=ContainerSpec("new"), restart=RestartPolicy(RestartCondition.NONE))
REASON = "no suitable node (1 node not available for new tasks)"


def service(replicas: int = 1, task: TaskSpec = NEW, **fields: Any) -> Service:
    spec = ServiceSpec("web", task, Replicated(replicas))
    return Service("s", spec, spec_version=5, **fields)


def task(number: int = 1, **fields: Any) -> Task:
    spec = fields.pop("spec", NEW)
    fields = {"slot": number, "state": TaskState.RUNNING, "node_id": "n", **fields}
    version = 3 if spec is OLD else 5
    return Task(f"t{number}{len(fields)}", "s", spec, spec_version=version, **fields)


def store_of(service: Service, *tasks: Task, node: NodeState = NodeState.READY) -> Store:
    store = Store()
    tx = store.begin(1, 100.0)
    tx.create(Node("n", description=NodeDescription("node-1"), state=node), Reason("test"))
    for thing in (service, *tasks):
        tx.create(thing, Reason("test"))
    store.install(tx)
    return store


def status(state: UpdateState, message: str = "said so") -> UpdateStatus:
    return UpdateStatus(state, message, 1.0)


SHUTDOWN = TaskState.SHUTDOWN
PENDING = {"state": TaskState.PENDING, "node_id": "", "err": REASON}
FAILED = {"state": TaskState.FAILED, "desired_state": SHUTDOWN, "err": "boom", "spec": ONCE}

CASES: dict[str, tuple[type | None, Store]] = {
    "all run": (Converged, store_of(service(2), task(1), task(2))),
    "nothing wanted": (Converged, store_of(service(0))),
    "an old one still stops": (
        Converged,
        store_of(service(1), task(1), task(1, spec=OLD, desired_state=SHUTDOWN)),
    ),
    "one is missing": (None, store_of(service(2), task(1))),
    "one too many": (None, store_of(service(1), task(1), task(2))),
    "one starts": (None, store_of(service(1), task(1, state=TaskState.STARTING))),
    "one is outdated": (None, store_of(service(1), task(1, spec=OLD))),
    "a silent node": (None, store_of(service(1), task(1), node=NodeState.UNKNOWN)),
    "waits for a node": (Blocked, store_of(service(1), task(1, **PENDING), node=NodeState.DOWN)),
    "nodes are not known yet": (
        None,
        store_of(service(1), task(1, **PENDING), node=NodeState.UNKNOWN),
    ),
    "one waits, one starts": (
        None,
        store_of(service(2), task(1, **PENDING), task(2, state=TaskState.READY)),
    ),
    "one waits, one runs": (
        Blocked,
        store_of(service(2), task(1, **PENDING), task(2), node=NodeState.READY),
    ),
    "ended for good": (Failed, store_of(service(1, ONCE), task(1, **FAILED))),
    "ended, and gets another": (
        None,
        store_of(service(1), task(1, **{**FAILED, "spec": NEW})),
    ),
    "paused": (
        Failed,
        store_of(service(1, update_status=status(UpdateState.PAUSED)), task(1)),
    ),
    "still watched": (
        Converged,
        store_of(service(1, update_status=status(UpdateState.UPDATING)), task(1)),
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_service_state_determines_the_convergence_outcome(case: str) -> None:
    expected, store = CASES[case]
    seen = store.service("s")
    assert seen is not None
    outcome = ConvergenceWatcher(seen).check(store)
    assert type(outcome) is (expected or type(None))
    if isinstance(outcome, Blocked):
        assert outcome.reason == REASON
        assert [one.reason for one in outcome.explanations] == [REASON]
    if isinstance(outcome, Failed):
        assert ("boom" in outcome.reason) != ("said so" in outcome.reason)


def test_monitored_waits_for_the_last_period() -> None:
    """With ``monitored``, the service converges only when its update has completed."""
    under_way = service(1, update_status=status(UpdateState.UPDATING))
    assert ConvergenceWatcher(under_way, monitored=True).check(store_of(under_way, task(1))) is None
    over = service(1, update_status=status(UpdateState.COMPLETED))
    found = ConvergenceWatcher(over, monitored=True).check(store_of(over, task(1)))
    assert isinstance(found, Converged)


def test_rolled_back_spec_is_reported_as_a_failed_update() -> None:
    """Only a caller that waited for the rolled-back version sees a failure."""
    back = service(1, update_status=status(UpdateState.ROLLBACK_COMPLETED, "rollback completed"))
    store = store_of(back, task(1))
    wanted = Service("s", back.spec, spec_version=7)
    outcome = ConvergenceWatcher(wanted).check(store)
    assert isinstance(outcome, Failed)
    assert outcome.reason == "the update was undone: rollback completed"
    assert isinstance(ConvergenceWatcher(back).check(store), Converged)


def test_global_services_want_a_task_on_each_node_that_fits() -> None:
    spec = ServiceSpec("web", NEW, Global())
    everywhere = Service("s", spec, spec_version=5)
    ready = task(0, slot=0)
    assert isinstance(ConvergenceWatcher(everywhere).check(store_of(everywhere, ready)), Converged)
    assert ConvergenceWatcher(everywhere).check(store_of(everywhere)) is None
    down = store_of(everywhere, node=NodeState.DOWN)
    assert isinstance(ConvergenceWatcher(everywhere).check(down), Converged)


def test_removed_service_and_timeout_give_descriptive_errors() -> None:
    watcher = ConvergenceWatcher(service())
    with pytest.raises(NotFound, match="service s not found"):
        watcher.check(Store())
    watcher.check(store := store_of(service(2), task(1), task(2, state=TaskState.READY)))
    error = finish(watcher.timeout_error(3.0, store))
    assert "1 of 2 tasks" in str(error)
    assert error.details == {"wanted": 2, "done": 1}


def test_attempts_of_a_job_on_different_nodes_count_together() -> None:
    limited = TaskSpec(container=ContainerSpec("new"), restart=RestartPolicy(max_attempts=1))
    job = Service("s", ServiceSpec("job", limited, ReplicatedJob(1, 1)), spec_version=5)
    ended = {"state": TaskState.FAILED, "desired_state": TaskState.SHUTDOWN, "spec": limited}
    ended |= {"job_iteration": 0, "is_in_replicated_job": True}
    first = task(0, **ended, node_id="other")
    second = task(0, **ended, origin=TaskOrigin.RESTARTED, created_at=1.0)
    assert isinstance(ConvergenceWatcher(job).check(store_of(job, first, second)), Failed)


def test_a_slot_that_completes_twice_does_not_stand_in_for_another() -> None:
    job = Service("s", ServiceSpec("job", NEW, ReplicatedJob(2, 2)), spec_version=5)
    of_job = {"job_iteration": 0, "is_in_replicated_job": True}
    first = task(0, **of_job, state=TaskState.COMPLETE, node_id="other")
    second = task(0, **of_job, state=TaskState.COMPLETE, created_at=1.0)
    running = task(1, **of_job, desired_state=TaskState.COMPLETE)
    store = store_of(job, first, second, running)
    assert ConvergenceWatcher(job).check(store) is None
    dependent = Service("d", ServiceSpec("app", NEW), after=(("s", COMPLETED),))
    assert awaited_services(store, dependent) == ["s"]


def test_a_wait_examines_the_queue_of_a_busy_job_only_for_its_progress(monkeypatch) -> None:
    job = Service("s", ServiceSpec("job", NEW, ReplicatedJob(3, 3)), spec_version=5)
    of_job = {"job_iteration": 0, "is_in_replicated_job": True, "desired_state": TaskState.COMPLETE}
    done = task(0, **of_job, state=TaskState.COMPLETE)
    store = store_of(job, done, task(1, **of_job), task(2, **of_job, **PENDING))
    watcher = ConvergenceWatcher(job)
    with monkeypatch.context() as patched:
        patched.setattr("pyswarm._core.node.queries.convergence.read_run_status", None)
        assert watcher.check(store) is None
    progress = finish(watcher.progress(store))
    assert (progress.wanted, progress.done) == (3, 1)


def test_failed_update_sets_the_error_of_its_task_apart_from_the_rollback() -> None:
    back = service(1, update_status=status(UpdateState.ROLLBACK_COMPLETED, "rollback completed"))
    ended = {"state": TaskState.FAILED, "desired_state": TaskState.SHUTDOWN}
    failed = Task("f", "s", NEW, spec_version=7, slot=1, err="task: non-zero exit (1)", **ended)
    watcher = ConvergenceWatcher(Service("s", back.spec, spec_version=7))
    assert watcher.check(store_of(back, task(1), failed)).reason == (
        "the update was undone: rollback completed; "
        'a new task had the error "task: non-zero exit (1)"'
    )
