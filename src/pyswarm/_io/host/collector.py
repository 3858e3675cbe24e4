"""Keeps Python's garbage collector away from long-lived objects.

A manager's store holds hundreds of thousands of objects, and every full collection visits all of
them, at some 0.25 µs each. With a few 100,000 tasks, followers may take that pause for a lost
leader. The objects have no cycles, so reference counts free them and the visits are useless. So
objects that survived a full collection are frozen (:func:`gc.freeze`), which costs almost nothing,
and the next collection visits only newer ones. Rarely, and never while the node has followers,
everything is thawed, collected in full and frozen again, since some cycles may have been frozen
while they were in use.

The collector belongs to the whole process, so an application that shares its process with the node
has to opt in (``tune_gc=True``).
"""

from __future__ import annotations

import gc
from collections.abc import Callable

import trio

OLDEST_GENERATION = 2

FREEZE_EVERY_S = 30.0
"""Seconds between two collections of new objects: some 100,000 on a busy manager, a few ms."""

THAW_EVERY_S = 3600.0
"""Seconds between two full collections. Each is a pause, so they are rare, and never run on a
leader whose followers could start an election."""

THRESHOLDS = (3000, 3, 6)
"""The arguments of ``gc.set_threshold``. The temporary objects of a batch of requests fit into the
youngest generation, so they are freed before any collection visits them. Full collections are about
as frequent as with Python's default thresholds."""


async def keep_frozen(has_followers: Callable[[], bool]) -> None:
    """Collect now and at intervals, and freeze the survivors of every full collection, until
    cancelled; then leave the collector as it was."""

    def freeze(phase: str, info: dict[str, int]) -> None:
        if phase == "stop" and info["generation"] == OLDEST_GENERATION:
            gc.freeze()

    thresholds = gc.get_threshold()
    is_raised = 0 < thresholds[0] < THRESHOLDS[0]  # 0 means that the program turned collections off
    if is_raised:
        gc.set_threshold(*THRESHOLDS)
    gc.callbacks.append(freeze)
    try:
        thawed_at = trio.current_time()
        while True:
            gc.collect()
            await trio.sleep(FREEZE_EVERY_S)
            if trio.current_time() - thawed_at >= THAW_EVERY_S and not has_followers():
                thawed_at = trio.current_time()
                gc.unfreeze()
    finally:
        if is_raised:
            gc.set_threshold(*thresholds)
        gc.callbacks.remove(freeze)
        gc.unfreeze()
