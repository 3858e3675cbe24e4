"""Parts of a node that its own process can import, for the tests of ``own_process=True``."""

from __future__ import annotations

import asyncio
import gc
import os

import attrs


async def asyncio_task(task) -> None:
    await asyncio.sleep(0)
    task.log(f"pid {os.getpid()}")
    await asyncio.sleep(3600)


def noisy_admission(spec, request):
    print(f"admitting {spec.name}")
    return attrs.evolve(spec, labels={"pid": str(os.getpid())})


def label_with_gc_threshold(spec, request):
    return attrs.evolve(spec, labels={"threshold": str(gc.get_threshold()[0])})


@attrs.frozen
class Excluding:
    """A filter that is described by its data."""

    service: str
    name: str = "excluding"

    def __call__(self, node, group) -> bool:
        return group.task.service_name != self.service


class KillsItsReader:
    def __reduce__(self):
        return os._exit, (7,)
