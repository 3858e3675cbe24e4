"""Lets a task that runs a Python function import what its node can import."""

from __future__ import annotations

import os
import site
import sys
import sysconfig

import attrs

from pyswarm.agent.executor import TaskContext


def with_import_path(task: TaskContext) -> TaskContext:
    """Return the task with this process's ``sys.path`` at the end of its ``PYTHONPATH``.

    The interpreter's own directories are left out. It finds them anyway, and they would break
    another Python version that the task starts.
    """
    own = (sysconfig.get_path("stdlib"), *site.getsitepackages())
    paths = [os.path.abspath(path) for path in sys.path if not str(path).startswith(own)]
    joined = os.pathsep.join(filter(None, (task.env.get("PYTHONPATH"), *paths)))
    return attrs.evolve(task, env={**task.env, "PYTHONPATH": joined})
