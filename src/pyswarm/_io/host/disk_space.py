"""Measures the free space of a file system, and decides when it is too little.

Each limit is a share and an amount, and both must be reached: a large disk with 5 % left has plenty
of space, and so has a small one that is nearly empty.
"""

from __future__ import annotations

import os
import shutil
import sys
import tempfile

import attrs

FIGURES = "free_bytes", "total_bytes", "free_inodes", "total_inodes"

FILLING = 0.10, 5 << 30, 100_000
FULL = 0.01, 64 << 20, 1_000
"""The free share, bytes and inodes below which a disk is filling or full."""


@attrs.frozen
class DiskSpace:
    """The space on one file system. One without a fixed number of inodes reports 0 of 0."""

    free_bytes: int
    total_bytes: int
    free_inodes: int = 0
    total_inodes: int = 0
    is_read_only: bool = False

    def figures(self) -> dict[str, int]:
        """Return the amounts by name."""
        return {name: getattr(self, name) for name in FIGURES}

    def shortage(self, limits: tuple[float, int, int], margin: float = 1.0) -> str:
        """Return what is below ``margin`` times these limits, or "". The result has no measured
        figure, because each new message of a node is written to the swarm's log."""
        share, size, inodes = limits
        for name, free, limit in (
            ("space", self.free_bytes, min(size, share * self.total_bytes)),
            ("inodes", self.free_inodes, min(inodes, share * self.total_inodes)),
        ):
            if free < limit * margin:
                return name
        return ""


def measure(path: str) -> DiskSpace | None:
    """Return the space at ``path``, or None if this process cannot see it. Blocks on the disk."""
    try:
        if sys.platform == "win32":
            usage = shutil.disk_usage(path)
            return DiskSpace(usage.free, usage.total)
        info = os.statvfs(path)
    except OSError:
        return None
    sizes = info.f_bavail * info.f_frsize, info.f_blocks * info.f_frsize
    # CephFS reports the number of its files as the total, and -1 or 0 as free.
    is_unlimited = not 0 <= info.f_favail <= info.f_files
    if info.f_files and not info.f_favail:
        is_unlimited = _can_create_file(path)
    inodes = (0, 0) if is_unlimited else (info.f_favail, info.f_files)
    return DiskSpace(*sizes, *inodes, bool(info.f_flag & os.ST_RDONLY))


def _can_create_file(path: str) -> bool:
    try:
        tempfile.TemporaryFile(dir=path).close()
    except OSError:
        return False
    return True
