"""Takes the place of the executors whose modules cannot be imported on Windows.

An application that imports them can then still be tested there, with a ``CallableExecutor``.
"""

from __future__ import annotations

from pyswarm._io.host.platforms import require_unix


class ProcessExecutor:
    """Raises ``Unimplemented``, because running tasks as processes needs Linux or macOS."""

    def __init__(self, *arguments: object, **options: object) -> None:
        require_unix("ProcessExecutor")


class ContainerExecutor:
    """Raises ``Unimplemented``, because running tasks as containers needs Linux or macOS."""

    def __init__(self, *arguments: object, **options: object) -> None:
        require_unix("ContainerExecutor")
