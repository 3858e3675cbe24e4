"""The container executor enforces which fields each engine supports."""

from __future__ import annotations

import pytest

from pyswarm._core.agent import TaskContext, TaskRejected
from pyswarm.executors.container.creation import create_body
from pyswarm.executors.container.field_support import check, dropped_limits, honours
from pyswarm.executors.container.ports import address_of_port, host_ports
from pyswarm.executors.field_support import Support
from pyswarm.model import ContainerSpec, Mount, Task, TaskSpec
from pyswarm.model.settings.host_ports import published_for
from pyswarm.model.specs import (
    BindOptions,
    CredentialSpec,
    Healthcheck,
    Privileges,
    TmpfsOptions,
    VolumeOptions,
)
from pyswarm.model.states import MountType


@pytest.mark.parametrize(
    ("container", "api", "reason"),
    [
        (
            ContainerSpec("x", healthcheck=Healthcheck(("CMD", "x"), start_interval=1.0)),
            (1, 41),
            "healthcheck.start_interval is not supported by this node's engine: "
            "its API is 1.41, and the field was added in 1.44",
        ),
        (
            ContainerSpec(
                "x", mounts=(Mount("/m", type=MountType.TMPFS, tmpfs=TmpfsOptions(options="exec")),)
            ),
            (1, 45),
            "mounts.tmpfs.options is not supported",
        ),
        (
            ContainerSpec("x", privileges=Privileges(credential_spec=CredentialSpec(file="x"))),
            (1, 47),
            "privileges.credential_spec is not supported",
        ),
    ],
)
def test_unsupported_fields_are_rejected_by_name(
    container: ContainerSpec, api: tuple[int, ...], reason: str
) -> None:
    with pytest.raises(TaskRejected) as caught:
        check(container, api)
    assert str(caught.value).startswith(reason)


def test_newer_api_version_supports_more_fields() -> None:
    name = "mounts.bind.create_mountpoint"
    bind = Mount("/m", "/x", type=MountType.BIND, bind=BindOptions(create_mountpoint=True))
    check(ContainerSpec("x", mounts=(bind,)), (1, 42))
    assert (honours((1, 41))[name], honours((1, 42))[name]) == (Support.REJECTED, Support.SUPPORTED)


@pytest.mark.parametrize(
    "options", ["exec,size=5", '[["exec"],["size","5"]]']
)  # by hand, by the API
def test_tmpfs_options_are_passed_to_the_engine(options: str) -> None:
    mount = Mount("/m", type=MountType.TMPFS, tmpfs=TmpfsOptions(options=options))
    container = ContainerSpec("x", mounts=(mount,))
    task = TaskContext(Task("t", "s", TaskSpec(container)), "n", "host", container, {})
    mounts = create_body(task, "x", {})["HostConfig"]["Mounts"]
    assert mounts[0]["TmpfsOptions"] == {"Options": [["exec"], ["size", "5"]]}


def test_ports_that_an_engine_without_a_network_does_not_publish_are_named() -> None:
    asked = {"PortBindings": {"80/tcp": [{"HostPort": "81"}]}}
    shown = {"NetworkSettings": {"Ports": {"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "81"}]}}}
    assert dropped_limits(asked, shown, ()) == []
    for nothing in ({}, {"80/tcp": None}, None):
        lost = {"NetworkSettings": {"Ports": nothing}}
        assert dropped_limits(asked, lost, ()) == ["published ports"]


def test_a_container_on_the_host_network_is_reached_at_the_port_in_its_variable() -> None:
    env = ["PYSWARM_PORT_8000_TCP=9003"]
    details = {"HostConfig": {"NetworkMode": "host"}, "Config": {"Env": env}}
    assert address_of_port(details, 8000, "tcp") == ("127.0.0.1", 9003)
    assert address_of_port(details, 8000, "udp") == ("127.0.0.1", 8000)


def test_podman_is_not_judged_by_its_api_version_alone() -> None:
    container = ContainerSpec("x", healthcheck=Healthcheck(("CMD", "x"), start_interval=1.0))
    check(container, (1, 44))
    with pytest.raises(TaskRejected, match=r"^healthcheck\.start_interval .* Podman"):
        check(container, (1, 44), is_podman=True)
    table = honours((1, 52), is_podman=True)
    assert table["mounts.volume.subpath"] is Support.REJECTED
    assert table["mounts.bind.read_only_force_recursive"] is Support.REJECTED


def test_bind_only_mount_options_are_sent_as_binds() -> None:
    volume = Mount("/v", "data", type=MountType.VOLUME, volume=VolumeOptions(no_copy=True))
    container = ContainerSpec("x", mounts=(volume,))
    task = TaskContext(Task("t", "s", TaskSpec(container)), "n", "host", container, {})
    files = {"/run/secrets/key": "/dev/shm/key"}
    assert "Binds" not in create_body(task, "x", files)["HostConfig"]
    host = create_body(task, "x", files, is_podman=True, has_selinux=True)["HostConfig"]
    assert host["Binds"] == ["data:/v:rw,nocopy", "/dev/shm/key:/run/secrets/key:ro,Z"]
    assert "Mounts" not in host


def test_the_ipv4_port_comes_first_if_docker_chose_another_one_for_ipv6() -> None:
    bindings = [{"HostIp": "::", "HostPort": "32768"}, {"HostIp": "0.0.0.0", "HostPort": "32769"}]
    found = host_ports({"NetworkSettings": {"Ports": {"80/tcp": bindings}}})
    assert [port.published_port for port in found] == [32769, 32768]
    for host, number in (("192.0.2.1", 32769), ("2001:db8::1", 32768)):
        assert published_for(found, (), 80, "tcp", host).published_port == number
