"""The dashboard's rows follow the objects and report their problems."""

from __future__ import annotations

import attrs

from pyswarm._api.web.overview import Overview
from pyswarm._base.steps import finish
from pyswarm.model import Node, NodeState, ServiceSpec, TaskSpec, TaskState
from pyswarm.model.objects import Service, Task


def _service(**fields) -> Service:
    return Service(id="s", spec=ServiceSpec("web", TaskSpec()), version=1, spec_version=1, **fields)


def _task(id: str, version: int = 1, **fields) -> Task:
    return Task(id, "s", TaskSpec(), version, slot=1, service_name="web", **fields)


def test_only_changes_are_sent_and_only_once() -> None:
    overview = Overview([Node("n", version=1), _service(), _task("a")])
    assert {kind: len(rows) for kind, rows in overview.full().items()} == {
        "node": 1,
        "service": 1,
        "task": 1,
    }
    assert overview.take() == {}
    running = _task("a", 2, state=TaskState.RUNNING)
    overview.put(running)
    assert [row["state"] for row in overview.take()["task"]] == ["running"]
    overview.put(_task("a", 1))  # an event from before the list
    overview.put(attrs.evolve(running, version=3))  # nothing that the dashboard shows
    assert overview.take() == {}
    overview.remove(running)
    assert overview.take() == {"gone": {"task": ["a"]}}


def _row(overview: Overview, now: float = 0.0) -> dict:
    finish(overview.summarize(now))
    return overview.full()["service"][0]


def test_only_another_template_makes_a_task_outdated() -> None:
    scaled = attrs.evolve(_service(), spec_version=2)
    overview = Overview([scaled, _task("a", spec_version=1)])
    assert _row(overview)["outdated"] == []
    spec = ServiceSpec("web", TaskSpec(force_update=1))
    overview.put(attrs.evolve(scaled, spec=spec, version=3, spec_version=3))
    assert _row(overview)["outdated"] == [1]


def test_a_service_shows_the_latest_error_until_its_tasks_are_forgotten() -> None:
    overview = Overview([_service()])
    first = _task("a", state=TaskState.FAILED, desired_state=TaskState.SHUTDOWN, err="exit 1")
    second = attrs.evolve(first, id="b", err="exit 2", status_at=1.0)
    overview.put(first)
    overview.put(second)
    assert _row(overview)["problem"] == "exit 2"
    overview.remove(second)
    overview.remove(first)
    assert _row(overview)["problem"] == ""


def test_a_task_without_a_node_is_a_problem_once_there_is_a_reason() -> None:
    overview = Overview([_service(), _task("a", state=TaskState.PENDING)])
    assert _row(overview)["problem"] == ""
    overview.put(_task("a", 2, state=TaskState.PENDING, err="no suitable node"))
    assert _row(overview)["problem"] == "no suitable node"
    assert overview.pending_tasks() == {"s": "a"}
    overview.set_reason("s", "needs 900 GiB")
    assert _row(overview)["problem"] == "needs 900 GiB"
    overview.put(_task("a", 3, state=TaskState.RUNNING))
    assert _row(overview)["problem"] == ""


def test_a_task_on_a_node_that_is_not_ready_does_not_count_as_running() -> None:
    node = Node("n", version=1, state=NodeState.READY)
    overview = Overview([node, _service(), _task("a", state=TaskState.RUNNING, node_id="n")])
    assert _row(overview)["running"] == 1
    overview.put(attrs.evolve(node, version=2, state=NodeState.UNKNOWN))
    assert _row(overview)["running"] == 0


def test_a_service_that_fails_again_and_again_has_a_problem_also_while_it_runs() -> None:
    """Its tasks run for 20 s at a time, so after a failure they must run for 40 s."""
    overview = Overview([_service(), _task("c", state=TaskState.RUNNING)])
    dead = {"state": TaskState.FAILED, "desired_state": TaskState.SHUTDOWN, "spec_version": 1}
    overview.put(_task("a", err="exit 1", created_at=100.0, status_at=120.0, **dead))
    assert [_row(overview, now)["problem"] for now in (159, 160)] == ["exit 1", ""]
    overview.put(_task("b", err="exit 1", created_at=120.0, status_at=140.0, **dead))
    assert _row(overview, 179)["problem"] == "keeps failing: exit 1"
    overview.put(attrs.evolve(_service(), version=2, spec_version=2))
    assert _row(overview, 179)["problem"] == ""  # the failures were those of the previous spec
