"""The task context: environment variables, secrets and configs that a task receives."""

from __future__ import annotations

import pytest

from pyswarm._core.agent import TaskFile, TaskRejected, parse_environment, task_context
from pyswarm.model import GenericResource, NetworkAttachmentConfig, replace
from pyswarm.model.objects import Endpoint, NetworkAttachment, Task
from pyswarm.model.specs import AttachmentSpec, ContainerSpec, EndpointSpec, PortConfig, TaskSpec
from pyswarm.model.states import Protocol, PublishMode
from support.agent_harness import make_task

WEB = PortConfig(80, 8080)
DNS = PortConfig(53, 5353, Protocol.UDP, PublishMode.HOST)


def test_task_context_sets_pyswarm_environment_variables() -> None:
    attached = (NetworkAttachment("n1", ("10.20.0.5/26",)), NetworkAttachment("n2", ("fd::5/64",)))
    task = make_task(networks=attached, endpoint=Endpoint(EndpointSpec(), (WEB, DNS)))
    assert task_context(task, hostname="node-1").env == {
        "PYSWARM_TASK_ID": "t1",
        "PYSWARM_TASK_NAME": "web.1.t1",
        "PYSWARM_TASK_SLOT": "1",
        "PYSWARM_SERVICE_ID": "s1",
        "PYSWARM_SERVICE_NAME": "web",
        "PYSWARM_NODE_ID": "n1",
        "PYSWARM_NODE_HOSTNAME": "node-1",
        "PYSWARM_TASK_ADDR": "10.20.0.5",
        "PYSWARM_TASK_ADDRS": "10.20.0.5,fd::5",
        "PYSWARM_TASK_PORTS": "8080:80/tcp@ingress,5353:53/udp@host",
        "PYSWARM_PORT_80_TCP": "8080",
        "PYSWARM_PORT_53_UDP": "5353",
    }


def test_address_and_port_variables_are_omitted_without_networks() -> None:
    env = task_context(make_task(), hostname="h").env
    assert not [name for name in env if "ADDR" in name or "PORT" in name]


def test_service_environment_overrides_generated_variables() -> None:
    container = ContainerSpec(image="host", env=("PYSWARM_TASK_SLOT=mine", "A=1"))
    env = task_context(make_task(container=container), hostname="h").env
    assert (env["PYSWARM_TASK_SLOT"], env["A"]) == ("mine", "1")


@pytest.mark.parametrize(
    ("entries", "env"),
    [
        (("A=1", "B=x=y", "C="), {"A": "1", "B": "x=y", "C": ""}),
        (("A=1", "A=2"), {"A": "2"}),
        (("A", "=x", ""), {}),
    ],
)
def test_environment_entries_are_parsed(entries: tuple[str, ...], env: dict[str, str]) -> None:
    assert parse_environment(entries) == env


def test_a_rotated_secret_is_found_by_its_first_name() -> None:
    files = {"/run/secrets/key": TaskFile("secret", "key_v2", "/run/secrets/key", b"new")}
    secrets = task_context(make_task(), hostname="h", files=files).secrets
    assert secrets["key"] == secrets.get("key") == b"new"
    assert secrets == {"key_v2": b"new"}
    assert secrets.get("ke") is None


def test_secrets_and_configs_are_available_by_name() -> None:
    files = {
        "/run/secrets/a": TaskFile("secret", "a", "/run/secrets/a", b"hunter2"),
        "/etc/b": TaskFile("config", "b", "/etc/b", b"x"),
    }
    task = task_context(make_task(), hostname="h", files=files)
    assert (task.secrets, task.configs) == ({"a": b"hunter2"}, {"b": b"x"})
    assert "hunter2" not in repr(task)
    assert (task.name, task.slot, task.service_name, task.stop_grace_seconds) == (
        "web.1.t1",
        1,
        "web",
        10.0,
    )


def test_task_without_a_container_spec_is_rejected() -> None:
    task = Task("t1", "s1", TaskSpec(attachment=AttachmentSpec("c")))
    with pytest.raises(TaskRejected, match="container spec"):
        task_context(task, hostname="h")


@pytest.mark.parametrize(
    ("resource", "variables"),
    [
        (GenericResource("gpu", 2), {"DOCKER_RESOURCE_GPU": "2"}),
        (
            GenericResource("gpu", 1, numbered=("0",)),
            {"DOCKER_RESOURCE_GPU": "1", "PYSWARM_UNITS_GPU": "0"},
        ),
        (
            GenericResource("gpu", names=("x",), thousandths=250),
            {"DOCKER_RESOURCE_GPU": "x", "PYSWARM_UNITS_GPU": "x", "PYSWARM_SHARE_GPU": "0.25"},
        ),
    ],
)
def test_a_task_learns_its_units_and_shares(resource, variables) -> None:
    env = task_context(make_task(assigned_generic=(resource,)), hostname="h").env
    assert {name: value for name, value in env.items() if name.endswith("_GPU")} == variables


@pytest.mark.parametrize(("own", "expected"), [((), "10.0.0.1"), (("10.0.1.1/24",), "10.0.1.1")])
def test_the_ingress_address_counts_only_without_another(own, expected) -> None:
    networks = NetworkAttachment("ingress", ("10.0.0.1/24",)), NetworkAttachment("own", own)
    spec = TaskSpec(ContainerSpec("web"), networks=[NetworkAttachmentConfig("own")])
    task = replace(make_task(networks=networks), spec=spec)
    assert task_context(task, hostname="h").env["PYSWARM_TASK_ADDR"] == expected
