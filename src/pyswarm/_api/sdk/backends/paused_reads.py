"""Reads that are usually short, but may have to pause with a view of the store open.

A read makes its first step at once, so that a short one never waits for long ones. If it must pause
while too many versions of the store are in use, it drops its view and later starts over.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import Generic, TypeVar

from pyswarm._api.sdk.pacer import Pacer
from pyswarm._base.steps import Steps, begin
from pyswarm._core.store import Store
from pyswarm._core.store.view import View
from pyswarm._io.loops import TrioLoop

T = TypeVar("T")


class BegunRead(Generic[T]):
    """A read that has made its first step. Create it in the node's loop. ``start`` returns steps
    that open a view of ``store``, and yield before they do any long work."""

    def __init__(self, store: Store | None, start: Callable[[], Steps[T]]) -> None:
        self._store, self._start = store, start
        self._version = 0 if store is None else store.version
        self._begun = begin(start())

    async def result(self, loop: TrioLoop, pacer: Pacer) -> T:
        """Return the result, in any loop. A short read needs no task in the node's ``loop``."""
        if isinstance(self._begun, tuple):
            return self._begun[0]
        return await loop.run(self._complete, self._begun, pacer)

    async def _complete(self, rest: Steps[T], pacer: Pacer) -> T:
        if self._store is None:
            return await pacer.run(rest)
        if pacer.may_keep(self._version):
            with pacer.keeping(self._version):
                return await pacer.run(rest)
        rest.close()
        await pacer.wait_for_room()
        with closing(self._start()) as steps, pacer.keeping(self._store.version):
            opening = next(steps)  # so that all reads that have waited get the same version
            assert not callable(opening)
            await pacer.pause()
            return await pacer.run(steps)


def begin_on_view(question: Callable[[Store], Steps[T]], store: Store) -> BegunRead[T]:
    """Begin to ask a question about one version of ``store``."""

    def on_view() -> Steps[T]:
        with View(store) as view:
            yield None
            return (yield from question(view))

    return BegunRead(store, on_view)
