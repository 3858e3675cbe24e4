"""Plug-in services, commands, time limits and volumes on real engines."""

import json
import shutil
from functools import partial
from pathlib import Path

import pytest
import trio

from pyswarm import Cluster, ContainerExecutor, FailedPrecondition, NotFound
from support.engines import IMAGE, NAMES, engine
from support.registries import registry
from support.swarms import until

pytestmark = [pytest.mark.long, pytest.mark.release]

LISTEN = """
import socket
server = socket.create_server("/run/docker/plugins/idle.sock", family=socket.AF_UNIX)
while True:
    server.accept()[0].close()
"""
CONFIG = {
    "entrypoint": ["/usr/bin/python3", "-c", LISTEN],
    "interface": {"types": ["docker.logdriver/1.0"], "socket": "idle.sock"},
    "env": [{"name": "ZONE", "settable": ["value"], "value": "none"}],
    "mounts": [
        {"source": "/usr", "destination": "/usr", "type": "bind", "options": ["bind", "ro"]}
    ],
}


async def has_failed(service, text):
    return any(text in task.err for task in await service.tasks())


async def push_plugin(docker, remote, directory):
    """Push a plug-in that borrows the host's Python, and return the privileges that it needs."""
    (directory / "rootfs/usr").mkdir(parents=True)
    for name in ("lib", "lib64"):
        (directory / "rootfs" / name).symlink_to(f"usr/{name}")
    (directory / "rootfs/version").write_text(remote)
    (directory / "config.json").write_text(json.dumps(CONFIG))
    cli = ["docker", "--config", directory, "-H", docker.address, "plugin"]
    for words in (["create", remote, directory], ["push", remote], ["rm", remote]):
        await trio.run_process([*cli, *words])
    return docker.ask("GET", "/plugins/privileges", {"remote": remote})


@pytest.mark.skipif(
    not (shutil.which("docker") and Path("/usr/bin/python3").exists()),
    reason="it needs the docker CLI and the system's Python",
)
async def test_a_plugin_is_installed_upgraded_and_removed_only_by_its_own_service(tmp_path):
    def plugins():
        return [
            (one["PluginReference"], one["Enabled"], *one["Settings"]["Env"])
            for one in docker.ask("GET", "/plugins")
        ]

    def node():
        executor = ContainerExecutor(docker.address, plugin_services=True)
        return Cluster.open_or_init(tmp_path / "state", executor=executor)

    with engine("docker") as docker:
        async with registry(tmp_path) as host:
            first, second = f"{host}/idle:1", f"{host}/idle:2"
            await push_plugin(docker, first, tmp_path / "1")
            privileges = await push_plugin(docker, second, tmp_path / "2")
            plugin = {"name": "idle", "remote": first, "privileges": privileges, "env": ["ZONE=a"]}
            async with node() as cluster:
                greedy = await cluster.services.create("greedy", plugin={"remote": first})
                await until(partial(has_failed, greedy, "privileges"))
                await greedy.remove(wait=True)

                driver = await cluster.services.create("driver", plugin=plugin)
                assert await driver.wait_converged()
                assert plugins() == [(first, True, "ZONE=a")]
                await driver.update(plugin={**plugin, "remote": second})
                await until(lambda: plugins() == [(second, True, "ZONE=a")])

                rival = await cluster.services.create("rival", plugin=plugin)
                await until(partial(has_failed, rival, "did not install it"))
                await rival.remove(wait=True)
            assert plugins() == [(second, True, "ZONE=a")]
            async with node() as cluster:
                await (await cluster.services.get("driver")).remove()
                await until(lambda: not plugins() and not docker.ask("GET", "/volumes")["Volumes"])


@pytest.mark.parametrize("name", NAMES)
async def test_commands_time_limits_and_volumes_work_with_containers(name, monkeypatch):
    async def sleeps():
        return "sleep 777" in (await task.run("ps")).stdout

    async def has_ended():
        return not await sleeps()

    with engine(name) as running:
        async with Cluster.init(executor=ContainerExecutor(running.address)) as cluster:
            keywords = {"image": IMAGE, "networks": ["host"], "stop_grace_period": 0}
            web = await cluster.services.create(
                command="sleep 600", user="guest", mounts=["src=data,dst=/data"], **keywords
            )
            await web.wait_converged()
            (task,) = await web.running()
            assert (await task.run("id -un")).stdout == "guest\n"
            for is_remote in (False, True):
                if is_remote:
                    check = "pyswarm.executors.task_commands._is_on_this_host"
                    monkeypatch.setattr(check, lambda *_: False)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(task.run, ["sh", "-c", "sleep 777; true"])
                    await until(sleeps)
                    nursery.cancel_scope.cancel()
                await until(has_ended)

            assert "time limit" in (await cluster.run("sleep 600", time_limit=1, **keywords)).error

            assert [(one.name, one.in_use) for one in await cluster.volumes.list()] == [
                ("data", True)
            ]
            with pytest.raises(FailedPrecondition):
                await cluster.volumes.remove("data")
            await web.remove(wait=True)
            await until(lambda: not running.containers())
            await cluster.volumes.remove("data")
            with pytest.raises(NotFound):
                await cluster.volumes.remove("data")
