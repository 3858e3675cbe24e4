"""The state and the problem that are reported for a service with given tasks, and for a node."""

import attrs
import pytest

from pyswarm import service_spec
from pyswarm._core.orchestrator.budget import budget_waits, may_free_budget
from pyswarm._core.orchestrator.conditions import service_note
from pyswarm._core.orchestrator.diagnosis import (
    distinct_names,
    last_failures,
    node_problem,
    service_state,
    summarize,
)
from pyswarm.model import JobStatus, Service, Task, TaskState, UpdateState, replace
from pyswarm.model.objects import UpdateStatus
from pyswarm.model.rules.stored_texts import UNHEALTHY
from pyswarm.model.states import TaskOrigin
from pyswarm.testing.placement import node

NODES = {
    one.id: one
    for one in (
        node("a"),
        node("b"),
        node("down", state="down"),
        node("paused", availability="pause"),
        node("drained", availability="drain"),
        node("graceful", availability="drain", graceful=True),
        node("tainted", taints=["gpu"]),
    )
}
UPDATING, ROLLING_BACK = (
    UpdateStatus(UpdateState.UPDATING),
    UpdateStatus(UpdateState.ROLLBACK_STARTED),
)
PAUSED = UpdateStatus(UpdateState.PAUSED, "too many failures")
HELD = UpdateStatus(UpdateState.PAUSED, "awaits approval", held_at=1)
HOURLY = {"pyswarm.schedule": "0 * * * *"}


def web(status=None, **keys):
    return Service(
        "web", service_spec("web", image="v1", **keys), spec_version=1, update_status=status
    )


def job(last_execution=1.0, **keys):
    return replace(
        web(**{"mode": "replicated-job"} | keys), job_status=JobStatus(1, last_execution)
    )


def everywhere(nodes):
    return web(mode="global", constraints=[f"node.id in ({nodes})"])


def task(states="running", slot=1, on="a", at=0.0, **fields):
    """Return the fields of a task. ``states`` is ``STATE`` or ``STATE/DESIRED``."""
    state, desired, *_ = (TaskState[name] for name in f"{states}/running".upper().split("/"))
    times = dict.fromkeys(("created_at", "updated_at", "status_at"), at)
    return {
        "state": state,
        "desired_state": desired,
        "slot": slot,
        "node_id": on,
        **times,
        **fields,
    }


def tasks_of(service, tasks):
    iteration = service.job_status and service.job_status.iteration
    blank = Task(
        "", "web", service.spec.task, spec_version=1, service_name="web", job_iteration=iteration
    )
    return [replace(blank, id=str(number), **fields) for number, fields in enumerate(tasks)]


def summary_of(service, tasks, now):
    return summarize(service, tasks_of(service, tasks), now, NODES)


def crash(**fields):
    return task("failed/shutdown", **{"err": "crashed"} | fields)


@pytest.mark.parametrize(
    ("service", "tasks", "state", "running_completed_wanted"),
    [
        (web(), [task()], "running", (1, 0, 1)),
        (web(replicas=0), [], "running", (0, 0, 0)),
        (web(replicas=2), [task(), task("running/remove", 2)], "incomplete", (1, 0, 2)),
        (web(UPDATING, replicas=2), [task()], "updating", (1, 0, 2)),
        (web(UPDATING, replicas=0), [], "updating", (0, 0, 0)),
        (web(UPDATING), [task("starting")], "incomplete", (0, 0, 1)),
        (web(HELD), [task()], "running", (1, 0, 1)),
        (web(), [task(), task("pending/shutdown", err="no room")], "running", (1, 0, 1)),
        (web(restart_condition="none"), [task("complete/shutdown")], "completed", (0, 1, 1)),
        (web(restart_condition="none"), [task("complete/remove")], "incomplete", (0, 0, 1)),
        (web(), [task("complete/shutdown")], "failing", (0, 0, 1)),
        (everywhere("down"), [task("running/shutdown", 0, "down")], "failing", (0, 0, 1)),
        (web(mode="global"), [task(slot=0), task("ready", 0, "b")], "incomplete", (1, 0, 2)),
        (
            web(mode="global"),
            [task(slot=0), task("shutdown/shutdown", 0, "b")],
            "running",
            (1, 0, 1),
        ),
        (
            job(replicas=2),
            [task("complete/complete"), task("running/complete", 2)],
            "running",
            (1, 1, 2),
        ),
        (job(), [crash(), task("complete/complete")], "completed", (0, 1, 1)),
        (job(), [task("complete/complete", slot) for slot in (1, 2)], "completed", (0, 1, 1)),
        (job(), [task("complete/complete", job_iteration=0)], "running", (0, 0, 1)),
        (job(0.0, mode="global-job", labels=HOURLY), [], "scheduled", (0, 0, 0)),
    ],
)
def test_the_state_and_the_numbers_follow_the_tasks(
    service, tasks, state, running_completed_wanted
):
    summary = summary_of(service, tasks, 1)
    assert service_state(service, summary) == state
    assert (summary.running, summary.completed, summary.wanted) == running_completed_wanted


