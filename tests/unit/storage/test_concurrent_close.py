"""``cluster.crash()`` and the end of the cluster's block both close the disk."""

import threading
import time

import trio

from pyswarm.storage.writer import DiskThread


class SlowToClose:
    def __init__(self):
        self.closing, self.overlaps = threading.Lock(), 0

    def close(self):
        self.overlaps += self.closing.locked()
        with self.closing:
            time.sleep(0.05)


async def test_two_closes_of_a_disk_do_not_overlap():
    disk = DiskThread()
    disk._loop_waits = descriptor = SlowToClose()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(disk.aclose)
        nursery.start_soon(disk.aclose)
    assert descriptor.overlaps == 0
