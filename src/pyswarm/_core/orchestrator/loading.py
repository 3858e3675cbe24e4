"""Lets a reconciler spread long work over several steps: its rebuilding, and its part of a turn."""

from collections.abc import Iterator

from pyswarm._core.store import Transaction


class LoadsInSteps:
    """The base of reconcilers that read every task when they are rebuilt. If the constructor gets
    ``in_steps``, its caller must exhaust :attr:`loading` before the store changes, except for
    renewals of locks."""

    loading: Iterator[None]
    """Reads one object for each item."""

    def _start_loading(self, loading: Iterator[None], in_steps: bool) -> None:
        self.loading = loading
        for _ in () if in_steps else loading:
            pass


class SlicedWork:
    """A reconciler's part of a turn, which continues in the next slice where it has paused.
    Beginning again would instead read the same tasks, or serve slots in another order."""

    def __init__(self) -> None:
        self._paused: Iterator[None] | None = None

    def run(self, tx: Transaction, work: Iterator[None]) -> None:
        """Do the rest of the paused work, or else ``work``, which yields before each piece."""
        work, self._paused = self._paused or work, None
        for _ in work:
            if tx.must_pause():
                self._paused = work
                return
