"""Write results that are not needed yet wait to be polled instead of waking the event loop."""

from __future__ import annotations

import time

import pytest
from storage_helpers import IDENTITY, batch, entry

from pyswarm.storage import DiskThread, FileStorage

pytestmark = pytest.mark.real_time


def written(disk: DiskThread) -> None:
    """Wait until the disk thread has finished all submitted work."""
    while disk._finished != disk._submitted:
        time.sleep(0.001)


def test_an_answer_waits_to_be_polled(tmp_path) -> None:
    woken, answers = [], []
    disk = DiskThread(woken.append)
    storage = FileStorage(tmp_path, IDENTITY, None, disk)
    storage.load()
    storage.notifies = False
    for index in (1, 2):
        storage.submit(batch(entry(index)), lambda error, index=index: answers.append(index))
        written(disk)
    assert not woken and not answers
    storage.poll()
    assert answers == [1, 2]

    storage.submit(batch(entry(3)), lambda error: answers.append(3))
    written(disk)
    storage.notifies = True
    storage.submit(batch(entry(4)), lambda error: answers.append(4))
    written(disk)
    assert len(woken) == 1 and answers == [1, 2]
    woken.pop()()
    assert answers == [1, 2, 3, 4]
    disk.close()


def test_an_error_wakes_the_loop(tmp_path) -> None:
    woken, answers = [], []
    disk = DiskThread(woken.append)
    storage = FileStorage(tmp_path, IDENTITY, None, disk)
    storage.load()
    storage.notifies = False
    storage.submit(batch(entry(7)), answers.append)  # the entries before it are missing
    written(disk)
    woken.pop()()
    assert answers[0] is not None
    disk.close()
