"""Keeps long-running work out of the OpenTelemetry trace in which it was started.

Tasks inherit the current span from their creator. A node or a controller would therefore add all
its later work to a span that only meant to cover its start.
"""

from __future__ import annotations

import sys
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any, TypeVar

T = TypeVar("T")


class Untraced(AbstractAsyncContextManager[T]):
    """A block whose background tasks have no current span. Its body keeps the caller's."""

    def __init__(self, block: AbstractAsyncContextManager[T]) -> None:
        self._block = block

    async def __aenter__(self) -> T:
        trace: Any = sys.modules.get("opentelemetry.trace")
        if trace is None:
            return await self._block.__aenter__()
        with trace.use_span(trace.INVALID_SPAN):
            return await self._block.__aenter__()

    async def __aexit__(
        self,
        cls: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> bool | None:
        return await self._block.__aexit__(cls, error, traceback)
