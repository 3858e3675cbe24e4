"""Pauses of the event loop: garbage collections, and steps of trio tasks."""

from __future__ import annotations

import gc
from time import thread_time
from typing import Self

import trio


class Collections:
    """Records the CPU time of the garbage collections in a ``with`` block."""

    def __init__(self) -> None:
        self.full = 0
        self.total_s = self.longest_s = self._began = 0.0

    def __enter__(self) -> Self:
        gc.callbacks.append(self._note)
        return self

    def __exit__(self, *_: object) -> None:
        gc.callbacks.remove(self._note)

    def _note(self, phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            self.full += info["generation"] == 2
            self._began = thread_time()
        else:
            took = thread_time() - self._began
            self.total_s += took
            self.longest_s = max(self.longest_s, took)


class Steps(trio.abc.Instrument):
    """Records the longest step of any trio task in a ``with`` block.

    A step is measured in CPU time of the loop's thread, so other programs do not lengthen it.
    Garbage collections are left out of it, and recorded in ``collections``.
    """

    def __init__(self) -> None:
        self.longest_s = 0.0
        self.collections = Collections()
        self._began = self._now()

    def __enter__(self) -> Self:
        self.collections.__enter__()
        trio.lowlevel.add_instrument(self)
        return self

    def __exit__(self, *_: object) -> None:
        self.after_task_step(trio.lowlevel.current_task())
        trio.lowlevel.remove_instrument(self)
        self.collections.__exit__()

    def _now(self) -> float:
        return thread_time() - self.collections.total_s

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._began = self._now()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        self.longest_s = max(self.longest_s, self._now() - self._began)
