"""A task with ``user`` can use its directory, its volumes, its ports and its credential."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

import pyswarm
from pyswarm.executors import ProcessExecutor
from pyswarm.model import Mount, VolumeOptions
from support.sandbox import AS_ROOT, NOBODY, PYTHONS, may_run, run, sh

pytestmark = [pytest.mark.long, AS_ROOT]

USER = f"{NOBODY}:{NOBODY}"


@pytest.fixture
def top() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:
        os.chmod(directory, 0o755)
        yield Path(directory)


async def test_a_new_volume_is_writable_for_the_tasks_user(top: Path) -> None:
    for name, owner, mode in (("home", NOBODY, 0o700), ("tmp", 0, 0o1777), ("srv", 0, 0o755)):
        for path in (top / name, top / f"{name}2"):
            path.mkdir()
            path.chmod(mode)
            os.chown(path, owner, owner)
    expected = {
        Mount(f"{top}/home", "home"): f"{NOBODY} 700",
        Mount(f"{top}/tmp", "tmp"): "0 1777",
        Mount(f"{top}/srv", "srv"): f"{NOBODY} 755",
        Mount(f"{top}/missing"): f"{NOBODY} 755",
        Mount(f"{top}/tmp2", "plain", volume=VolumeOptions(no_copy=True)): f"{NOBODY} 755",
        Mount(f"{top}/srv2", "created"): f"{NOBODY} 755",
    }
    script = "; ".join(f"touch {m.target}/f && stat -c '%u %a' {m.target}" for m in expected)
    async with ProcessExecutor() as executor:
        await executor.create_volume("created", {})
        task = sh(script, mounts=tuple(expected), user=USER)
        assert (await run(task, executor=executor))[1] == list(expected.values())


async def test_a_volume_with_data_or_a_reader_keeps_its_owner() -> None:
    mounts = Mount("/mnt/full", "full"), Mount("/mnt/empty", "empty", read_only=True)
    async with ProcessExecutor() as executor:
        await executor.create_volume("full", {})
        Path((await executor.volumes())[0].path, "data").touch()
        task = sh("stat -c %u /mnt/full /mnt/empty", mounts=mounts, user=USER)
        assert (await run(task, executor=executor))[1] == ["0", "0"]


async def test_a_volume_of_root_stays_writable_for_root_and_readable_for_others(top: Path) -> None:
    for name, owner, mode in (("www", NOBODY, 0o755), ("root", 0, 0o700), ("tmp", 0, 0o1777)):
        (top / name).mkdir()
        (top / name).chmod(mode)
        os.chown(top / name, owner, owner)
    mounts = tuple(Mount(f"{top}/{name}", name) for name in ("www", "root", "tmp"))
    script = "; ".join(f"touch {m.target}/f && stat -c '%u %a' {m.target}" for m in mounts)
    task = sh(script, mounts=mounts, capability_drop=("ALL",))
    assert (await run(task))[1] == ["0 755", "0 755", "0 1777"]


IN_A_CONTAINER = """
import sys
from pathlib import Path
from pyswarm import FailedPrecondition, Grants
from pyswarm.blocking import Cluster
from pyswarm.executors import ProcessExecutor
from pyswarm.model import Mount, MountType

top, python, packages = Path(sys.argv[1]), *sys.argv[2:]
state = top / ("long" * 20)
CONNECT = '''
from pyswarm.blocking import Cluster
with Cluster.connect() as cluster, cluster.lock("work"):
    print("connected")
'''
SERVE = '''
import os, socket, time
server = socket.create_server(("", int(os.environ["PYSWARM_PORT_80_TCP"])))
time.sleep(600)
'''
grants = Grants(locks=["work"])

def run(script, user="65534:65534", **options):
    done = cluster.run(["sh", "-c", script], user=user, timeout=100, **options)
    return done.stdout.strip() or done.error

# Without isolation, only the modes of the files protect them.
executor = ProcessExecutor(state / "tasks", isolate=False)
with Cluster.init(state_dir=state, executor=executor) as cluster:
    (state / "keys").chmod(0o644)
    old, new = (run("cd $PYSWARM_MOUNT_1; touch f; pwd", "", mounts=[f"{name}:/data"])
                for name in ("old", "new"))
    Path(old).parent.chmod(0o711)  # as before pyswarm 1.0
    write = "touch $PWD/f $PYSWARM_MOUNT_1/f $PYSWARM_MOUNT_2/f $PYSWARM_MOUNT_3/f && echo written"
    mounts = ["data:/data", Mount("/anonymous"), Mount("/t", type=MountType.TMPFS)]
    assert run(write, mounts=mounts) == "written"
    peek = f"for v in old new data; do test -r {Path(new).parents[1]}/$v/data/f && echo $v; done"
    assert run(f"{peek}; echo nothing", "1234:1234") == "nothing"
    for user in ("1234:1234", "65534:65534"):
        assert run("ls $PYSWARM_MOUNT_1", user, mounts=["data:/data"]) == "f"
    env = {"PYTHONPATH": packages, "CONNECT": CONNECT}
    assert run(f'{python} -c "$CONNECT"', env=env, grants=grants) == "connected"

    web = cluster.services.create(
        "web", command=[python, "-Sc", SERVE], user="1234", ports=[80], ready="tcp:80",
        grants=grants,
    )
    (task,) = web.wait_converged(timeout=100).tasks
    files = [path for path in state.rglob("*") if not path.is_dir() and "volumes" not in path.parts]
    assert any(path.is_socket() and path.parent.name == task.id for path in files)
    look = "; ".join(f"test -r {path} && echo {path}" for path in files) + "; echo nothing"
    assert run(look) == "nothing", run(look)

    top.chmod(0o700)
    assert run("touch f && echo started") == "started"
    try:
        sys.exit(f"a task without access to its volume ran: {run('true', mounts=['data:/data'])}")
    except FailedPrecondition as error:
        assert f"may not enter {top} " in str(error)
"""


@pytest.mark.skipif(not shutil.which("setpriv"), reason="setpriv is missing")
def test_a_task_of_another_user_works_on_a_node_in_a_default_container(top: Path) -> None:
    python = next(filter(may_run, PYTHONS), "")
    packages = [str(Path(pyswarm.__file__).parents[1]), *(p for p in sys.path if "-packages" in p)]
    readable = subprocess.run(["ls", *packages], user=NOBODY, capture_output=True).returncode == 0
    if not python or not readable:
        pytest.skip("an ordinary user cannot import pyswarm here")
    dropped = "-sys_admin,-sys_ptrace,-net_admin,-dac_read_search,-sys_resource"
    command = [sys.executable, "-c", IN_A_CONTAINER, top, python, os.pathsep.join(packages)]
    subprocess.run(["setpriv", "--bounding-set", dropped, *command], check=True, timeout=300)
