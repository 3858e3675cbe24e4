"""The limit on this process's open files, which include its connections.

The system has a soft limit, which is in force, and a hard one, up to which a process may raise it.
The soft one is low everywhere, for the sake of programs that use ``select``. A node that forwards
connections raises it; its tasks get the former one.
"""

from __future__ import annotations

import resource
import sys
from contextlib import suppress

LIMIT = resource.RLIMIT_NOFILE
OPEN_MAX = 10_240  # macOS allows so many where its hard limit is "unlimited", see setrlimit(2)

_former: list[tuple[int, int]] = []  # the limits from before they were raised


def raise_limit() -> int:
    """Raise the soft limit to the hard one, if the system lets it, and return the limit now in
    force."""
    soft, hard = resource.getrlimit(LIMIT)
    wanted = max(soft, min(hard, OPEN_MAX)) if sys.platform == "darwin" else hard
    if soft != wanted:
        with suppress(OSError, ValueError):
            resource.setrlimit(LIMIT, (wanted, hard))
            _former.append((soft, hard))
    soft = resource.getrlimit(LIMIT)[0]
    return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def restore_limit(pid: int) -> None:
    """Give a child process the limits from before they were raised (Linux only)."""
    if _former and hasattr(resource, "prlimit"):
        with suppress(OSError):
            resource.prlimit(pid, LIMIT, _former[0])
