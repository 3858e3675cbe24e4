"""Kills a process node between every two steps of preparing and starting a task.

``python -m e2e.process_crash_points node|below [DIRECTORY]`` runs nodes until one of them finishes.
Node N is killed at step N, counted in the node itself (``node``) or in the processes that it starts
(``below``). A step is a Python audit event for a file, directory, process or system call. After
each crash, the node's processes must exit by themselves, and the next node must clean up everything
else. The program prints the number of steps, or raises an error that lists the leftovers.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from ctypes import CDLL
from pathlib import Path

import trio

from pyswarm._core.agent import TaskContext, task_context
from pyswarm._core.agent.executor import TaskFile
from pyswarm.executors import ProcessExecutor
from pyswarm.executors.directories import MEMORY_PLACE
from pyswarm.executors.process import launcher
from pyswarm.model import ContainerSpec, Mount, Task, TaskSpec
from pyswarm.model.resources import Limits, ResourceRequirements
from pyswarm.model.specs import VolumeOptions
from pyswarm.model.states import MountType
from support.private_namespaces import groups_of, mounted, take_leave

NODE_STEPS = (
    *("open", "os.mkdir", "os.chmod", "os.chown", "os.rename", "os.remove", "os.rmdir"),
    *("os.fork", "subprocess.Popen", "socket.__new__", "socket.sendmsg", "fcntl.flock"),
    "ctypes.dlsym",
)
TASK_STEPS = (
    *("open", "os.mkdir", "os.listdir", "os.chmod", "os.fork", "os.exec", "setrlimit"),
    *("ctypes.dlopen", "ctypes.dlsym", "socket.sendmsg"),
)
TMPFS = {"type": "tmpfs", "device": "tmpfs", "o": "size=64k"}
PATIENCE_S = 60
PR_SET_CHILD_SUBREAPER = 36

BELOW = """
import os as _os, sys as _sys
_steps = 0
def _hook(name, _):
    global _steps
    if name in {names!r}:
        _steps += 1
        if _steps == {number}:
            _os.kill({node}, 9)
_sys.addaudithook(_hook)
"""


def task() -> TaskContext:
    """Return a task that uses mounts, limits and a secret."""
    container = ContainerSpec(
        "host",
        command=("sleep", "1000"),
        hostname="x",
        mounts=(
            *(Mount("/data", "vv"), Mount("/any"), Mount("/tm", type=MountType.TMPFS)),
            Mount("/mounted", "ww", volume=VolumeOptions(driver_options=TMPFS)),
        ),
    )
    limits = ResourceRequirements(Limits(10**9, 256 << 20, 2000))
    secret = TaskFile("secret", "pw", "/run/secrets/pw", b"hunter2")
    return task_context(
        Task("t1", "s1", TaskSpec(container, resources=limits)),
        hostname="",
        files={secret.path: secret},
    )


async def live(directory: Path | None, counting: Callable[[bool], None]) -> None:
    """Prepare and start a task, and call ``counting`` before and after those steps."""
    async with ProcessExecutor(directory) as executor:
        counting(True)
        await executor.prepare(task())
        await executor.start("t1")
        counting(False)


def node(directory: Path | None, number: int, *, below: bool) -> None:
    """Run a node in a forked process, and kill it at step ``number``."""
    taken = 0
    begun = False

    def hook(name: str, _: object) -> None:
        nonlocal taken
        if begun and name in NODE_STEPS:
            taken += 1
            if taken == number:
                os.kill(os.getpid(), signal.SIGKILL)

    def counting(on: bool) -> None:
        nonlocal begun
        begun = on

    if below:
        own = launcher.source
        text = BELOW.format(names=TASK_STEPS, number=number, node=os.getpid())
        told = {name: own(name) for name in (launcher.ZYGOTE, *launcher.PROGRAMS)}
        told[launcher.PROGRAMS[0]] += text
        vars(launcher)["source"] = told.__getitem__
    else:
        sys.addaudithook(hook)
    trio.run(live, directory, counting)
    os._exit(0)


def reaped(pid: int) -> bool:
    """Wait for a node and its descendants.

    Return whether the node finished without being killed.
    """
    through = False
    while True:
        try:
            found, status = os.waitpid(-1, 0)
        except ChildProcessError:
            return through
        if found == pid:
            through = os.waitstatus_to_exitcode(status) == 0
            assert through or os.WTERMSIG(status) == signal.SIGKILL, status


def left(directory: Path | None, pid: int) -> list[str]:
    """Return the files and cgroups that a node has leaked."""
    temporary = Path(os.environ["TMPDIR"])
    found = [str(path) for path in (*temporary.iterdir(), *MEMORY_PLACE.iterdir())]
    if directory is not None:
        kept = {"tasks.lock", "tasks", "volumes", "volumes/vv", "volumes/ww"}
        paths = {str(path.relative_to(directory)) for path in directory.rglob("*")}
        found += [one for one in paths - kept if not one.startswith(("volumes/vv/", "volumes/ww/"))]
    return [*found, *groups_of(pid)]


def look(directory: Path | None, pid: int, mounts: list[str]) -> None:
    """Start another executor, and check that it has removed all leftovers."""

    async def start() -> None:
        async with ProcessExecutor(directory):
            pass

    trio.run(start)
    assert not left(directory, pid), left(directory, pid)
    assert not mounted(mounts), mounted(mounts)


def main(whose: str, directory: Path | None) -> None:
    take_leave()
    CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    mounts = mounted()
    through, number = False, 0
    while not through:
        number += 1
        signal.alarm(PATIENCE_S)
        pid = os.fork()
        if pid == 0:
            node(directory, number, below=whose == "below")
        through = reaped(pid)
        look(directory, pid, mounts)
    print(number - 1)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]) if sys.argv[2:] else None)
