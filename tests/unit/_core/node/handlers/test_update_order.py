"""Start-first with a fixed host port is rejected only where it would wait forever."""

from __future__ import annotations

from typing import Any

import pytest

from pyswarm.errors import FailedPrecondition
from pyswarm.model import Availability, Service, Task, UpdateOrder, replace, service_spec
from pyswarm.model.keywords.change import changed
from pyswarm.model.requests import CreateService, RollBackService, UpdateService
from support.control_harness import ControlHarness

PORTS = ["8080:80@host"]


def desk_with(
    service: dict[str, Any], nodes: int = 2, on: int = 2
) -> tuple[ControlHarness, Service]:
    """A service with a task on each of the first ``on`` nodes."""
    harness = ControlHarness()
    for number in range(1, nodes + 1):
        harness.node(f"n{number}")
    options = {"image": "one", "ports": PORTS, "update_order": "start-first", **service}
    created: Service = harness.ask(CreateService(service_spec("web", **options)))
    for number in range(1, on + 1):
        harness.put(
            Task(f"t{number}", created.id, created.spec.task, slot=number, node_id=f"n{number}")
        )
    return harness, created


def update(harness: ControlHarness, service: Service, **changes: Any) -> Service:
    current = harness.store.service(service.id)
    assert current is not None
    spec = changed(current.spec, changes)
    written: Service = harness.ask(UpdateService(current.id, current.version, spec))
    return written


@pytest.mark.parametrize(
    "service",
    [
        {"replicas": 2},
        {"mode": "global"},
        {"replicas": 2, "constraints": ["node.role==worker"]},
    ],
)
def test_start_first_that_would_deadlock_is_rejected_with_a_hint(service: dict[str, Any]) -> None:
    harness, created = desk_with(service)
    before = harness.store.service(created.id)
    with pytest.raises(FailedPrecondition) as caught:
        update(harness, created, image="two")
    assert str(caught.value) == (
        "update order start-first cannot work: port 8080/tcp is published on the host, "
        "and every node that can take a new task runs an old one"
    )
    assert caught.value.hint is not None
    assert "stop-first" in caught.value.hint
    assert "auto" not in caught.value.hint, "the Engine API shows the hint, and rejects that order"
    assert harness.store.service(created.id) == before


@pytest.mark.parametrize(
    ("service", "nodes", "on", "changes"),
    [
        pytest.param({"replicas": 2}, 3, 2, {"image": "two"}, id="a node is free"),
        pytest.param({"replicas": 2}, 2, 0, {"image": "two"}, id="nothing runs"),
        pytest.param({"replicas": 2}, 2, 2, {"update_parallelism": 2}, id="no task is replaced"),
        pytest.param({}, 2, 2, {"image": "two", "update_order": "stop-first"}, id="stop-first"),
        pytest.param({}, 2, 2, {"image": "two", "update_order": "auto"}, id="auto"),
        pytest.param({}, 2, 2, {"ports": ["8081:80@host"]}, id="another port"),
        pytest.param({"ports": ["8080:80"]}, 2, 2, {"image": "two"}, id="an ingress port"),
        pytest.param({"ports": ["80@host"]}, 2, 2, {"image": "two"}, id="a chosen port"),
    ],
)
def test_start_first_is_allowed_where_it_can_proceed(
    service: dict[str, Any], nodes: int, on: int, changes: dict[str, Any]
) -> None:
    harness, created = desk_with(service, nodes, on)
    update(harness, created, **changes)


@pytest.mark.parametrize("availability", [Availability.DRAIN, Availability.PAUSE])
def test_unavailable_node_does_not_count_as_free(availability: Availability) -> None:
    harness, created = desk_with({"replicas": 2})
    free = harness.node("n3")
    harness.put(replace(free, spec=replace(free.spec, availability=availability)))
    with pytest.raises(FailedPrecondition):
        update(harness, created, image="two")


def test_rollback_order_is_checked_too() -> None:
    harness, created = desk_with(
        {"replicas": 2, "update_order": "stop-first", "rollback_order": "start-first"}
    )
    with pytest.raises(FailedPrecondition, match="rollback order start-first cannot work"):
        update(harness, created, image="two", update_failure_action="rollback")
    update(harness, created, image="two")
    current = harness.store.service(created.id)
    assert current is not None
    with pytest.raises(FailedPrecondition, match="rollback order start-first cannot work"):
        harness.ask(RollBackService(current.id, current.version))


@pytest.mark.parametrize(
    ("ports", "order"),
    [
        (PORTS, UpdateOrder.STOP_FIRST),
        (["8080:80"], UpdateOrder.START_FIRST),
        (["80@host"], UpdateOrder.START_FIRST),
        ([], UpdateOrder.START_FIRST),
    ],
)
def test_auto_order_is_resolved_from_the_spec(ports: list[str], order: UpdateOrder) -> None:
    spec = service_spec("web", ports=ports, update_order="auto")
    assert spec.update is not None
    assert spec.update.order is order
    spec = changed(service_spec("web", ports=[]), {"ports": ports, "update_order": "auto"})
    assert spec.update is not None
    assert spec.update.order is order
    spec = changed(
        service_spec("web"), {"publish_add": ports, "update_order": "auto", "force": True}
    )
    assert spec.update is not None
    assert (spec.update.order, spec.task.force_update) == (order, 1)
    assert service_spec("web").update is None, "where nothing is said, Swarm's stop-first"


def test_auto_never_lets_two_tasks_write_to_one_volume() -> None:
    db = service_spec("db", mounts=["data:/data"], update_order="auto")
    assert db.update.order is UpdateOrder.STOP_FIRST
    assert changed(db, {"rollback_order": "auto"}).rollback.order is UpdateOrder.STOP_FIRST
    reader = service_spec("web", mounts=["data:/data:ro"], update_order="auto")
    assert reader.update.order is UpdateOrder.START_FIRST
    writer = changed(reader, {"mount_add": "logs:/logs", "update_order": "auto"})
    assert writer.update.order is UpdateOrder.STOP_FIRST


def test_auto_stops_first_if_the_replicas_per_node_are_limited() -> None:
    limited = service_spec("web", max_replicas_per_node=1, update_order="auto")
    assert limited.update.order is UpdateOrder.STOP_FIRST
    assert changed(limited, {"rollback_order": "auto"}).rollback.order is UpdateOrder.STOP_FIRST
    unlimited = changed(limited, {"max_replicas_per_node": 0, "update_order": "auto"})
    assert unlimited.update.order is UpdateOrder.START_FIRST