@pytest.mark.parametrize(
    ("service", "tasks", "cause"),
    [
        (web(PAUSED), [task(on="down")], "too many failures"),
        (replace(everywhere("paused"), set_aside="a bug"), [], "a bug"),
        (web(), [task(on="down")], "not ready"),
        (web(), [task(message=UNHEALTHY)], "health check"),
        (web(), [crash(err="earlier"), crash(at=1)], "crashed"),
        (web(), [crash(), task(on="down", at=1)], "not ready"),
        (web(), [crash(at=2), task(on="down", at=1)], "crashed"),
        (web(), [crash(), task("ready", at=1)], "crashed"),
        (web(replicas=2), [crash(at=1), task(), task("ready", 2)], "web.2"),
        (web(replicas=2), [crash(), task(slot=2)], "crashed"),
        (web(restart_condition="none", ports=[80]), [task("complete/shutdown")], "not restarted"),
        (replace(web(), after=(("db", "started"),)), [task("ready/ready")], "depends on"),
        (web(mode="global"), [task(slot=0), task("ready", 0, "b")], "web.b"),
        (everywhere("down"), [task("running/shutdown", 0, "down")], "nodes are down"),
        (everywhere("down"), [task("shutdown/shutdown", 0, "down")], "down is down"),
        (everywhere("drained"), [task("running/shutdown", 0, "drained")], "is drained"),
        (everywhere("paused"), [], "is paused"),
        (everywhere("tainted"), [], "taint gpu"),
        (everywhere("nowhere"), [], "constraints"),
        (everywhere("a, paused"), [], "constraints"),
    ],
)
def test_a_lasting_problem_names_its_cause(service, tasks, cause):
    summary = summary_of(service, tasks, 1000)
    assert cause in summary.problem and cause in summary.error
    assert (service_state(service, summary), summary.until, summary.pending_task) == (
        "failing",
        0,
        "",
    )


@pytest.mark.parametrize(("status", "expected"), [(None, "0"), (PAUSED, "")])
def test_a_task_without_a_node_is_offered_for_explanation(status, expected):
    assert (
        summary_of(web(status), [task("pending", on="", err="no room")], 0).pending_task == expected
    )


def checked(start_period):
    return web(healthcheck={"test": ["CMD", "x"], "interval": "10s", "start_period": start_period})


@pytest.mark.parametrize(
    ("service", "tasks", "deadline"),
    [
        (web(replicas=2), [task("ready", at=9), task("ready", 2, at=5, start_after=50)], 125),
        (web(), [task("ready", origin=TaskOrigin.UPDATED, start_after=50)], 170),
        (checked("60s"), [task("starting")], 190),
        (checked("1h"), [task("starting")], 300),
        (web(), [task("shutdown/shutdown", at=50)], 170),
        (job(), [task("ready/complete")], 120),
        (job(), [], 120),
    ],
)
def test_a_missing_task_is_a_problem_once_it_is_overdue(service, tasks, deadline):
    before = summary_of(service, tasks, deadline - 1)
    assert (before.problem, before.until) == ("", deadline)
    assert summary_of(service, tasks, deadline).problem


@pytest.mark.parametrize(
    ("service", "tasks"),
    [
        (job(replicas=2), [task("running/complete")]),
        (job(), [task("complete/complete")]),
        (job(0.0, labels=HOURLY), []),
        (replace(job(), after=(("db", "started"),)), [task("ready/ready")]),
        (web(), [crash(spec_version=0, at=999), task(at=999)]),
        (web(), [task(spec_version=0, failed_before=1, at=999)]),
        (web(), [task("shutdown/shutdown", failed_before=1, at=999), task()]),
    ],
)
def test_an_intended_wait_or_an_irrelevant_failure_is_no_problem(service, tasks):
    assert summary_of(service, tasks, 1000).problem == ""


