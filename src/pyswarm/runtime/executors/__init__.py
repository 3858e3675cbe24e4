"""Executors, which run tasks, and the bridge that connects them to the agent.

:class:`ProcessExecutor` runs operating system processes (Unix), :class:`CallableExecutor` runs
async Python functions anywhere. Both implement :class:`pyswarm.agent.Executor`, as any other class
may; :mod:`pyswarm.testing.executors` is its conformance test.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pyswarm.model.engine import Image
from pyswarm.runtime.executors.bridge import ExecutorBridge, open_bridge
from pyswarm.runtime.executors.callable import CallableExecutor

if TYPE_CHECKING:
    from pyswarm.runtime.executors.process import ProcessExecutor

__all__ = ["CallableExecutor", "ExecutorBridge", "Image", "ProcessExecutor", "open_bridge"]


def __getattr__(name: str) -> Any:
    """Import ``ProcessExecutor`` on first use: it needs modules that only Unix has."""
    if name == "ProcessExecutor":
        from pyswarm.runtime.executors.process import ProcessExecutor

        return ProcessExecutor
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
