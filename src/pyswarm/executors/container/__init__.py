"""Internal: runs tasks as containers of Docker or Podman.

Start with ``executor``, which implements the executor protocol. ``creation`` translates a task into
the engine's create request, and ``watch`` follows the engine's events.
"""

from pyswarm.executors.container.executor import ContainerExecutor as ContainerExecutor