@pytest.mark.parametrize(
    ("tasks", "until", "is_repeated"),
    [
        ([crash(), task()], 30, False),
        ([crash(), crash(at=5), task()], 35, True),
        ([crash(), crash(slot=2), task()], 30, False),
        ([task(failed_before=1, start_after=5)], 35, False),
        ([task(failed_before=1), task(slot=2, failed_before=2, at=5)], 305, True),
        ([task(crash_counts_until=90)], 90, False),
    ],
)
def test_a_failure_counts_for_a_while_after_the_restart(tasks, until, is_repeated):
    before = summary_of(web(), tasks, until - 1)
    assert before.problem and before.until == until
    assert ("keeps failing" in before.problem) == is_repeated
    assert not summary_of(web(), tasks, until).problem


def test_the_last_failure_is_found_for_each_slot_or_node():
    tasks = [crash(at=2), crash(err="earlier"), task(at=3), crash(slot=0, err="global")]
    assert last_failures(tasks_of(web(), tasks)) == {("web", 1): "crashed", ("web", "a"): "global"}


@pytest.mark.parametrize(
    ("subject", "is_unreachable", "cause"),
    [
        (node("a"), False, ""),
        (node("a", role="manager"), True, "unreachable"),
        (node("a", state="down"), False, "down"),
        (node("a", state="down", availability="drain"), False, ""),
        (node("a", state="down", availability="drain", role="manager"), False, "down"),
        (replace(node("a"), message="disk full"), False, "disk full"),
    ],
)
def test_a_node_has_a_problem_unless_it_is_ready_or_a_drained_worker(
    subject, is_unreachable, cause
):
    problem = node_problem(subject, is_unreachable=is_unreachable)
    assert cause in problem and bool(problem) == bool(cause)


def test_nodes_with_the_same_hostname_get_distinct_names():
    nodes = [node("a", id="1"), node("b", id="2", addr="10.0.0.2"), node("b", id="3")]
    assert distinct_names(nodes) == {"1": "a", "2": "b (10.0.0.2)", "3": "b (3)"}


@pytest.mark.parametrize(
    ("service", "part"),
    [
        (web(), ""),
        (job(), ""),
        (web(attrs.evolve(UPDATING, message="in progress")), ""),
        (web(PAUSED), "too many failures"),
        (web(UPDATING, pause_after=2), "after 2"),
        (job(labels=HOURLY), "runs next"),
        (replace(job(labels=HOURLY), job_status=JobStatus(missed=3)), "3 missed"),
    ],
)
def test_a_service_has_a_note_only_for_a_pause_or_a_schedule(service, part):
    note = service_note(service)
    assert part in note and bool(note) == bool(part)


OLD = {"spec_version": 0, "spec": service_spec("web", image="v0").task}
BUDGET = {"max_unavailable": 1}


@pytest.mark.parametrize(
    ("status", "keys", "first", "second_on", "cause"),
    [
        (None, BUDGET, task(on="drained"), "b", "drain of drained waits for the budget"),
        (None, {"max_unavailable": 2}, task(on="drained"), "b", ""),
        (None, BUDGET | {"update_order": "start-first"}, task(on="drained"), "b", ""),
        (None, BUDGET | {"constraints": ["node.id==b"]}, task(), "b", "move from a"),
        (None, {}, task(on="drained"), "b", ""),
        (None, {}, task(on="graceful"), "b", "parallelism"),
        (None, {"update_parallelism": 0}, task(on="graceful"), "b", ""),
        (UPDATING, BUDGET, task(**OLD), "b", "the update waits"),
        (UPDATING, BUDGET, task(spec_version=0), "b", ""),
        (UPDATING, {}, task(**OLD), "graceful", "parallelism"),
        (UPDATING, BUDGET | {"update_order": "start-first"}, task(**OLD), "b", ""),
        (ROLLING_BACK, BUDGET | {"update_order": "start-first"}, task(**OLD), "b", "rollback"),
        (PAUSED, BUDGET, task(**OLD), "b", ""),
    ],
)
def test_a_wait_for_the_budget_names_the_operation(status, keys, first, second_on, cause):
    service = web(status, replicas=2, **keys)
    waits = budget_waits(
        service, tasks_of(service, [first, task("ready", 2, second_on)]), NODES.get
    )
    assert list(waits) == (["0"] if cause else []) and cause in waits.get("0", "")


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        (task(), False),
        (task(is_on_probation=True), True),
        (task(message=UNHEALTHY), True),
        (task("ready"), False),
        (task("running/shutdown"), False),
    ],
)
def test_only_a_running_task_that_is_not_available_may_free_the_budget(fields, expected):
    assert may_free_budget(*tasks_of(web(), [fields])) == expected
