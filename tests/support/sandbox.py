"""Runs single tasks with the process executor, as root or as an ordinary user."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from pyswarm._core.agent import Exited, task_context
from pyswarm._core.agent.executor import TaskFile
from pyswarm._io.host.capabilities import can_make_namespaces
from pyswarm.executors import ProcessExecutor
from pyswarm.model import ContainerSpec, Task, TaskSpec
from pyswarm.model.resources import GenericResource, ResourceRequirements

AS_ROOT = pytest.mark.skipif(not can_make_namespaces(), reason="this is not root on its own host")
NOBODY = 65534


def sh(script: str, **fields: object) -> ContainerSpec:
    return ContainerSpec("host", command=("sh", "-c", script), **fields)  # type: ignore[arg-type]


def file(path: str, data: bytes, kind: str = "secret", **fields: object) -> TaskFile:
    return TaskFile(kind, path.rpartition("/")[2], path, data, **fields)  # type: ignore[arg-type]


async def run(
    container: ContainerSpec,
    *files: TaskFile,
    limits: ResourceRequirements | None = None,
    executor: ProcessExecutor | None = None,
    generic: tuple[GenericResource, ...] = (),
) -> tuple[Exited, list[str]]:
    """Run one task through its lifecycle, and return its exit status and log lines."""
    spec = TaskSpec(container, resources=limits or ResourceRequirements())
    task = task_context(
        Task("t1", "s1", spec, assigned_generic=generic),
        hostname="here",
        files={one.path: one for one in files},
    )
    own = executor or ProcessExecutor()
    try:
        await own.prepare(task)
        await own.start("t1")
        exited = await own.wait("t1")
        lines = [line.data.decode() async for line in own.logs("t1")]
        await own.remove("t1")
        return exited, lines
    finally:
        if executor is None:
            await own.aclose()


async def lines(container: ContainerSpec, *files: TaskFile) -> list[str]:
    exited, found = await run(container, *files)
    assert exited == Exited(0), (exited, found)
    return found


PYTHONS = (sys.executable, os.path.realpath(sys.executable))  # a link may lead through /root


def may_run(python: str) -> bool:
    """Return whether an ordinary user can run this interpreter."""
    try:
        return not subprocess.run([python, "-I", "-S", "-c", ""], user=NOBODY, cwd="/").returncode
    except PermissionError:
        return False
