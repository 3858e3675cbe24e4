"""pyswarm deletes only what it wrote: the user's entries survive in every place that it cleans."""

import os
import stat
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

import pyswarm
from pyswarm._io.host.capabilities import can_make_namespaces
from pyswarm._io.host.temporary import PREFIX, remove_tree
from pyswarm._io.net.listener import ListenAddress, listening
from pyswarm.blocking import Cluster
from pyswarm.errors import FailedPrecondition, NotFound, WriteFailed
from pyswarm.executors import ProcessExecutor
from pyswarm.executors.volumes import Volumes
from pyswarm.storage import FileDirectory
from support.sandbox import AS_ROOT, NOBODY, run, sh
from support.server import soon

LOCAL = "127.0.0.1:0"  # only a node that listens has certificates
ENDED = "0" * 25  # the id of a task of an earlier run
SHARED_PLACES = (
    "state",
    "state/certificates",
    "state/raft",
    "state/tmp",
    "state/tasks",
    "state/tasks/tasks",
    "state/tasks/tasks.live",
    "state/tasks/volumes",
    "state/tasks/volumes/rows",
    "tmp",
    "backups",
    "backups/continuous/log",
    "backups/continuous/snapshots",
)
"""Places in which every kind of foreign entry stays."""
OWN_PLACES = (
    f"state/tasks/tasks/{ENDED}/work",
    f"state/tasks/tasks/{ENDED}/work/.pyswarm-code",
    f"state/tasks/volumes/{ENDED}.0.anonymous/data",
    f"state/tasks/tasks.live/{ENDED}",
    f"tmp/{PREFIX}12345678",
    "backups/copy.12345678.part",
    "restored.12345678.part",
)
"""Leftovers that are removed with all their files. Only mounts and the targets of links stay."""


def describe(path):
    info = path.lstat()
    content = path.read_bytes() if stat.S_ISREG(info.st_mode) else None
    return info.st_mode, info.st_uid, info.st_gid, content


class Planted:
    """Plants foreign entries, and remembers what they were like."""

    def __init__(self, top, stack):
        self.top, self._stack, self._before = top, stack, {}
        self.outside = self.folder(top / "outside")

    def file(self, path):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("the only copy")
        path.chmod(0o664)
        self._before[path] = describe(path)

    def folder(self, path):
        for name in ("file", "data/file", "logs/file", "work/file"):  # like a volume and a task
            self.file(path / name)
        path.chmod(0o775)
        self._before[path] = describe(path)
        return path

    def mount(self, path):
        if can_make_namespaces():
            path.mkdir(parents=True, exist_ok=True)
            subprocess.run(["mount", "--bind", self.outside, path], check=True)
            self._stack.callback(subprocess.run, ["umount", path], check=True)
            self._before[path / "file"] = describe(path / "file")

    def in_own_place(self, place):
        place.mkdir(parents=True, exist_ok=True)
        (place / "link").symlink_to(self.outside)
        self.mount(place / "deep/mount")

    def in_shared_place(self, place):
        self.file(place / "swarm-shop.key")
        self.folder(place / "folder")
        for link in (place / "link", place / ("1" * 25), place / f"{PREFIX}link"):
            link.symlink_to(self.outside)
            self._before[link] = describe(link)
        self.mount(place / "mount")

    def check(self, step):
        now = {path: os.path.lexists(path) and describe(path) for path in self._before}
        assert [path for path in now if now[path] != self._before[path]] == [], step


@pytest.fixture
def planted(tmp_path, monkeypatch):
    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    with ExitStack() as stack:
        yield Planted(tmp_path, stack)


def run_job(cluster, script, **options):
    job = cluster.services.create(
        "job", command=["sh", "-c", script], mode="replicated-job", **options
    )
    assert isinstance(job.wait_converged(timeout=60), pyswarm.Converged)
    job.remove()


