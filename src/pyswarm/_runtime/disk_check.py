"""Watches the disks of a node's state directory, its tasks and its container engine."""

import trio

from pyswarm._io.clock import virtual_clock
from pyswarm._io.host.disk_space import FILLING, FULL, DiskSpace, measure
from pyswarm._io.loops.thread import run_in_own_thread
from pyswarm._runtime.node import RunningNode
from pyswarm.model.settings.faults import DISK_FILLING, DISK_FULL

MEASURE_EVERY_S = 4.0
RECOVERY_MARGIN = 1.2  # keeps a disk at its limit from being reported anew in every round


class DiskCheck:
    """The check of one node's disks. ``faults`` has a code and a message for each purpose of a
    directory that lacks space."""

    def __init__(self, node: RunningNode, executor: object) -> None:
        self._node = node
        self._executor_directories = getattr(executor, "_disks_to_watch", dict)
        self.faults: dict[str, tuple[str, str]] = {}

    async def run(self) -> None:
        """Measure until cancelled. A node in virtual time has no disks."""
        while virtual_clock() is None:
            await trio.sleep(MEASURE_EVERY_S)
            paths = {"state": str(self._node.disk.path or ""), **self._executor_directories()}
            spaces, faults = {}, {}
            for purpose, path in paths.items():
                if path and (
                    space := await run_in_own_thread(measure, path, name="pyswarm upkeep")
                ):
                    spaces[purpose] = space
                    if fault := self._fault(purpose, path, space):
                        faults[purpose] = fault
            self._node.disk_space, self.faults = spaces, faults

    def _fault(self, purpose: str, path: str, space: DiskSpace) -> tuple[str, str] | None:
        disk = f"the disk of its {purpose} directory {path}"
        # A hardened unit sees the engine's directory read-only, although the engine can write.
        if space.is_read_only and purpose != "engine":
            return DISK_FULL, f"{disk} is read-only"
        earlier, _ = self.faults.get(purpose, ("", ""))
        for code, limits, verb in (
            (DISK_FULL, FULL, "has run"),
            (DISK_FILLING, FILLING, "is running"),
        ):
            if lacking := space.shortage(limits, RECOVERY_MARGIN if code == earlier else 1.0):
                return code, f"{disk} {verb} out of {lacking}"
        return None
