"""The rows of the page follow the objects, and say what is wrong."""

from __future__ import annotations

import attrs

from pyswarm.model import Node, ServiceSpec, TaskSpec, TaskState
from pyswarm.model.objects import Service, Task
from pyswarm.web.overview import Overview


def _service(**fields) -> Service:
    return Service(id="s", spec=ServiceSpec("web", TaskSpec()), version=1, spec_version=1, **fields)


def _task(id: str, version: int = 1, **fields) -> Task:
    return Task(id, "s", TaskSpec(), version, slot=1, service_name="web", **fields)


def test_only_changes_are_told_and_only_once() -> None:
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
    overview.put(attrs.evolve(running, version=3))  # nothing that the page shows
    assert overview.take() == {}
    overview.remove(running)
    assert overview.take() == {"gone": {"task": ["a"]}}


def test_a_service_tells_the_latest_error_until_its_tasks_are_forgotten() -> None:
    overview = Overview([_service()])
    first = _task("a", state=TaskState.FAILED, desired_state=TaskState.SHUTDOWN, err="exit 1")
    second = attrs.evolve(first, id="b", err="exit 2", status_at=1.0)
    overview.put(first)
    overview.put(second)
    assert overview.take()["service"][0]["error"] == "exit 2"
    overview.remove(second)
    overview.remove(first)
    assert overview.take()["service"][0]["error"] == ""


def test_a_task_without_a_node_is_trouble_once_there_is_a_reason() -> None:
    overview = Overview([_service(), _task("a", state=TaskState.PENDING)])
    assert overview.full()["service"][0]["error"] == ""
    overview.put(_task("a", 2, state=TaskState.PENDING, err="no suitable node"))
    assert overview.take()["service"][0]["error"] == "no suitable node"


def test_a_service_that_fails_again_and_again_has_a_problem_also_while_it_runs() -> None:
    """Its tasks run for 10 s at a time: after a failure they must do well for longer."""
    overview = Overview([_service()])
    dead = {"state": TaskState.FAILED, "desired_state": TaskState.SHUTDOWN, "spec_version": 1}
    overview.put(_task("a", err="exit 1", created_at=100.0, status_at=120.0, **dead))
    told = overview.take()["service"][0]
    assert (told["error"], told["until"]) == ("exit 1", 160.0)
    overview.put(_task("b", err="exit 1", created_at=120.0, status_at=140.0, **dead))
    told = overview.take()["service"][0]
    assert (told["error"], told["until"]) == ("keeps failing: exit 1", 180.0)
    updated = attrs.evolve(_service(), version=2, spec_version=2)
    overview.put(updated)  # what ran before the update says nothing of what runs now
    assert overview.take()["service"][0]["until"] == 0.0
