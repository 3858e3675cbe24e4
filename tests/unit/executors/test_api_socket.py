"""Which socket a task gets for its mount of Docker's."""

from __future__ import annotations

from pathlib import Path

import attrs
import pytest

from pyswarm.executors import api_socket
from pyswarm.executors.api_socket import ApiSockets
from pyswarm.model import Mount
from pyswarm.model.states import MountType


def test_docker_socket_mount_resolves_to_the_right_source(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    docker = tmp_path / "docker.sock"
    monkeypatch.setattr(api_socket, "DOCKER_SOCKETS", (str(docker),))
    mount = Mount("/var/run/docker.sock", str(docker), type=MountType.BIND)
    read_only, other = attrs.evolve(mount, read_only=True), attrs.evolve(mount, source="/other")
    both = ApiSockets("/full", "/limited")
    assert [both.source_for(one) for one in (mount, read_only, other)] == [
        "/full",
        "/limited",
        "/other",
    ]
    assert ApiSockets("/full").source_for(read_only) == "/full"
    docker.touch()
    assert both.source_for(mount) == str(docker), "a daemon without an engine cannot replace one"
    assert attrs.evolve(both, has_engine=True).source_for(mount) == "/full"
