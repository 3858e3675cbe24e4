"""A write of a task either reaches the place that its spec names and stays there, or fails."""

import pytest

from pyswarm import Cluster, SwarmError
from pyswarm.errors import TaskRejected
from pyswarm.executors import ProcessExecutor
from pyswarm.executors.volumes import Volumes
from pyswarm.model.specs import VolumeOptions
from support.sandbox import AS_ROOT

WRITE = ["sh", "-c", 'echo kept > "$PYSWARM_MOUNT_1/file"']
READ = ["sh", "-c", 'cat "$PYSWARM_MOUNT_1/file"']


class DictStorage(dict):
    def load(self):
        return dict(self)

    def write(self, changes):
        for key, value in changes.items():
            self.pop(key, None) if value is None else self.update({key: value})


async def test_a_given_executor_keeps_volumes_in_the_directory_of_its_node(tmp_path):
    for command, output in ((WRITE, ""), (READ, "kept\n")):
        async with Cluster.open_or_init(tmp_path, executor=ProcessExecutor(cpus=1)) as cluster:
            assert (await cluster.run(command, mounts=["rows:/rows"])).stdout == output


async def test_a_node_with_a_storage_needs_a_directory_only_for_named_volumes(tmp_path):
    storage = DictStorage()
    async with Cluster.init(storage=storage) as cluster:
        with pytest.raises(SwarmError, match=r"volume rows would be lost.*state_dir"):
            await cluster.run(WRITE, mounts=["rows:/rows"])
        assert (await cluster.run(WRITE, mounts=["/scratch"])).exit_code == 0
    async with Cluster.open(storage=storage, executor=ProcessExecutor(tmp_path)) as cluster:
        assert (await cluster.run(WRITE, mounts=["rows:/rows"])).exit_code == 0


def test_an_existing_volume_is_rejected_only_for_other_options(tmp_path):
    volumes, share = Volumes(tmp_path), {"type": "cifs", "device": "//files/a", "o": "pass=hunter2"}
    for options in (share, share, {}):
        volumes.ensure("rows", VolumeOptions(driver_options=options))
    with pytest.raises(TaskRejected, match="rows exists on this node with other") as caught:
        volumes.ensure("rows", VolumeOptions(driver_options=share | {"device": "//files/b"}))
    assert "hunter2" not in str(caught.value)
    with pytest.raises(TaskRejected, match="invalid option"):
        volumes.ensure("rows", VolumeOptions(driver_options={"colour": "red"}))


@AS_ROOT
async def test_a_new_file_beside_a_missing_target_fails_and_other_writes_succeed(tmp_path):
    (tmp_path / "out").mkdir()
    script = "cat app.conf > out/report && touch /run/app.pid && echo written; touch report"
    async with Cluster.init() as cluster:
        await cluster.configs.create("settings", "year=2026")
        configs = [f"source=settings,target={place}/app.conf" for place in (tmp_path, "/run")]
        result = await cluster.run(["sh", "-c", script], workdir=str(tmp_path), configs=configs)
    assert result.stdout == "written\n"
    assert result.exit_code and "Read-only file system" in result.stderr
    assert (tmp_path / "out" / "report").read_text() == "year=2026"