def test_foreign_entries_survive_the_life_of_a_node(planted):
    top, state = planted.top, planted.top / "state"
    backup = pyswarm.BackupPolicy(top / "backups/continuous", secret="s" * 43)
    with Cluster.open_or_init(state, backup=backup, listen_addr=LOCAL) as cluster:
        run_job(cluster, "true", mounts=["rows:/rows", "unused:/unused"])
    for place in SHARED_PLACES:
        planted.in_shared_place(top / place)
    for place in OWN_PLACES:
        planted.in_own_place(top / place)
        (top / place / ".making").touch()
    (state / "tasks/tasks" / ENDED / "logs").mkdir()

    with Cluster.open_or_init(state, backup=backup, listen_addr=LOCAL) as cluster:
        planted.check("start")
        web = cluster.services.create("web", command=["sleep", "600"], stop_grace_period=0)
        web.wait_converged(timeout=60)
        cluster.crash()
    with Cluster.open_or_init(state, backup=backup, listen_addr=LOCAL) as cluster:
        planted.check("crash and restart")
        cluster.services.get("web").wait_converged(timeout=60)
        (task,) = (task for task in cluster.tasks.list() if str(task.state) == "running")
        work = state / "tasks/tasks" / task.id / "work"
        planted.in_own_place(work)
        cluster.services.get("web").remove()
        soon(lambda: not os.path.lexists(work / "link"), pause=0.02)
        planted.check("removal of a task")
        cluster.volumes.remove("rows")
        assert not (state / "tasks/volumes/rows/data").exists()
        planted.check("removal of a volume")
        cluster.backup(top / "backups/copy")
        planted.check("backup")
    pyswarm.restore(top / "backups/copy", top / "restored")
    planted.check("restore")
    assert [place for place in OWN_PLACES if os.path.lexists(top / place / "link")] == []

    assert Volumes(state / "tasks/volumes").prune() == ["unused"]
    planted.check("prune")
    with Cluster.open(state, force_new_cluster=True) as cluster:
        planted.check("recovery")
        cluster.leave(force=True)
    planted.check("leave")
    assert sorted(os.listdir(state / "certificates")) == sorted(os.listdir(state / "tmp"))
    assert sorted(os.listdir(state / "raft")) == sorted(os.listdir(state / "tmp"))
    for end_state in (FileDirectory.set_aside, FileDirectory.wipe):
        with Cluster.open_or_init(state, listen_addr=LOCAL):
            pass
        end_state(state)
        planted.check(end_state.__name__)
        assert sorted(os.listdir(state / "certificates")) == sorted(os.listdir(state / "tmp"))
    with Cluster.open(state / "set-aside-1") as cluster:
        assert cluster.services.list() == []


@pytest.mark.parametrize("by_daemon", [False, True])
def test_leaving_removes_the_keys_despite_an_error(tmp_path, by_daemon):
    with Cluster.open_or_init(tmp_path, listen_addr=LOCAL) as cluster:
        keys = (tmp_path / "keys").read_bytes()
        (tmp_path / "certificates/.swarm-node.crt").mkdir()  # it cannot be unlinked
        if not by_daemon:
            with pytest.raises(WriteFailed):
                cluster.leave(force=True)
            assert (tmp_path / "keys").read_bytes() != keys
    if by_daemon:
        with pytest.raises(WriteFailed):
            FileDirectory.wipe(tmp_path)
        assert not {"keys", "state", "raft"} & set(os.listdir(tmp_path))
    assert os.listdir(tmp_path / "certificates") == [".swarm-node.crt"]


async def test_an_executor_in_the_nodes_directory_keeps_its_volumes(tmp_path, caplog):
    async with ProcessExecutor(tmp_path / "tasks") as executor:
        for name in ("logs", "work"):
            await executor.create_volume(name, {})
    async with ProcessExecutor(tmp_path):
        assert f"kept in {tmp_path / 'tasks'}" in caplog.text
    async with ProcessExecutor(tmp_path / "tasks") as executor:
        assert [volume.name for volume in await executor.volumes()] == ["logs", "work"]


