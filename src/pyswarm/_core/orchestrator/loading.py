"""Lets a new leader rebuild a reconciler over several steps."""

from __future__ import annotations

from collections.abc import Iterator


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
