"""A node embedded in an application's process: working directory, forks, inherited settings."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from pyswarm import CallableExecutor, Cluster, InvalidArgument, ProcessExecutor, Unavailable
from pyswarm.raft import Entry, EntryKind
from pyswarm.storage import Batch, DiskThread, FileStorage, Identity
from support.swarms import WAIT_S, executor, free_ports

pytestmark = pytest.mark.long

LINUX = pytest.mark.skipif(sys.platform != "linux", reason="uses processes as tasks")


def run(program: str, *args: object, **env: str) -> None:
    """Run a program that changes its whole process, and fail if one of its assertions does."""
    command = [sys.executable, "-c", program, *map(str, args)]
    done = subprocess.run(command, env=os.environ | env, capture_output=True, timeout=WAIT_S)
    assert done.returncode == 0, done.stderr.decode()


@pytest.fixture
def places(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> tuple[Path, Path]:
    """Two empty directories, of which the first is the working directory."""
    home, other = tmp_path / "home", tmp_path / "other"
    home.mkdir(), other.mkdir()
    monkeypatch.chdir(home)
    return home, other


async def test_relative_state_directory_is_unaffected_by_chdir(places) -> None:
    home, other = places
    opening = Cluster.init(state_dir="state", executor=executor())
    os.chdir(other)
    async with opening as cluster:
        await cluster.update(snapshot_interval=2)
        for number in range(6):
            await cluster.configs.create(f"c{number}", "x")
    async with Cluster.open(home / "state", executor=executor()) as cluster:
        assert len(await cluster.configs.list()) == 6
    assert not list(other.iterdir())


@pytest.mark.parametrize("change", ["chdir", "link"])
async def test_leaving_deletes_only_the_own_state(places, change) -> None:
    home, other = places
    async with Cluster.init(state_dir=other / "state", executor=executor()):
        pass
    others = sorted(other.rglob("*"))
    link = home.parent / "current"
    link.symlink_to(home)
    given = "state" if change == "chdir" else link / "state"
    async with Cluster.init(state_dir=given, executor=executor()) as cluster:
        os.chdir(other)
        link.unlink(), link.symlink_to(other)
        await cluster.leave(force=True)
    assert sorted(other.rglob("*")) == others
    assert not list(home.glob("state/raft/*"))


def test_relative_raft_log_path_is_unaffected_by_chdir(places) -> None:
    home, other = places
    log = FileStorage(Path("raft"), Identity("group", "member"), None, DiskThread())
    log.load()
    os.chdir(other)
    assert log.write([Batch(entries=[Entry(1, 1, EntryKind.NORMAL, b"x")])]) is None
    log.close_blocking()
    assert (home / "raft" / "manifest").exists() and not list(other.iterdir())


def test_a_relative_path_needs_a_working_directory(places) -> None:
    places[0].rmdir()
    with pytest.raises(InvalidArgument, match="working directory no longer exists"):
        Cluster.init(state_dir="state")


@pytest.mark.parametrize("kind", [CallableExecutor, ProcessExecutor])
async def test_an_executor_reports_the_present_host_name(kind, monkeypatch) -> None:
    async with kind() as unnamed, kind(hostname="given") as named:
        monkeypatch.setattr(socket, "gethostname", lambda: "renamed")
        assert (unnamed.describe().hostname, named.describe().hostname) == ("renamed", "given")


FORKS = """
import os, socket, sys, time
from pyswarm import FailedPrecondition
from pyswarm.blocking import Cluster

state, port, published = sys.argv[1:]
(told, tell), (wait, release) = os.pipe(), os.pipe()
with Cluster.init(state_dir=state, listen_addr=f"127.0.0.1:{port}") as cluster:
    web = cluster.services.create(
        "web", image="host", command=["sleep", "600"], ports=[f"{published}:80"]
    )
    web.wait_converged(timeout=60)
    client = socket.create_connection(("127.0.0.1", int(port)), 10)
    time.sleep(0.1)
    if not (child := os.fork()):
        os.close(release)
        refused = b""
        for call in (lambda: web.scale(2), lambda: cluster.is_leader):
            try:
                call()
            except FailedPrecondition:
                refused += b"no "
        os.write(tell, refused or b"none")
        os.read(wait, 1)
        sys.exit(0)
    os.close(tell)
    assert os.read(told, 100) == b"no no "
