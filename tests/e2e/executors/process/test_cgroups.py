"""cgroup v2 support, tested on the host's real hierarchy if there is one.

A kernel that binds the CPU, memory and pids controllers to cgroup v1 still has a v2 hierarchy,
often with an unused controller. The same rules apply to that controller, so the tests use it.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from pyswarm._core.agent import task_context
from pyswarm._io.host.capabilities import can_make_namespaces
from pyswarm.executors import ProcessExecutor
from pyswarm.executors.process import cgroups
from pyswarm.executors.process.cgroups import CONTROLLERS, Cgroups
from pyswarm.executors.process.supervisor import Supervisor
from pyswarm.model import ContainerSpec, Task, TaskSpec
from pyswarm.model.resources import Limits, ResourceRequirements

pytestmark = pytest.mark.long

SPARE = (*CONTROLLERS, "hugetlb", "misc", "rdma")


def hierarchy() -> Path | None:
    """Return the writable cgroup v2 mount point, or None."""
    if can_make_namespaces():
        for line in Path("/proc/self/mounts").read_text(encoding="utf-8").splitlines():
            _, place, kind, options, *_ = line.split()
            if kind == "cgroup2" and "ro" not in options.split(","):
                return Path(place)
    return None


V2 = pytest.mark.skipif(hierarchy() is None, reason="no hierarchy of version 2 to write to")


@pytest.fixture
def unit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[Path, Cgroups, int]]:
    """Provide a cgroup with one process, like that of a systemd service, for a node to run in."""
    root = hierarchy()
    assert root is not None
    there = (root / "cgroup.controllers").read_text(encoding="ascii").split()
    used = tuple(name for name in SPARE if name in there)[:1]
    if not used:
        pytest.skip("version 2 has no controller here")
    try:
        (root / "cgroup.subtree_control").write_text(f"+{used[0]}", encoding="ascii")
    except OSError:
        pytest.skip("this process is not at the top of the hierarchy")
    monkeypatch.setattr(cgroups, "CONTROLLERS", used)
    monkeypatch.setattr(Cgroups, "_limit_files", lambda *_: {used[0]: {}})
    own = root / f"test:{os.urandom(4).hex()}.service"
    own.mkdir()
    os.setxattr(own, "trusted.delegate", b"1")
    (tmp_path / "cgroup").write_text(f"0::/{own.name}\n", encoding="ascii")
    with subprocess.Popen(["sleep", "1000"]) as process:
        try:
            (own / "cgroup.procs").write_text(str(process.pid), encoding="ascii")
            groups = Cgroups.find(root, tmp_path / "cgroup")
            yield own, groups, process.pid
            groups.close()
        finally:
            process.kill()
    own.rmdir()


def members(group: Path) -> list[int]:
    return [int(pid) for pid in (group / "cgroup.procs").read_text(encoding="ascii").split()]


@V2
async def test_task_cgroup_is_nested_in_the_node_cgroup(unit: tuple[Path, Cgroups, int]) -> None:
    own, groups, pid = unit
    script = "setsid sleep 1000 & cat /proc/$!/cgroup /proc/self/cgroup"
    container = ContainerSpec("host", command=("sh", "-c", script))
    limits = ResourceRequirements(Limits(pids=9))
    task = task_context(Task("t1", "s1", TaskSpec(container, resources=limits)), hostname="")
    async with ProcessExecutor() as executor:
        executor._preparer.limits = groups
        await executor.prepare(task)
        [directory] = own.glob("pyswarm-*/t1")
        assert list(directory.glob(f"{cgroups.CONTROLLERS[0]}.*"))  # its limits can be set
        assert members(own / cgroups.LEAF) == [pid]
        await executor.start("t1")
        assert (await executor.wait("t1")).code == 0
        assert not directory.exists()
        lines = [line.data.decode() async for line in executor.logs("t1")]
    places = [line.removeprefix("0::/") for line in lines if line.startswith("0::")]
    assert [own.parent / place for place in places] == [directory, directory]
    assert members(own) == [pid] and not list(own.glob("pyswarm*"))


@V2
def test_only_the_groups_of_ended_nodes_are_swept(
    unit: tuple[Path, Cgroups, int], tmp_path: Path
) -> None:
    own, groups, _ = unit
    [living] = groups.make("t1", ResourceRequirements())
    ended = own / f"pyswarm-{os.getpid()}-0"  # pids are not unique across namespaces
    (ended / "t2").mkdir(parents=True)
    Cgroups.find(own.parent, tmp_path / "cgroup").sweep()
    assert Path(living).exists() and not ended.exists()


@pytest.mark.usefixtures("as_root")
@pytest.mark.parametrize("version", [1, 2])
def test_limits_are_written_below_the_own_group(tmp_path: Path, version: int) -> None:
    mounts = [tmp_path] if version == 2 else [tmp_path / name for name in CONTROLLERS]
    for mount in mounts:
        (mount / "app").mkdir(parents=True)
        (mount / "app" / "cgroup.procs").touch()
    for group in (tmp_path, tmp_path / "app") if version == 2 else ():
        (group / "cgroup.controllers").write_text("cpu io memory pids", encoding="ascii")
    rows = "3:cpu,cpuacct:/app\n2:memory:/app\n1:pids:/app\n0::/app\n"
    (tmp_path / "cgroup").write_text(rows, encoding="ascii")
    groups = Cgroups.find(tmp_path, tmp_path / "cgroup")
    limits = Limits(memory_bytes=64 << 20, nano_cpus=10**9, pids=5)
    made = [Path(one) for one in groups.make("t1", ResourceRequirements(limits))]
    assert [path.parents[2] for path in made] == mounts
    written = {file.name: file.read_text() for path in made for file in path.iterdir()}
    wanted = {
        1: {"memory.limit_in_bytes": "67108864", "cpu.cfs_quota_us": "100000", "pids.max": "5"},
        2: {"memory.max": "67108864", "cpu.max": "100000 100000", "pids.max": "5"},
    }
    assert wanted[version].items() <= written.items()
    groups.close()


@pytest.mark.parametrize(("kills", "told"), [(0, False), (1, True)])
def test_out_of_memory_kills_are_read_from_the_cgroup(
    tmp_path: Path, kills: int, told: bool
) -> None:
    text = f"low 0\nhigh 0\nmax 12\noom 1\noom_kill {kills}\noom_group_kill 0\n"
    (tmp_path / "memory.events").write_text(text, encoding="ascii")
    supervisor = cast(Any, SimpleNamespace(cgroups=[str(tmp_path)], memory=None))
    assert Supervisor.was_out_of_memory(supervisor) is told


@pytest.fixture
def as_root(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 0)


def write_tree(top, files):
    for name, text in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)
    return top, top / "cgroup"


@pytest.mark.parametrize(
    "files",
    [
        {
            "cgroup": "0::/a/b/pyswarm.host",
            "cgroup.controllers": "cpu memory",
            "a/memory.max": "400",
            "a/cpu.max": "max 100000",
            "a/b/memory.max": "900",
            "a/b/cpu.max": "50000 100000",
            "a/b/pyswarm.host/memory.max": "max",
        },
        {
            "cgroup": "2:cpu,cpuacct:/a\n1:memory:/outside/the/container",
            "memory/memory.limit_in_bytes": "400",
            "cpu/cpu.cfs_quota_us": "500",
            "cpu/cpu.cfs_period_us": "1000",
            "cpu/a/cpu.cfs_quota_us": "-1",
            "cpu/a/cpu.cfs_period_us": "1000",
        },
    ],
)
def test_a_nodes_capacity_is_the_lowest_limit_above_it(tmp_path, files):
    assert cgroups.own_limits(*write_tree(tmp_path, files)) == (0.5, 400)


@pytest.mark.usefixtures("as_root")
@pytest.mark.parametrize(
    ("group", "has_cpu", "advice"),
    [("app.service", False, "Delegate=yes in app.service"), ("app", True, "missing controllers")],
)
def test_memory_is_polled_without_delegation_or_its_controller(tmp_path, group, has_cpu, advice):
    files = {"cgroup": f"0::/{group}", "cgroup.controllers": "cpu", f"{group}/cgroup.procs": ""}
    groups = Cgroups.find(*write_tree(tmp_path, files))
    wanted = ResourceRequirements(Limits(memory_bytes=1 << 30))
    assert groups.has("cpu") == has_cpu and groups.make("t1", wanted) == ()
    assert "polling" in groups.warning(wanted) and advice in groups.warning(wanted)
