"""Executors run the tasks of a node.

:class:`ProcessExecutor` runs operating system processes, :class:`ContainerExecutor` runs containers
of Docker or Podman, and :class:`CallableExecutor` runs Python functions. They implement the
:class:`~pyswarm.agent.Executor` protocol, as your own class can. :mod:`pyswarm.testing.executors`
is the conformance test.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pyswarm.executors.bridge import ExecutorBridge, open_bridge
    from pyswarm.executors.container import ContainerExecutor
    from pyswarm.executors.function import CallableExecutor
    from pyswarm.executors.process.executor import ProcessExecutor
    from pyswarm.model.engine import Image

__all__ = [
    "CallableExecutor",
    "ContainerExecutor",
    "ExecutorBridge",
    "Image",
    "ProcessExecutor",
    "open_bridge",
]

_MODULES = {
    "CallableExecutor": "pyswarm.executors.function",
    "ContainerExecutor": "pyswarm.executors.container",
    "ExecutorBridge": "pyswarm.executors.bridge",
    "Image": "pyswarm.model.engine",
    "ProcessExecutor": "pyswarm.executors.process.executor",
    "open_bridge": "pyswarm.executors.bridge",
}

if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        """Import an executor on first use: each needs modules that not every system has."""
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return getattr(import_module(_MODULES[name]), name)
