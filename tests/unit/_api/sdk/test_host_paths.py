"""Relative bind mount sources are resolved as in the docker CLI."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyswarm import Cluster, Daemon, InvalidArgument
from pyswarm._api.daemon import HostConfig, open_host
from pyswarm._api.daemon.control import serving
from pyswarm._api.sdk.workloads import services
from pyswarm.model import Mount, MountType, service_spec
from support.swarms import executor


@pytest.fixture(autouse=True)
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The caller's directory and home."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/me")
    return tmp_path


async def check(cluster: Cluster, here: Path) -> None:
    def sources(service: services.ServiceHandle) -> list[str]:
        assert service.spec.task.container is not None
        return [mount.source for mount in service.spec.task.container.mounts]

    bind = Mount("/c", "c", type=MountType.BIND)
    mounts = ["./a/../b:/b", "~/d:/d:ro", bind, "/e:/e", "volume:/f", "/g"]
    web = await cluster.services.create("web", image="sleeper", replicas=0, mounts=mounts)
    found = [f"{here}/b", "/home/me/d", f"{here}/c", "/e", "volume", ""]
    assert sources(web) == found
    await web.update(mount_add=["../h:/h"])
    assert sources(web) == [*found, f"{here.parent}/h"]
    for single in ("./j:/j", Mount("/k", "k", type=MountType.BIND)):
        await web.update(mount_add=single)
    assert sources(web)[-2:] == [f"{here}/j", f"{here}/k"]
    spec = service_spec("web", image="sleeper", replicas=0, mounts=[".:/all"])
    assert sources(await cluster.services.apply(spec)) == [str(here)]
    await web.refresh()
    await web.update(service_spec("web", image="sleeper", replicas=0, mounts=["./i:/i"]))
    assert sources(web) == [f"{here}/i"]
    for wrong in ("./a:/b", [7]):
        with pytest.raises(InvalidArgument, match="mount"):
            await web.update(mounts=wrong)  # type: ignore[arg-type]


async def test_relative_bind_sources_are_resolved_in_process(here: Path) -> None:
    async with Cluster.init(executor=executor()) as cluster:
        await check(cluster, here)


async def test_relative_bind_sources_are_resolved_by_the_daemon_client(
    here: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client resolves them, because the daemon may run in another directory."""
    monkeypatch.setattr(services, "resolved_in_caller", lambda given, current=None: given)
    config = HostConfig(state_dir=here, executor=executor, name="one")
    async with (
        open_host(config) as host,
        serving(host, here / "control.sock", Cluster),
        Daemon.connect(here / "control.sock") as daemon,
    ):
        await daemon.init(listen_addr="127.0.0.1:0")
        await check(daemon.cluster, here)
