"""A plug-in needs its node's consent, and stays installed for as long as its service needs it."""

from types import SimpleNamespace

import pytest

from pyswarm import CallableExecutor, ContainerExecutor
from pyswarm.executors.container import plugins
from pyswarm.testing import LocalSwarm
from support.held_objects import hang


def test_a_container_executor_installs_plugins_only_if_it_has_opted_in(tmp_path):
    address = f"unix://{tmp_path}/engine.sock"
    assert ContainerExecutor(address)._plugin_tasks is None
    assert ContainerExecutor(address, plugin_services=True)._plugin_tasks is not None


@pytest.mark.long
@pytest.mark.parametrize("history", [1, 2])
async def test_a_plugin_stays_during_the_maintenance_of_its_node(history, monkeypatch):
    removals = []

    async def nothing(*arguments):
        pass

    async def remove(plugin):
        removals.append(plugin)

    def executor(name):
        made, client = CallableExecutor({}), SimpleNamespace(version=nothing, is_podman=False)
        made._plugin_tasks = plugins.PluginTasks(client, nothing)
        return made

    monkeypatch.setattr(plugins._Plugin, "install", nothing)
    monkeypatch.setattr(plugins._Plugin, "watch", hang)
    monkeypatch.setattr(plugins._Plugin, "remove", remove)
    async with LocalSwarm(1, 1, executor=executor, virtual_time=True) as swarm:
        cluster = swarm["node-1"]
        await cluster.update(task_history_retention_limit=history)
        driver = await cluster.services.create("driver", plugin={"remote": "registry.example/nfs"})
        for _ in range(history + 2):
            await driver.update(force=True)
            await swarm.advance(12)
        assert removals == []
        for _ in range(2):
            await (await cluster.nodes.get("node-2")).update(availability="drain")
            await swarm.advance(2)
            await swarm.restart(await swarm.crash("node-2"))
            await swarm.advance(2)
            assert removals == []
            await (await cluster.nodes.get("node-2")).update(availability="active")
            await swarm.advance(8)
            assert removals == []
        await swarm.crash("node-2")
        await swarm.advance(40)
        await swarm.restart("node-2")
        await swarm.advance(10)
        assert (len(await driver.running()), removals) == (2, [])
        await driver.remove()
        await swarm.advance(2)
        assert len(removals) == 2
