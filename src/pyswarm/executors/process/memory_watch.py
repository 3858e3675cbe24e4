"""Enforces a task's memory limit by polling, on Linux hosts where the node cannot create cgroups.

The zygote receives this file as source code, so it uses only the standard library.

An rlimit cannot do this, because it counts address space. Threads and runtimes such as Go's and
Java's reserve far more of that than they use. Mapped files do not count here, since the kernel can
reclaim their pages.
"""

import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

PAUSE_MIN_S, PAUSE_MAX_S = 0.01, 0.25  # between two polls while the usage grows, and otherwise
GROWTH = 0.01  # the share of the limit from which the usage counts as growing
CPU_SHARE = 0.05  # polls of a large task are spaced out to take no more than this share of a core

FAULTS_MIN = 64
"""A process with fewer page faults has next to no memory of its own. Between ``vfork`` and ``exec``
it runs in its parent's address space, all of which ``/proc`` reports for both."""


class MemoryWatch:
    """Polls the memory of all processes below a supervisor."""

    def __init__(self, limit: int, root: int, children: Callable[[int], list[int]]) -> None:
        self.is_exceeded: bool = False
        self._limit, self._root, self._children = limit, root, children
        self._used = 0
        self._pause = PAUSE_MIN_S
        self._due = time.monotonic() + self._pause

    def poll(self) -> float:
        """Measure the usage if that is due, and return the seconds until it is due again."""
        now = time.monotonic()
        if now < self._due:
            return self._due - now
        began, former, self._used = time.process_time(), self._used, self._measure()
        # One reading may count shared pages twice, if processes fork or exit meanwhile.
        self.is_exceeded |= min(former, self._used) > self._limit
        is_urgent = self._used > min(self._limit, former + GROWTH * self._limit)
        self._pause = PAUSE_MIN_S if is_urgent else min(2 * self._pause, PAUSE_MAX_S)
        pause = max(self._pause, (time.process_time() - began) / CPU_SHARE)
        self._due = now + pause
        return pause

    def _measure(self) -> int:
        pids = self._children(self._root)
        for pid in pids:
            pids += self._children(pid)
        sizes = [read_bytes(f"/proc/{pid}/status", (b"RssAnon:", b"RssShmem:")) for pid in pids]
        if sum(sizes) <= self._limit or max(sizes) > self._limit:
            return sum(sizes)
        # Forked processes share pages. Counting these once is slow, and may not be permitted.
        names = (b"Pss_Anon:", b"Pss_Shmem:")
        owners = [pid for pid in pids if page_faults(pid) >= FAULTS_MIN]
        return max(*sizes, sum(read_bytes(f"/proc/{pid}/smaps_rollup", names) for pid in owners))


def page_faults(pid: int) -> int:
    """Return the number of a process's minor page faults, or 0 if it has ended."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            return int(file.read().rpartition(b")")[2].split()[7])
    except OSError, IndexError:
        return 0


def read_bytes(path: str, names: tuple[bytes, ...]) -> int:
    """Return the sum of these fields of a file in ``/proc``, or 0 if it cannot be read."""
    try:
        with open(path, "rb") as file:
            return 1024 * sum(int(line.split()[1]) for line in file if line.startswith(names))
    except OSError:
        return 0
