"""The forms of Docker's guide to swarm mode work from Python."""

import os

import pytest
import trio

from pyswarm import CallableExecutor, FailedPrecondition, InvalidArgument, service_spec
from pyswarm.model.keywords.change import changed
from pyswarm.testing import LocalSwarm

PLUGIN = {"name": "sshfs", "remote": "registry.example/sshfs"}


def test_long_forms_mean_the_same_as_short_ones():
    ports = ["published=8080,target=80", "mode=host,target=53,protocol=udp"]
    mounts = ["type=volume,src=data,dst=/data", "type=bind,source=/a,destination=/b,readonly"]
    spec = service_spec("web", ports=ports, mounts=mounts)
    short = {"ports": ["8080:80", "53/udp@host"], "mounts": ["data:/data", "/a:/b:ro"]}
    assert spec == service_spec("web", **short)
    fewer = changed(spec, {"publish_rm": ports[0], "mount_rm": mounts[0]})
    assert fewer == service_spec("web", ports=ports[1:], mounts=mounts[1:])


def test_volume_options_can_repeat_and_be_quoted():
    text = 'src=v,dst=/v,volume-opt=type=nfs,"volume-opt=o=addr=192.0.2.1,rw",volume-opt=device=:/x'
    (mount,) = service_spec("web", mounts=[text]).task.container.mounts
    assert mount.volume.driver_options == {"type": "nfs", "o": "addr=192.0.2.1,rw", "device": ":/x"}


def test_a_tmpfs_has_an_octal_mode():
    (mount,) = service_spec(
        "web", mounts=["type=TMPFS,dst=/t,tmpfs-mode=770"]
    ).task.container.mounts
    assert (mount.tmpfs.mode, mount.tmpfs.size_bytes) == (0o770, 0)
    with pytest.raises(InvalidArgument, match="octal"):
        service_spec("web", mounts=["type=tmpfs,dst=/t,tmpfs-mode=rwx"])


async def test_removing_a_volume_waits_briefly_for_its_release():
    removed = []

    class Executor(CallableExecutor):
        volumes_in_use = volumes = create_volume = ()

        async def remove_volume(self, name):
            if trio.current_time() < released_at:
                raise FailedPrecondition("volume is in use")
            removed.append(name)

    async with LocalSwarm(1, 0, virtual_time=True, executor=lambda name: Executor()) as swarm:
        released_at = trio.current_time() + 5
        with pytest.raises(FailedPrecondition, match="in use"):
            await swarm["node-1"].volumes.remove("rows")
        await swarm["node-1"].volumes.remove("rows")
    assert removed == ["rows"]


async def test_health_does_not_say_that_a_task_stops_on_a_node_that_has_left():
    async def idle(task):
        await trio.sleep_forever()

    async with LocalSwarm(1, 1, virtual_time=True, images={"idle": idle}) as swarm:
        web = await swarm["node-1"].services.create("web", image="idle", replicas=2)
        await web.wait_converged()
        await swarm["node-2"].leave()
        await swarm.advance(1)
        (problem,) = (await swarm["node-1"].health()).problems
    assert "1 of 2 tasks run" in problem.message
    assert "stopping" not in problem.message


async def test_a_service_without_a_name_gets_a_random_one():
    async with LocalSwarm(1, 0, virtual_time=True) as swarm:
        keywords = {"image": "web", "replicas": 0, "mounts": ["type=bind,src=.,dst=/app"]}
        first, second = [await swarm["node-1"].services.create(**keywords) for _ in range(2)]
    assert first.name != second.name
    assert first.spec.task.container.mounts[0].source == os.getcwd()


@pytest.mark.parametrize(
    "keywords",
    [
        {"plugin": "sshfs"},
        {"plugin": {"name": "sshfs"}},
        {"plugin": {**PLUGIN, "name": "../containers"}},
        {"plugin": {**PLUGIN, "enabled": True}},
        {"plugin": {**PLUGIN, "env": "A=1"}},
        {"plugin": {**PLUGIN, "privileges": ["network"]}},
        {"plugin": PLUGIN, "image": "web"},
        {"plugin": PLUGIN, "mode": "replicated"},
    ],
)
def test_a_malformed_plugin_service_is_refused(keywords):
    with pytest.raises(InvalidArgument, match="plugin"):
        service_spec("driver", **keywords)


async def test_admission_sees_a_plugin_service_and_a_node_must_opt_in():
    seen = []

    def record(spec, request):
        seen.append(spec.task.generic.kind)

    async with LocalSwarm(1, 0, virtual_time=True, admission=[record]) as swarm:
        driver = await swarm["node-1"].services.create("driver", plugin=PLUGIN)
        await swarm.advance(1)
        assert "does not accept plug-in services" in (await driver.tasks())[0].err
        with pytest.raises(InvalidArgument):
            await driver.update(env={"A": "1"})
    assert seen == ["plugin"]
