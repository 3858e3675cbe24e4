"""Two ways in which a manager's log stops growing: its disk fails, or nothing is committed."""

from pyswarm._core.node.base.outbox import Outbox
from pyswarm.raft import Replica

DISK_GRACE_S = 3.0
"""How long callers wait for a disk that fails, before they are rejected. A brief shortage of space
or file descriptors, and the election of another leader, end within this time."""

STALL_CHECKS = 4
"""The log is stalled after this many checks, a second apart, between which entries have waited and
none was committed. Checks are counted instead of seconds, because a pause is no stall."""


class DiskHealth:
    """Tracks whether the log can be written, and logs the beginning and the end of a failure."""

    def __init__(self, out: Outbox) -> None:
        self._out = out
        self._failed_at = 0.0
        self.error: str = ""

    def on_failure(self, error: str, now: float, *, is_final: bool) -> None:
        if not self.error:
            self._failed_at = now
            self._out.observe("disk.failed", "error", error=error, final=is_final)
        self.error = error

    def on_recovery(self) -> None:
        self.error = ""
        self._out.observe("disk.recovered")

    def rejects_callers(self, now: float) -> bool:
        return bool(self.error) and now - self._failed_at >= DISK_GRACE_S

    def describe(self) -> str:
        cause = self.error.removeprefix("cannot write the log: ")
        return f"this manager cannot write its log: {cause}"


class CommitWatch:
    """Notices that a member knows a leader, but has waited for seconds for the next commit."""

    def __init__(self, replica: Replica, now: float) -> None:
        self._replica = replica
        self._index = self._checks = 0
        self.due_at: float = now

    @property
    def is_stalled(self) -> bool:
        return self._checks >= STALL_CHECKS and self._awaited_index() == self._index

    def check(self, now: float) -> bool:
        """Return whether the same entry as at the last check still waits for its commit."""
        self.due_at = now + 1.0
        if (index := self._awaited_index()) and index == self._index:
            self._checks += 1
            return True
        self._index, self._checks = index, 0
        return False

    def _awaited_index(self) -> int:
        """Return the first entry that a leader has yet to commit, or 0 if there is none."""
        replica = self._replica
        is_waiting = replica.leader is not None and replica.commit_index < replica.last_index
        return replica.commit_index + 1 if is_waiting else 0
