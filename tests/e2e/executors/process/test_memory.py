"""Without cgroups, a memory limit counts the memory that a task uses, not its address space."""

from __future__ import annotations

import sys

import pytest

from pyswarm._core.agent import Exited, task_context
from pyswarm.executors import ProcessExecutor
from pyswarm.executors.process.cgroups import Cgroups
from pyswarm.model import ContainerSpec, Task, TaskSpec
from pyswarm.model.resources import Limits, ResourceRequirements

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux limits memory"),
]

LIMIT = 64 << 20
RESERVES = """
unused = mmap.mmap(-1, 1 << 30, mmap.MAP_PRIVATE)
for _ in range(100):
    threading.Thread(target=time.sleep, args=(0.3,)).start()
"""
SHARES = """
data = b"x" * (30 << 20)
os.fork(), os.fork()
time.sleep(0.4)
"""
SPAWNS = """
os.mkfifo("gate")
os.posix_spawnp("sh", ["sh", "-c", "sleep 0.6; : > gate"], os.environ)
data = b"x" * (40 << 20)
wait_before_exec = (os.POSIX_SPAWN_OPEN, 0, "gate", os.O_RDONLY, 0)
os.posix_spawnp("true", ["true"], os.environ, file_actions=[wait_before_exec])
"""
GROWS = """
data = b"x" * (100 << 20)
time.sleep(600)
"""
GROWS_TOGETHER = """
os.fork(), os.fork()
data = b"x" * (25 << 20)
time.sleep(600)
"""
KILLED = Exited(137, "out of memory")


@pytest.mark.parametrize(
    ("program", "expected"),
    [
        *((program, Exited(0)) for program in (RESERVES, SHARES, SPAWNS)),
        *((program, KILLED) for program in (GROWS, GROWS_TOGETHER)),
    ],
    ids=["reserves", "shares", "spawns", "grows", "grows together"],
)
async def test_only_a_task_that_exceeds_its_limit_is_killed(program, expected, monkeypatch) -> None:
    monkeypatch.setattr(Cgroups, "find", lambda: Cgroups(0))
    command = (sys.executable, "-Sc", f"import mmap, os, threading, time\n{program}")
    limits = ResourceRequirements(Limits(memory_bytes=LIMIT))
    spec = TaskSpec(ContainerSpec("host", command=command), resources=limits)
    async with ProcessExecutor() as executor:
        await executor.prepare(task_context(Task("t1", "s1", spec), hostname=""))
        await executor.start("t1")
        assert await executor.wait("t1") == expected
