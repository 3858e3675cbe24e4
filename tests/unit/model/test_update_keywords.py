"""Keywords of an update, one by one: what each changes, and that it changes nothing else."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.model import LogDriver
from pyswarm.model.keywords.build import service_spec
from pyswarm.model.keywords.change import changed

FULL = service_spec(
    "web",
    image="one",
    command=["serve"],
    args=["-v"],
    env={"A": "1"},
    labels={"tier": "front"},
    replicas=3,
    ports=["8080:80"],
    constraints=["node.role==worker"],
    cpu=0.5,
    memory="64M",
    update_parallelism=2,
    update_delay=3,
    restart_delay=4,
    restart_max_attempts=5,
    log_driver="json-file",
    log_options={"max-size": "1m"},
)


def get(value: Any, path: str) -> Any:
    for name in path.split("."):
        value = getattr(value, name)
    return value


CASES: list[tuple[dict[str, Any], str, Any]] = [
    ({"image": "two"}, "task.container.image", "two"),
    ({"command": ["run"]}, "task.container.command", ("run",)),
    ({"args": []}, "task.container.args", ()),
    ({"env": {"B": "2"}}, "task.container.env", ("B=2",)),
    ({"workdir": "/srv"}, "task.container.dir", "/srv"),
    ({"labels": {}}, "labels", {}),
    ({"container_labels": {"x": "y"}}, "task.container.labels", {"x": "y"}),
    ({"replicas": 7}, "mode.replicas", 7),
    ({"constraints": []}, "task.placement.constraints", ()),
    ({"max_replicas_per_node": 2}, "task.placement.max_replicas", 2),
    ({"reserve_memory": "8M"}, "task.resources.reservations.memory_bytes", 8 << 20),
    ({"limit_cpu": 2}, "task.resources.limits.nano_cpus", 2_000_000_000),
    ({"force": True}, "task.force_update", 1),
    ({"update_parallelism": 9}, "update.parallelism", 9),
    ({"update_delay": "1m"}, "update.delay", 60.0),
    ({"update_monitor": 1}, "update.monitor", 1.0),
    ({"rollback_parallelism": 0}, "rollback.parallelism", 0),
    ({"restart_window": "10s"}, "task.restart.window", 10.0),
    ({"stop_grace_period": 2}, "task.container.stop_grace_period", 2.0),
]


@pytest.mark.parametrize(
    "name", ["parallelism", "delay", "failure_action", "monitor", "max_failure_ratio", "order"]
)
def test_the_name_of_a_field_leads_to_its_keyword(name: str) -> None:
    with pytest.raises(TypeError, match=f"Did you mean .*'update_{name}' or 'rollback_{name}'"):
        changed(FULL, {name: 1})


def test_the_field_dir_leads_to_its_keyword() -> None:
    with pytest.raises(TypeError, match="Did you mean 'workdir'"):
        changed(FULL, {"dir": "/"})


@pytest.mark.parametrize(("changes", "path", "value"), CASES, ids=lambda case: str(case)[:40])
def test_a_keyword_changes_its_field_alone(changes: dict[str, Any], path: str, value: Any) -> None:
    """Restoring the old value restores the original spec."""
    new = changed(FULL, changes)
    assert get(new, path) == value
    *above, last = path.split(".")
    assert put(new, above, last, old(path)) == FULL


def old(path: str) -> Any:
    try:
        return get(FULL, path)
    except AttributeError:
        return None


def put(spec: Any, above: list[str], last: str, value: Any) -> Any:
    if above == ["rollback"]:
        return attrs.evolve(spec, rollback=None)
    if not above:
        return attrs.evolve(spec, **{last: value})
    name, *rest = above
    return attrs.evolve(spec, **{name: put(getattr(spec, name), rest, last, value)})


def test_keyword_groups_keep_the_fields_that_are_not_named() -> None:
    new = changed(FULL, {"update_parallelism": 4})
    assert (new.update.parallelism, new.update.delay) == (4, 3.0)
    new = changed(FULL, {"restart_delay": 1})
    assert (new.task.restart.delay, new.task.restart.max_attempts) == (1.0, 5)
    new = changed(FULL, {"ports": ["443:443"]})
    assert [port.published_port for port in new.endpoint.ports] == [443]
    new = changed(FULL, {"endpoint_mode": "vip"})
    assert new.endpoint.ports == FULL.endpoint.ports
    new = changed(FULL, {"log_options": {"max-file": "3"}})
    assert (new.task.log_driver.name, dict(new.task.log_driver.options)) == (
        "json-file",
        {"max-file": "3"},
    )
    new = changed(FULL, {"memory": "128M"})
    resources = new.task.resources
    assert resources.limits.memory_bytes == resources.reservations.memory_bytes == 128 << 20
    assert resources.limits.nano_cpus == FULL.task.resources.limits.nano_cpus


def test_replicas_apply_to_the_current_service_mode() -> None:
    """A number of replicas belongs to the mode the service has."""
    job = service_spec("job", image="x", mode="replicated-job", replicas=4, max_concurrent=2)
    new = changed(job, {"replicas": 8})
    assert (new.mode.total_completions, new.mode.max_concurrent) == (8, 2)
    new = changed(job, {"image": "y"})
    assert new.mode == job.mode
    everywhere = service_spec("all", image="x", mode="global")
    assert changed(everywhere, {"image": "y"}).mode == everywhere.mode
    with pytest.raises(InvalidArgument, match="replicas can only be used"):
        changed(everywhere, {"replicas": 2})


def test_unknown_keywords_and_invalid_values_are_rejected() -> None:
    with pytest.raises(TypeError, match="colour"):
        changed(FULL, {"colour": "red"})
    with pytest.raises(InvalidArgument, match="force must be True or False"):
        changed(FULL, {"force": "yes"})
    with pytest.raises(InvalidArgument, match="invalid duration"):
        changed(FULL, {"update_delay": "soon"})
    with pytest.raises(InvalidArgument, match="non-negative"):
        changed(FULL, {"replicas": -1})
    assert changed(FULL, {}) == FULL


def test_the_same_mode_keeps_the_replicas() -> None:
    assert changed(FULL, {"mode": "replicated"}).mode == FULL.mode


def test_a_log_driver_object_replaces_the_driver_and_its_options() -> None:
    assert changed(FULL, {"log_driver": LogDriver("none")}).task.log_driver == LogDriver("none")
    assert changed(FULL, {"log_driver": "local"}).task.log_driver.options == {"max-size": "1m"}


@pytest.mark.parametrize("keyword", ["update_order", "rollback_order"])
def test_the_automatic_order_sees_a_port_that_the_same_call_adds(keyword: str) -> None:
    new = changed(FULL, {keyword: "auto", "publish_add": "90:90@host"})
    assert str(get(new, keyword.replace("_", "."))) == "stop-first"