async def test_the_leftovers_of_a_task_with_a_chosen_id_are_removed(tmp_path):
    for name in ("logs", "work"):
        (tmp_path / "tasks/t1" / name).mkdir(parents=True)
    (tmp_path / "tasks/t1").chmod(0o711)
    async with ProcessExecutor(tmp_path):
        assert os.listdir(tmp_path / "tasks") == []


async def test_a_folder_that_is_no_volume_cannot_be_removed(planted):
    planted.file(planted.top / "volumes/photos/one")
    async with ProcessExecutor(planted.top) as executor:
        with pytest.raises(NotFound):
            await executor.remove_volume("photos")
    planted.check("removal")


@AS_ROOT
async def test_a_volume_with_a_mount_stays_a_volume_and_is_reported_once(planted, caplog):
    async with ProcessExecutor(planted.top) as executor:
        await executor.create_volume("rows", {"kept": "yes"})
        planted.mount(data := planted.top / "volumes/rows/data")
        for _ in range(2):
            with pytest.raises(FailedPrecondition, match="cannot be deleted"):
                await executor.remove_volume("rows")
        assert [volume.labels for volume in await executor.volumes()] == [{"kept": "yes"}]
    planted.check("removal")
    assert caplog.messages == [f"a clean-up has left '{data}' in place: it is a mount point"]


@AS_ROOT
def test_a_supervisor_removes_no_file_from_a_mount_among_the_secrets(planted):
    with Cluster.init(executor=ProcessExecutor(isolate=False)) as cluster:
        cluster.secrets.create("token", b"x")
        script = f'echo "$PYSWARM_SECRETS_DIR" > {planted.top}/where; exec sleep 600'
        web = cluster.services.create("web", command=["sh", "-c", script], secrets=["token"])
        where = planted.top / "where"
        secrets = Path(soon(lambda: where.exists() and where.read_text().strip(), pause=0.02))
        planted.mount(secrets / "mount")
        web.remove()
        soon(lambda: not (secrets / "token").exists(), pause=0.02)
    planted.check("removal")


async def test_a_file_that_has_replaced_a_socket_stays(planted):
    path = planted.top / "api.sock"
    async with listening([ListenAddress(path=str(path))]):
        path.unlink()
        planted.file(path)
    planted.check("close")


def test_a_link_in_place_of_a_tree_is_not_followed(planted):
    (planted.top / "link").symlink_to(planted.outside)
    remove_tree(planted.top / "link")
    planted.check("removal")


@pytest.mark.parametrize("mode", [0o700, 0o755, 0o2775, 0o1777])
async def test_an_existing_directory_keeps_its_mode(tmp_path, mode):
    places = [tmp_path, tmp_path / "tasks", tmp_path / "volumes"]
    for place in places:
        place.mkdir(exist_ok=True)
        place.chmod(mode)
    async with ProcessExecutor(tmp_path) as executor:
        await executor.create_volume("rows", {})
        await run(sh("true"), executor=executor)
    assert [stat.S_IMODE(place.stat().st_mode) for place in places] == [mode] * 3


@AS_ROOT
async def test_a_task_of_another_user_adds_only_the_permission_to_pass():
    with tempfile.TemporaryDirectory(dir="/tmp") as root:
        async with ProcessExecutor(root) as executor:
            _, output = await run(sh("pwd", user=str(NOBODY)), executor=executor)
        assert output == [f"{root}/tasks/t1/work"]
        assert stat.S_IMODE(os.stat(root).st_mode) == 0o701


@pytest.mark.parametrize("inner", ["", "logs"])
async def test_a_half_created_task_directory_with_a_programs_own_id_is_removed(tmp_path, inner):
    (task := tmp_path / "tasks" / "t1").joinpath(inner).mkdir(parents=True)
    task.chmod(0o711)
    async with ProcessExecutor(tmp_path):
        assert not task.exists()
