"""Executors run the tasks of a node.

:class:`ProcessExecutor` runs operating system processes, :class:`ContainerExecutor` runs containers
of Docker or Podman, and :class:`CallableExecutor` runs Python functions. They implement the
:class:`Executor` protocol, as your own class can. :mod:`pyswarm.testing.executors`
is the conformance test.
"""

import sys
from typing import TYPE_CHECKING

from pyswarm._base.exports import on_first_use

if TYPE_CHECKING:
    from pyswarm._core.agent.abilities import (
        AdoptedTask,
        AttachesToTasks,
        CopiesFiles,
        DeclaresFields,
        EntersUserNamespaces,
        Execution,
        HasImageChecks,
        HasImages,
        HasVolumes,
        JoinsNetworks,
        ListsProcesses,
        OutlivesNodes,
        ReachesTasks,
        RejoinsNetworks,
        ReportsOutages,
        RestoresTasks,
        RunsCommands,
        TakesSignals,
        TellsWhetherClosed,
    )
    from pyswarm._core.agent.context import task_context
    from pyswarm._core.agent.executor import (
        Attachment,
        Executor,
        Exited,
        LogLine,
        Started,
        TaskContext,
        Usage,
    )
    from pyswarm._io.docker_client.addresses import EngineAddress
    from pyswarm.errors import TaskFailed, TaskGone, TaskRejected, TemporaryFailure
    from pyswarm.executors.container.executor import ContainerExecutor
    from pyswarm.executors.field_support import Support
    from pyswarm.executors.function import CallableExecutor
    from pyswarm.executors.process.executor import ProcessExecutor
    from pyswarm.model.engine import Command, Image, TaskFile, Volume

__all__ = [
    "AdoptedTask", "AttachesToTasks", "Attachment", "CallableExecutor", "Command",
    "ContainerExecutor", "CopiesFiles", "DeclaresFields", "EngineAddress", "EntersUserNamespaces",
    "Execution", "Executor", "Exited", "HasImageChecks", "HasImages", "HasVolumes", "Image",
    "JoinsNetworks", "ListsProcesses", "LogLine", "OutlivesNodes", "ProcessExecutor",
    "ReachesTasks", "RejoinsNetworks", "ReportsOutages", "RestoresTasks", "RunsCommands", "Started",
    "Support", "TakesSignals", "TaskContext", "TaskFailed", "TaskFile", "TaskGone", "TaskRejected",
    "TellsWhetherClosed", "TemporaryFailure", "Usage", "Volume", "task_context",
]  # fmt: skip

if not TYPE_CHECKING:  # type checkers would accept every misspelt name
    __getattr__ = on_first_use(
        __name__,
        {
            "pyswarm._core.agent.abilities": """
        AdoptedTask AttachesToTasks CopiesFiles DeclaresFields EntersUserNamespaces Execution
        HasImageChecks HasImages HasVolumes JoinsNetworks ListsProcesses OutlivesNodes ReachesTasks
        RejoinsNetworks ReportsOutages RestoresTasks RunsCommands TakesSignals TellsWhetherClosed
    """,
            "pyswarm._core.agent.context": "task_context",
            "pyswarm._core.agent.executor": """
        Attachment Executor Exited LogLine Started TaskContext Usage
    """,
            "pyswarm._io.docker_client.addresses": "EngineAddress",
            "pyswarm.errors": "TaskFailed TaskGone TaskRejected TemporaryFailure",
            "pyswarm.executors.container.executor": "ContainerExecutor",
            "pyswarm.executors.field_support": "Support",
            "pyswarm.executors.function": "CallableExecutor",
            "pyswarm.executors.process.executor": "ProcessExecutor",
            "pyswarm.model.engine": "Command Image TaskFile Volume",
        },
    )
    if sys.platform == "win32":
        from pyswarm.executors.windows import ContainerExecutor, ProcessExecutor
