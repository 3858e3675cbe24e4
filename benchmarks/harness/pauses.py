"""Pauses of the event loop: garbage collections, and steps of trio tasks."""

from __future__ import annotations

import gc
from time import perf_counter, thread_time
from typing import Self

import trio


class Collections:
    """Records the garbage collections of a ``with`` block."""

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
            self._began = perf_counter()
        else:
            took = perf_counter() - self._began
            self.total_s += took
            self.longest_s = max(self.longest_s, took)


class Steps(trio.abc.Instrument):
    """Records the longest step of any trio task in a ``with`` block, garbage collections included.

    A step is measured in CPU time of the loop's thread, so other programs do not lengthen it.
    """

    def __init__(self) -> None:
        self.longest_s = 0.0
        self.task = ""
        self._began = thread_time()

    def __enter__(self) -> Self:
        trio.lowlevel.add_instrument(self)
        return self

    def __exit__(self, *_: object) -> None:
        self.after_task_step(trio.lowlevel.current_task())
        trio.lowlevel.remove_instrument(self)

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        self._began = thread_time()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        if (took := thread_time() - self._began) > self.longest_s:
            self.longest_s, self.task = took, task.name