assert client.recv(1) == b"", "the connection ends with the node"
socket.create_server(("", int(published))).close()
with Cluster.open(state) as cluster:
    os.close(release)
    assert os.waitpid(child, 0)[1] == 0, "the child leaves the block without stopping anything"
    assert cluster.services.get("web").spec.mode.replicas == 1
"""


@LINUX
def test_a_forked_child_holds_no_lock_or_port_and_cannot_call(tmp_path: Path) -> None:
    run(FORKS, tmp_path, *free_ports(2))


FORKED_CLIENT = """
import os, sys
from pyswarm import FailedPrecondition
from pyswarm.blocking import Cluster

with Cluster.init(state_dir=sys.argv[1], own_process=True) as cluster:
    assert cluster.is_leader
    if not (child := os.fork()):
        try:
            cluster.is_leader
        except FailedPrecondition:
            os._exit(0)
        os._exit(1)
    assert os.waitpid(child, 0)[1] == 0, "the child got an answer that is never updated"
    assert cluster.is_leader
"""


@LINUX
def test_a_forked_child_of_a_client_cannot_ask_whether_it_leads(tmp_path: Path) -> None:
    run(FORKED_CLIENT, tmp_path)


SETTINGS = """
import os, socket, stat, sys
from pathlib import Path
from pyswarm.blocking import Cluster

top, mask = Path(sys.argv[1]), int(sys.argv[2], 8)
socket.setdefaulttimeout(0)
os.umask(mask)
with Cluster.init(state_dir=top / "new" / "state", listen_addr="127.0.0.1:0") as cluster:
    cluster.secrets.create("key", "\\u20ac")
    script = 'cat "$PYSWARM_SECRETS_DIR"/*; echo " $0 $WORD"'
    job = cluster.services.create(
        "job", image="host", command=["sh", "-c", script, "\\xe9"], env={"WORD": "\\xfc"},
        secrets=["source=key,target=cl\\xe9"], mode="replicated-job", restart_condition="none",
    )
    outcome = job.wait_converged(timeout=60)
    assert [line.text for line in job.logs()] == ["\\u20ac \\xe9 \\xfc"], ascii(outcome)
    cluster.backup(top / "backup")
    for path in top.rglob("*"):
        mode = stat.S_IMODE(path.lstat().st_mode)
        assert mode & 0o400 and not mode & 0o022, (path, oct(mode))
assert os.umask(0) == mask
"""


@LINUX
@pytest.mark.parametrize("mask", ["777", "0"])
def test_socket_timeout_umask_and_locale_do_not_matter(tmp_path: Path, mask: str) -> None:
    run(SETTINGS, tmp_path, mask, LC_ALL="C", PYTHONCOERCECLOCALE="0", PYTHONUTF8="0")


NO_DESCRIPTORS = """
import os, resource, sys, time
from pyswarm import CallableExecutor
from pyswarm.blocking import Cluster
from concurrent.futures import ThreadPoolExecutor

with Cluster.init(state_dir=sys.argv[1], executor=CallableExecutor()) as cluster:
    resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))
    cluster.status(), cluster.configs.create("first", "x")
    held = []
    with ThreadPoolExecutor() as pool:
        try:
            while True:
                held.append(os.open(os.devnull, os.O_RDONLY))
        except OSError:
            pass
        writes = pool.map(lambda n: cluster.configs.create(f"c{n}", bytes(450_000)), range(40))
        while not (error := cluster.status().log.disk_error):
            time.sleep(0.02)
        for descriptor in held:
            os.close(descriptor)
    assert "Too many open files" in error and len(list(writes)) == 40
"""


def test_a_manager_continues_when_descriptors_are_free_again(tmp_path: Path) -> None:
    run(NO_DESCRIPTORS, tmp_path)


async def test_relative_socket_path_is_unaffected_by_chdir(places) -> None:
    home, other = places
    for url in ("./control.sock", "unix://control.sock", Path("control.sock")):
        os.chdir(home)
        connecting = Cluster.connect(url)
        os.chdir(other)
        with pytest.raises(Unavailable, match=f"no daemon listens at {home}/control.sock"):
            async with connecting:
                pass
