"""Keeps Python's garbage collector away from long-lived objects.

A manager's store holds hundreds of thousands of objects, and every full collection visits all of
them, at some 0.25 µs each. With a few 100,000 tasks, followers may take that pause for a lost
leader. The objects have no cycles, so reference counts free them and the visits are useless. So
objects that survived a full collection are frozen (:func:`gc.freeze`), which costs almost nothing,
and the next collection visits only newer ones. Rarely, and never while the node has followers,
everything is thawed, collected in full and frozen again, since some cycles may have been frozen
while they were in use.

The collector belongs to the whole process, so an application that shares its process with the node
has to opt in (``tune_gc=True``). By default, a node only makes young collections rarer.
"""

import gc
import threading
from collections.abc import Callable

import trio

OLDEST_GENERATION = 2

FREEZE_EVERY_S = 30.0
"""Seconds between two collections of new objects: some 100,000 on a busy manager, a few ms."""

THAW_EVERY_S = 3600.0
"""Seconds between two full collections. Each is a pause, so they are rare, and never run on a
leader whose followers could start an election."""

PYTHON_THRESHOLDS = (2000, 10)

RAISED_THRESHOLDS = (4000, 10, 10)
"""With Python's thresholds, the objects of the writes in flight survive two collections. They then
count as long-lived, and cause a full collection every few thousand writes. A higher one gains
nothing, and keeps the program's own garbage for longer."""

FROZEN_THRESHOLDS = (3000, 3, 6)
"""Survivors are frozen only by a full collection, so those remain about as frequent as with
Python's thresholds, which keeps each of them short."""

_lock = threading.Lock()
_users = 0
_change: tuple[tuple[int, ...], tuple[int, ...]] | None = None  # the thresholds before and after


@trio.lowlevel.enable_ki_protection
async def keep_thresholds(raised: tuple[int, int, int]) -> None:
    """Raise the collector's thresholds until the last such task of the process is cancelled. Those
    that the program chooses, before or meanwhile, stay as they are."""
    global _users, _change
    with _lock:
        _users += 1
        if (before := gc.get_threshold())[:2] == PYTHON_THRESHOLDS and _change is None:
            gc.set_threshold(*raised)
            _change = before, gc.get_threshold()
    try:
        await trio.sleep_forever()
    finally:
        with _lock:
            _users -= 1
            if not _users and _change is not None:
                if gc.get_threshold() == _change[1]:
                    gc.set_threshold(*_change[0])
                _change = None


async def keep_frozen(has_followers: Callable[[], bool]) -> None:
    """Collect now and at intervals, and freeze the survivors of every full collection, until
    cancelled; then leave the collector as it was."""

    def freeze(phase: str, info: dict[str, int]) -> None:
        if phase == "stop" and info["generation"] == OLDEST_GENERATION:
            gc.freeze()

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
        gc.callbacks.remove(freeze)
        gc.unfreeze()
