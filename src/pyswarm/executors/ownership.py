"""Ensures that an executor belongs to one node, which closes it when it stops.

Two nodes would remove each other's tasks, and after one closed the executor, the other would reject
every task. So passing one executor to a second node fails at once.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Self

from pyswarm._core.agent.abilities import TellsWhetherClosed
from pyswarm._io.host.recreatable import Recreatable
from pyswarm.errors import InvalidArgument

_HINT = "each node needs an executor of its own"

_in_use: list[Any] = []
"""The executors in use, one for each node in this process. They are compared by identity, since an
executor need not be hashable."""


class ClosableExecutor(Recreatable):
    """The base class of the built-in executors."""

    _closed = False

    @property
    def is_closed(self) -> bool:
        """Whether the executor was closed, with its node."""
        return self._closed

    @abstractmethod
    async def aclose(self) -> None:
        """End all tasks. An implementation sets ``_closed`` first."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()


def check_unused(executor: Any) -> None:
    """Raise ``InvalidArgument`` for an executor that another node uses, or has used and closed."""
    if any(executor is other for other in _in_use):
        raise InvalidArgument(f"{executor!r} runs the tasks of another node", hint=_HINT)
    if isinstance(executor, TellsWhetherClosed) and executor.is_closed:
        raise InvalidArgument(f"{executor!r} was closed with the node that it ran for", hint=_HINT)


@contextmanager
def reserve_executor(executor: Any) -> Iterator[None]:
    """Reserve the executor for this block. Raises what :func:`check_unused` raises."""
    check_unused(executor)
    _in_use.append(executor)
    try:
        yield
    finally:
        del _in_use[next(i for i, other in enumerate(_in_use) if other is executor)]
